//! Cluster health checks on the leader. Every few seconds it collects each member's clock, digest and disk space, and
//! raises or clears alarms. It transfers leadership if it is unfit to lead.

mod verdict;

use std::{sync::Arc, time::Duration};

use api_input::duration::humanize_ms;
use futures::future::join_all;
use parking_lot::Mutex;
use raft::{Checkup as CheckupResult, Error, disqualifying_alarm};
use statemachine::{
    Hash, NodeId, Stamp,
    cluster::{AlarmKind, Command},
};
use tokio::time::Instant;

use self::verdict::{ClockOffset, DigestVerdict, MemberReport};
use crate::controller::{Controller, Node, PassOutcome};

/// Timeout of a member's checkup.
const CHECKUP_TIMEOUT: Duration = Duration::from_secs(1);
/// Timeout of a leadership transfer.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(2);
/// Retry interval after a failed leadership transfer.
const TRANSFER_RETRY: Duration = Duration::from_millis(500);

/// A member's measurements from the leader's last checkup.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MemberMeasurement {
    /// The member.
    pub node: NodeId,
    /// Its clock offset from the median of the voters' clocks, in ms. Positive if it is ahead.
    pub offset_ms: i64,
    /// Maximum error of the offset.
    pub uncertainty_ms: u64,
    /// Its free disk space, if measured.
    pub free_bytes: Option<u64>,
}

/// The measurements of the last checkup. Empty while this node is not the leader.
#[derive(Debug, Clone, Default)]
pub(crate) struct LastCheckup(pub Arc<Mutex<Vec<MemberMeasurement>>>);

/// Examines the cluster while this node leads it.
pub(crate) struct Checkup {
    interval: Duration,
    next: Instant,
    last_checkup: LastCheckup,
    /// The last logged reason why this node still leads although it is unfit.
    logged_reason: Option<String>,
}

impl Checkup {
    pub fn new(interval: Duration, last_checkup: LastCheckup) -> Self {
        Self {
            interval,
            next: Instant::now(),
            last_checkup,
            logged_reason: None,
        }
    }

    /// Collects all members' vitals, and updates the alarms.
    async fn check_members(&self, node: &Node) -> Result<(), Error> {
        let status = node.handle.status();
        let revision = node.handle.view().position().revision;
        let deadline = Instant::now() + CHECKUP_TIMEOUT;
        let checkups = status.members.iter().map(async |member| {
            let checkup = node.handle.checkup(member.node, revision, deadline).await.ok()?;
            Some((member.node, member.voter, checkup))
        });
        let responses: Vec<(NodeId, bool, CheckupResult)> = join_all(checkups).await.into_iter().flatten().collect();
        // Digests of nodes known to be corrupt do not count towards the majority.
        let view = node.handle.view();
        let is_intact = |node| !view.state().cluster.has_alarm(node, AlarmKind::Corrupt);
        let reports: Vec<MemberReport> = responses
            .iter()
            .map(|(node, voter, checkup)| MemberReport {
                node: *node,
                voter: *voter,
                digest: checkup.vitals.digest.filter(|_| is_intact(*node)),
                has_clock_alarm: view.state().cluster.has_alarm(*node, AlarmKind::Clock),
                offset_ms: checkup.offset_ms,
                uncertainty_ms: checkup.uncertainty_ms,
            })
            .collect();
        let clocks = verdict::clock_offsets(&reports);
        *self.last_checkup.0.lock() = responses
            .iter()
            .zip(&clocks)
            .map(|((node, _, checkup), clock)| MemberMeasurement {
                node: *node,
                offset_ms: clock.offset_ms,
                uncertainty_ms: clock.uncertainty_ms,
                free_bytes: checkup.vitals.free_bytes,
            })
            .collect();
        let voters = status.members.iter().filter(|member| member.voter).count();
        self.handle_digests(node, revision.0, verdict::compare_digests(&reports, voters))
            .await?;
        for clock in clocks {
            self.update_clock_alarm(node, clock).await?;
        }
        Ok(())
    }

    async fn handle_digests(&self, node: &Node, revision: u64, digests: DigestVerdict) -> Result<(), Error> {
        let divided = match digests {
            DigestVerdict::Same => None,
            DigestVerdict::Outliers { nodes, majority } => {
                for (outlier, digest) in nodes {
                    let detail = format!(
                        "its digest at revision {revision} is {}, that of the majority {}",
                        short_digest(digest),
                        short_digest(majority)
                    );
                    raise_alarm(node, outlier, AlarmKind::Corrupt, detail).await?;
                }
                None
            }
            DigestVerdict::NoMajority(all) => {
                let all: Vec<_> = all
                    .iter()
                    .map(|(node, digest)| format!("node {node} has {}", short_digest(*digest)))
                    .collect();
                Some(format!(
                    "no majority has the same digest at revision {revision}: {}",
                    all.join(", ")
                ))
            }
        };
        node.handle.health().set_divergence(divided);
        Ok(())
    }

    async fn update_clock_alarm(&self, node: &Node, clock: ClockOffset) -> Result<(), Error> {
        let limit = node.handle.view().state().mesh.settings().clock_offset_max_ms;
        let is_raised = node
            .handle
            .view()
            .state()
            .cluster
            .has_alarm(clock.node, AlarmKind::Clock);
        if !is_raised && clock.exceeds(limit) {
            let detail = format!(
                "its clock is {} {} the others' (± {} ms), over the limit of {}",
                humanize_ms(clock.offset_ms.unsigned_abs()),
                if clock.offset_ms < 0 { "behind" } else { "ahead of" },
                clock.uncertainty_ms,
                humanize_ms(limit)
            );
            raise_alarm(node, clock.node, AlarmKind::Clock, detail).await?;
        } else if is_raised && clock.has_recovered(limit) {
            let reason = format!("its clock is within {} of the others' again", humanize_ms(limit));
            clear_alarm(node, clock.node, AlarmKind::Clock, reason).await?;
        }
        Ok(())
    }
}

impl Drop for Checkup {
    fn drop(&mut self) {
        self.last_checkup.0.lock().clear();
    }
}

impl Controller for Checkup {
    fn name(&self) -> &'static str {
        "checkup"
    }

    fn period(&self) -> Duration {
        self.interval
    }

    fn runs_while_frozen(&self) -> bool {
        true
    }

    async fn pass(&mut self, node: &Node) -> Result<PassOutcome, Error> {
        let wait = self.next.saturating_duration_since(Instant::now());
        let examined = if wait.is_zero() {
            self.next = Instant::now() + self.interval;
            self.check_members(node).await
        } else {
            Ok(())
        };
        // Runs even if the examination failed: a leader that cannot commit has even more reason to hand over.
        let may_lead = transfer_if_unfit(node, &mut self.logged_reason).await;
        examined?;
        let wait = self.next.saturating_duration_since(Instant::now());
        Ok(PassOutcome::Again(if may_lead {
            wait
        } else {
            wait.min(TRANSFER_RETRY)
        }))
    }
}

/// Transfers leadership if this node is unfit to lead. Returns true if it may remain leader. `logged_reason` holds the
/// last reason why no other node could take over.
async fn transfer_if_unfit(node: &Node, logged_reason: &mut Option<String>) -> bool {
    let own = node.handle.node();
    let view = node.handle.view();
    let cluster = &view.state().cluster;
    let alarm = if node.handle.corruption().is_some() {
        Some(AlarmKind::Corrupt)
    } else if node.handle.health().is_disk_low() {
        Some(AlarmKind::NoSpace)
    } else {
        disqualifying_alarm(cluster, own)
    };
    let Some(alarm) = alarm else {
        *logged_reason = None;
        return true;
    };
    let deadline = Instant::now() + TRANSFER_TIMEOUT;
    let successor = match node.handle.find_fit_successor(deadline).await {
        Ok(successor) => Some(successor),
        // If no other node can lead, this one remains leader unless it is corrupt: reads, purging and recovery need a
        // leader.
        Err(reasons) if alarm != AlarmKind::Corrupt => {
            if logged_reason.as_ref() != Some(&reasons) {
                tracing::warn!(
                    alarm = alarm.as_str(),
                    reasons,
                    "unfit to lead, but no other node can take over"
                );
                *logged_reason = Some(reasons);
            }
            return true;
        }
        Err(_) => None,
    };
    tracing::warn!(alarm = alarm.as_str(), to = ?successor, "unfit to lead: transferring leadership");
    if let Err(error) = node.handle.transfer_leadership(successor, deadline).await {
        tracing::warn!(%error, "leadership transfer failed");
    }
    false
}

/// Raises an alarm, unless it is already raised.
pub(crate) async fn raise_alarm(node: &Node, subject: NodeId, kind: AlarmKind, detail: String) -> Result<(), Error> {
    if node.handle.view().state().cluster.has_alarm(subject, kind) {
        return Ok(());
    }
    tracing::warn!(node = %subject, alarm = kind.as_str(), detail, "alarm raised");
    let command = Command::RaiseAlarm {
        stamp: Stamp::default(),
        node: subject,
        kind,
        detail,
    };
    node.handle
        .propose_cluster_anywhere(command, node.deadline())
        .await
        .map(drop)
}

/// Clears an alarm, if it is raised.
pub(crate) async fn clear_alarm(node: &Node, subject: NodeId, kind: AlarmKind, reason: String) -> Result<(), Error> {
    if !node.handle.view().state().cluster.has_alarm(subject, kind) {
        return Ok(());
    }
    tracing::info!(node = %subject, alarm = kind.as_str(), reason, "alarm cleared");
    let command = Command::ClearAlarm {
        stamp: Stamp::default(),
        node: subject,
        kind,
        actor: "system:checkup".to_owned(),
        reason,
    };
    node.handle
        .propose_cluster_anywhere(command, node.deadline())
        .await
        .map(drop)
}

/// Shortens a digest for messages.
fn short_digest(digest: Hash) -> String {
    digest.to_string().chars().take(16).collect()
}
