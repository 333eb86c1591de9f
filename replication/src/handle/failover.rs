//! The handle's methods for planned and emergency failover.
//!
//! An outer error means that this node cannot serve the call now. An inner one means that a rule refuses it.

use futures::future::BoxFuture;
use proto::v1;
use raft::Error;
use statemachine::codec::{self, Format};
use statemachine::{ClusterId, Rejection};
use tokio::time::Instant;

use super::Handle;
use crate::failover::{Assessment, TakeOver};
use crate::fencing::invalid_hand_over;
use crate::wire::fencing::Credential;

/// Boxed, so that the work is compiled in this crate and not in each caller's.
type Reply<'a, T> = BoxFuture<'a, Result<Result<T, Rejection>, Error>>;

impl Handle {
    /// Checks a planned failover on the active cluster's leader. Changes nothing.
    ///
    /// Without a `target` it picks the ready passive cluster with the lowest priority number.
    pub fn preflight(
        &self,
        target: Option<ClusterId>,
        credential: Option<Vec<u8>>,
        deadline: Instant,
    ) -> Reply<'_, Assessment> {
        Box::pin(self.failover.preflight(target, credential.map(Credential), deadline))
    }

    /// Makes this cluster active in an emergency, or checks that in a dry run. Only its leader can.
    ///
    /// Waits up to 8 s for the old lease to end, and returns once this cluster holds its own.
    pub fn take_over(&self, request: TakeOver, deadline: Instant) -> Reply<'_, Assessment> {
        Box::pin(self.failover.take_over(request, deadline))
    }

    /// Returns this cluster's signed hand-over, if its successor may still lack it. Needs no quorum.
    ///
    /// # Errors
    /// The unit cannot be read or signed.
    pub fn hand_over(&self) -> Result<Option<v1::HandOver>, Error> {
        Ok(self
            .failover
            .fencing
            .sign_hand_over()?
            .map(|(failover, signed)| v1::HandOver {
                from: failover.from.to_string(),
                to: failover.to.to_string(),
                revision: signed.revision.0,
                signed: codec::encode(Format::Link, &signed),
            }))
    }

    /// Verifies and applies a signed hand-over on the successor's leader. Repeating it has no effect.
    pub fn deliver<'a>(&'a self, signed: &'a [u8], deadline: Instant) -> Reply<'a, ()> {
        Box::pin(async move {
            self.ctx.raft.confirm_leadership(deadline).await?;
            match codec::decode(Format::Link, signed) {
                Ok(signed) => self.failover.fencing.accept_hand_over(signed, deadline).await,
                Err(error) => Ok(Err(invalid_hand_over(error))),
            }
        })
    }

    /// Returns the feature level that all nodes of each other cluster support, as last reported to this leader.
    pub fn feature_levels(&self) -> Vec<(ClusterId, u32)> {
        self.failover.feature_levels()
    }
}
