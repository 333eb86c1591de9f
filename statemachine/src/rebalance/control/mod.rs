//! The rebalancer's controller, without IO: it takes an [`Observation`] and returns the commands to propose.
//!
//! A [`Control`] lives for one leadership and holds only timers and latency baselines. Plans, due peers and newcomers are
//! replicated, so a new leader resumes from the mesh's state. It restarts the hold time of peers that are not due yet.

mod damping;
mod execution;
mod explain;
mod fills;
mod findings;
mod history;
mod incidents;
mod latency;
mod newcomers;
mod observation;
mod pool_plans;
mod publish;
mod refills;
mod relief;
mod replay;
mod resizes;
mod step;

pub use self::{
    explain::{Explanation, draft},
    findings::Imbalance,
    observation::Observation,
    step::Control,
};
