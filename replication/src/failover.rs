//! Changes the active cluster: by a planned hand-over (`preflight`, `planned`, `successor`), or in an `emergency`, which may be `automatic`.

mod assessment;
mod automatic;
mod consequences;
mod emergency;
mod lost_leases;
mod planned;
mod preflight;
mod silences;
mod status;
mod successor;

use std::sync::Arc;

use futures::future::join3;
use raft::Error;
use statemachine::{ApplyOutcome, ClusterId, Outcome, Rejection};
use tokio::sync::Mutex;
use tokio::time::Instant;

pub use self::assessment::Assessment;
pub use self::emergency::TakeOver;
pub(crate) use self::status::{Emergency, Status};
use crate::context::Context;
use crate::fencing::Fencing;
use crate::wire::fencing::{Request, Response};

/// Runs and serves failovers on one node.
pub(crate) struct Failover {
    ctx: Arc<Context>,
    pub fencing: Fencing,
    /// Held during an emergency promotion.
    takeover: Mutex<()>,
    watch: parking_lot::Mutex<automatic::Watch>,
}

impl Failover {
    pub fn new(fencing: Fencing) -> Self {
        Self {
            ctx: fencing.ctx.clone(),
            fencing,
            takeover: Mutex::new(()),
            watch: parking_lot::Mutex::default(),
        }
    }

    /// Runs fencing and planned and automatic failovers until it is dropped.
    pub async fn run(&self) {
        join3(
            Box::pin(self.fencing.run()),
            Box::pin(self.run_controller()),
            Box::pin(self.run_automatic()),
        )
        .await;
    }

    /// Serves a request of another cluster's leader, which only this cluster's leader can, or of its own leader.
    pub async fn serve(&self, from: &ClusterId, request: Request, deadline: Instant) -> Result<Response, Error> {
        if from == self.ctx.cluster_id() && !matches!(request, Request::TryVoters) {
            return Err(Error::unavailable(format!("the caller also has the cluster id {from}")));
        }
        Ok(match request {
            Request::Probe(probe) => Response::Probe(self.fencing.serve_probe(from, *probe, deadline).await?.into()),
            Request::Inspect(credential) => {
                Response::Inspect(self.serve_inspect(from, credential, deadline).await?.into())
            }
            Request::Reach(position) => self.serve_reach(position, deadline).await?,
            Request::Hearing => Response::Hearing(self.serve_hearing(deadline).await?),
            Request::TryVoters => Response::ReachesVoters(self.fencing.reaches_voters().await),
        })
    }
}

/// Returns the rejection of a command, whether or not it was recorded in history.
fn rejection_of(outcome: &ApplyOutcome) -> Option<Rejection> {
    match outcome {
        ApplyOutcome::Refused(rejection) => Some(rejection.clone()),
        ApplyOutcome::Recorded(recorded) => match &recorded.unit.outcome {
            Outcome::Rejected(rejection) => Some(rejection.clone()),
            Outcome::Applied { .. } | Outcome::Replayed { .. } | Outcome::Staged { .. } => None,
        },
        _ => None,
    }
}
