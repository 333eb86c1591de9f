//! The rebalancer's controller in simulated time, with the real apply, presence, estimator, reconcile and planner.

mod crowd;
mod damping;
mod deploys;
mod elastic;
mod explain;
mod gate;
mod incidents;
mod joiners;
mod leaders;
mod newcomers;
mod pools;
mod proposals;
mod simulation;
mod traffic;
