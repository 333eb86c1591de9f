//! Health checks between nodes: clock, state digest and disk.

use std::sync::Arc;
use std::time::Duration;

use statemachine::{NodeId, Revision};
use tokio::time::{Instant, timeout_at};

use crate::consensus::raft::Raft;
use crate::consensus::recovery::Recovery;
use crate::env::Clock;
use crate::net::NetError;
use crate::net::message::{Lane, Message};
use crate::net::pool::Pool;
use crate::state::health::Integrity;

pub use crate::net::message::Vitals;

/// Time that a lagging node waits to reach the requested revision.
const CATCH_UP_WITHIN: Duration = Duration::from_millis(300);

/// A node's vitals, and its clock offset from the requesting node.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Checkup {
    /// The node's report.
    pub vitals: Vitals,
    /// Clock offset from the requesting node, in ms. Positive if the node is ahead.
    pub offset_ms: i64,
    /// Maximum error of the offset: half the network round trip.
    pub uncertainty_ms: u64,
}

/// Collects this node's vitals, and requests those of other nodes.
pub(crate) struct HealthProber {
    pub clock: Arc<dyn Clock>,
    pub raft: Raft,
    pub integrity: Integrity,
    pub recovery: Arc<Recovery>,
}

impl HealthProber {
    /// Returns this node's vitals. A seed can replace a revision, so the digest is left out unless `seeded_at` matches.
    pub(crate) async fn own_vitals(&self, revision: Revision, seeded_at: u64) -> Vitals {
        let (wall_ms, started) = (self.clock.wall_ms(), self.clock.monotonic());
        self.wait_for_revision(revision).await;
        let Integrity { publisher, health, .. } = &self.integrity;
        let view = publisher.view();
        let mesh = &view.state().mesh;
        let disk = health.disk();
        let recent = mesh.recent_at(revision).filter(|_| view.seeded_at() == seeded_at);
        Vitals {
            wall_ms,
            digest: recent.map(|recent| recent.digest),
            revision: match self.recovery.is_recovering() {
                true => 0,
                false => mesh.position().revision.0,
            },
            free_bytes: disk.map(|disk| disk.free_bytes),
            short: disk.is_some_and(|disk| disk.is_low),
            corrupt: health.corruption(),
            held_ms: millis(self.clock.monotonic().saturating_sub(started)),
        }
    }

    /// Waits briefly for a revision to be applied.
    async fn wait_for_revision(&self, revision: Revision) {
        let deadline = Instant::now() + CATCH_UP_WITHIN;
        let publisher = &self.integrity.publisher;
        let mut applied = publisher.watch_applied();
        while publisher.view().position().revision < revision {
            match timeout_at(deadline, applied.changed()).await {
                Ok(Ok(())) => {}
                Ok(Err(_)) | Err(_) => return,
            }
        }
    }

    /// Requests a node's vitals.
    pub(crate) async fn probe(
        &self,
        pool: &Pool,
        node: NodeId,
        revision: Revision,
        deadline: Instant,
    ) -> Result<Checkup, NetError> {
        let (wall_ms, started) = (self.clock.wall_ms(), self.clock.monotonic());
        let seeded_at = self.integrity.publisher.view().seeded_at();
        let mut vitals = if node == self.integrity.own {
            self.own_vitals(revision, seeded_at).await
        } else {
            self.request(pool, node, (revision.0, seeded_at), deadline).await?
        };
        if self.integrity.publisher.view().seeded_at() != seeded_at {
            // The caller may have asked other nodes about the new history.
            vitals.digest = None;
        }
        let elapsed_ms = millis(self.clock.monotonic().saturating_sub(started));
        let (offset_ms, uncertainty_ms) = clock_offset(wall_ms, elapsed_ms, &vitals);
        Ok(Checkup {
            vitals,
            offset_ms,
            uncertainty_ms,
        })
    }

    async fn request(
        &self,
        pool: &Pool,
        node: NodeId,
        (revision, seeded_at): (u64, u64),
        deadline: Instant,
    ) -> Result<Vitals, NetError> {
        let endpoint = {
            use openraft::async_runtime::watch::WatchReceiver;
            let metrics = self.raft.metrics();
            let metrics = metrics.borrow_watched();
            metrics.membership_config.get_node(&node.0).cloned()
        };
        let endpoint = endpoint.ok_or_else(|| NetError::Unreachable(format!("node {node} is not a member")))?;
        let conn = pool.link(node.0, &endpoint, Lane::Control).conn(deadline).await?;
        let message = match seeded_at {
            0 => Message::Checkup { revision },
            _ => Message::CheckupSeeded { revision, seeded_at },
        };
        let report = conn.request(message, Vec::new(), deadline).await?.into_report();
        let (vitals, _) = report.ok_or_else(|| NetError::Protocol("unexpected response to a checkup".to_owned()))?;
        Ok(vitals)
    }
}

fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

/// Returns the other clock's offset and its maximum error. The other node read its clock about half a round trip after
/// the request was sent (as in NTP, RFC 5905, section 8).
fn clock_offset(sent_wall_ms: u64, elapsed_ms: u64, vitals: &Vitals) -> (i64, u64) {
    let round_trip_ms = elapsed_ms.saturating_sub(vitals.held_ms);
    let arrived = i128::from(sent_wall_ms) + i128::from(round_trip_ms / 2);
    let offset = i128::from(vitals.wall_ms) - arrived;
    let offset = offset.clamp(i128::from(i64::MIN), i128::from(i64::MAX));
    (i64::try_from(offset).unwrap_or_default(), round_trip_ms.div_ceil(2))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn vitals(wall_ms: u64, held_ms: u64) -> Vitals {
        Vitals {
            wall_ms,
            held_ms,
            digest: None,
            revision: 0,
            free_bytes: None,
            short: false,
            corrupt: None,
        }
    }

    #[test]
    fn offset_uses_half_round_trip_without_processing_time() {
        assert_eq!(clock_offset(10_000, 40, &vitals(10_020, 0)), (0, 20));
        assert_eq!(clock_offset(10_000, 340, &vitals(10_020, 300)), (0, 20));
        assert_eq!(clock_offset(10_000, 40, &vitals(12_020, 0)), (2_000, 20));
        assert_eq!(clock_offset(10_000, 41, &vitals(5_020, 0)), (-5_000, 21));
        assert_eq!(clock_offset(0, 0, &vitals(u64::MAX, 0)), (i64::MAX, 0));
    }
}
