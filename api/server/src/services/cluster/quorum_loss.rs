//! The time at which this node lost the quorum, and the consequence for services.

use std::time::Duration;

use proto::v1;
use statemachine::record::{Health, Ownership, duration_text};
use tokio::{sync::watch, time::Instant};

use crate::{
    core::Core,
    services::{Api, why::format_time},
};

/// A shorter loss of the quorum may be an election.
const ELECTION_MAX: Duration = Duration::from_secs(2);

/// The time since which this node has had no quorum. After a start, that is the start.
pub(in crate::services) struct QuorumLoss(watch::Receiver<Option<Instant>>);

impl QuorumLoss {
    pub(in crate::services) fn start(core: &Core) -> Self {
        let (lost_at, receiver) = watch::channel(None);
        let mut status = core.status.clone();
        tokio::spawn(core.stop.clone().run_until_cancelled_owned(async move {
            while status.wait_for(|now| !now.quorum.ok).await.is_ok() {
                lost_at.send_replace(Some(Instant::now()));
                if status.wait_for(|now| now.quorum.ok).await.is_err() {
                    return;
                }
                lost_at.send_replace(None);
            }
        }));
        Self(receiver)
    }

    /// Waits until the quorum has been missing for longer than an election takes.
    pub(in crate::services) async fn until_lasting(&self) {
        let mut lost_at = self.0.clone();
        loop {
            let Some(since) = *lost_at.borrow_and_update() else {
                if lost_at.changed().await.is_err() {
                    return std::future::pending().await;
                }
                continue;
            };

            let changed = tokio::time::timeout_at(since + ELECTION_MAX, lost_at.changed()).await;
            if !matches!(changed, Ok(Ok(()))) {
                return;
            }
        }
    }
}

impl Api {
    /// Returns the latest wall-clock time at which a lease can end, if this node has no quorum and some shard needs a lease.
    fn leases_end_ms(&self) -> Option<u64> {
        let lost_for = self.quorum_loss.0.borrow().as_ref()?.elapsed();
        let view = self.core.handle.view();
        let mesh = &view.state().mesh;

        let exclusive = mesh
            .namespaces_after(None)
            .filter(|one| one.ownership == Ownership::Exclusive);
        let leased = exclusive.filter(|namespace| {
            let mut peers = mesh.peers_allowed_in(namespace);
            peers.any(|peer| matches!(peer.health, Health::Alive | Health::Suspect))
        });
        let longest_ms = leased.map(|namespace| mesh.lease_ms_of(namespace)).max()?;
        if self.core.is_standby() {
            return None;
        }

        let lost_for_ms = u64::try_from(lost_for.as_millis()).ok()?;
        Some(self.core.clock.wall_ms().saturating_sub(lost_for_ms) + longest_ms)
    }

    /// Says when services stop for lack of a quorum, if they do.
    pub(in crate::services) fn describe_end_of_leases(&self) -> Option<String> {
        Some(format!(
            "Without a quorum no lease is renewed, so exclusive shards are not served after {}, \
             unless the other nodes have a quorum without node {}.",
            format_time(self.leases_end_ms()?),
            self.core.handle.node()
        ))
    }

    /// Adds the consequence for services to the finding that writes have stopped.
    pub(super) fn announce_end_of_leases(&self, status: &mut v1::Status) {
        let Some(found) = status.findings.iter_mut().find(|one| one.name == "NO_WRITES") else {
            return;
        };
        let Some((end_ms, sentence)) = self.leases_end_ms().zip(self.describe_end_of_leases()) else {
            return;
        };

        let now_ms = self.core.clock.wall_ms();
        let time = duration_text(end_ms.abs_diff(now_ms).max(1_000));
        let effect = if now_ms < end_ms {
            format!("services stop within {time}")
        } else {
            format!("services stopped {time} ago")
        };
        found.summary = format!("{}, and {effect}", found.summary);
        found.detail = format!("{}. {sentence}", found.detail.trim_end_matches('.'));
    }
}
