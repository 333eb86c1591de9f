//! Load per shard and per peer, estimated from heartbeats.
//!
//! This is soft state of the leader. Apply never reads it, so nodes may differ in their scorers.
//! [`Scorer`]s turn reports into figures, and the [`Estimator`] attributes the figures to shards.
//! The result is [`Loads`], which the rebalancer, repairs, drains and reshapes all use.

mod builtin;
mod estimator;
mod figures;
mod heat;
mod in_order;
mod inheritance;
mod loads;
mod ownership;
mod points;
mod pools;
mod sample;
mod scorer;
mod series;
mod shares;
mod smoothing;
mod swings;

pub use self::{
    builtin::{BACKLOG, ERRORS_PERMILLE, LATENCY_P99_US},
    estimator::{Estimator, Snapshots},
    figures::FIGURE_MAX,
    heat::{HEAT_NAMESPACES_MAX, Heat, HeatMap, HeatMark, HeatMarkKind},
    loads::{Exclusion, Loads, MEAN_SHARD_POINTS, PeerLoad, Pool, ShardLoads},
    pools::eligible_owners,
    scorer::{FITNESS_FULL, FITNESS_MIN, Fleet, RegisterError, Scorer, Scorers},
};
pub(crate) use self::{in_order::lookup_in_order, loads::scale, pools::preferred_region};
pub use crate::record::LoadUnit;
