//! Cluster health checks on the leader. Every few seconds it collects each member's clock, digest and disk space, and
//! raises or clears alarms. It transfers leadership if it is unfit to lead.

mod verdict;

use std::{sync::Arc, time::Duration};

use api_input::duration::spell_ms;
use futures::future::join_all;
use parking_lot::Mutex;
use raft::{Checkup as CheckupResult, Error, unfit_to_lead};
use statemachine::{
    Hash, NodeId, Stamp,
    cluster::{AlarmKind, Command},
};
use tokio::time::Instant;

use self::verdict::{Digests, MemberReport, Offset};
use crate::controller::{Controller, Node, Pass};

/// Timeout of a member's checkup.
const ANSWER_WITHIN: Duration = Duration::from_secs(1);
/// Timeout of a leadership transfer.
const HAND_OVER_WITHIN: Duration = Duration::from_secs(2);
/// Retry interval after a failed leadership transfer.
const OFFER_AGAIN_AFTER: Duration = Duration::from_millis(500);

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
    kept: Option<String>,
}

impl Checkup {
    pub fn new(interval: Duration, last_checkup: LastCheckup) -> Self {
        Self {
            interval,
            next: Instant::now(),
            last_checkup,
            kept: None,
        }
    }

    /// Collects all members' vitals, and updates the alarms.
    async fn examine(&self, node: &Node) -> Result<(), Error> {
        let status = node.handle.status();
        let revision = node.handle.view().position().revision;
        let deadline = Instant::now() + ANSWER_WITHIN;
        let asked = status.members.iter().map(async |member| {
            let asked = node.handle.checkup(member.node, revision, deadline).await.ok()?;
            Some((member.node, member.voter, asked))
        });
        let answered: Vec<(NodeId, bool, CheckupResult)> = join_all(asked).await.into_iter().flatten().collect();
        // Digests of nodes known to be corrupt do not count towards the majority.
        let view = node.handle.view();
        let sound = |node| !view.state().cluster.has_alarm(node, AlarmKind::Corrupt);
        let answers: Vec<MemberReport> = answered
            .iter()
            .map(|(node, voter, asked)| MemberReport {
                node: *node,
                voter: *voter,
                digest: asked.vitals.digest.filter(|_| sound(*node)),
                offset_ms: asked.offset_ms,
                uncertainty_ms: asked.uncertainty_ms,
            })
            .collect();
        let clocks = verdict::clocks(&answers);
        *self.last_checkup.0.lock() = answered
            .iter()
            .zip(&clocks)
            .map(|((node, _, asked), clock)| MemberMeasurement {
                node: *node,
                offset_ms: clock.offset_ms,
                uncertainty_ms: clock.uncertainty_ms,
                free_bytes: asked.vitals.free_bytes,
            })
            .collect();
        let voters = status.members.iter().filter(|member| member.voter).count();
        self.judge_digests(node, revision.0, verdict::digests(&answers, voters))
            .await?;
        for clock in clocks {
            self.judge_clock(node, clock).await?;
        }
        Ok(())
    }

    async fn judge_digests(&self, node: &Node, revision: u64, digests: Digests) -> Result<(), Error> {
        let divided = match digests {
            Digests::Same => None,
            Digests::Odd { nodes, majority } => {
                for (odd, digest) in nodes {
                    let detail = format!(
                        "its digest at revision {revision} is {}, that of the majority {}",
                        short(digest),
                        short(majority)
                    );
                    raise(node, odd, AlarmKind::Corrupt, detail).await?;
                }
                None
            }
            Digests::Divided(all) => {
                let all: Vec<_> = all
                    .iter()
                    .map(|(node, digest)| format!("node {node} has {}", short(*digest)))
                    .collect();
                Some(format!(
                    "no majority has the same digest at revision {revision}: {}",
                    all.join(", ")
                ))
            }
        };
        node.handle.health().set_divided(divided);
        Ok(())
    }

    async fn judge_clock(&self, node: &Node, clock: Offset) -> Result<(), Error> {
        let limit = node.handle.view().state().mesh.settings().clock_offset_max_ms;
        let up = node
            .handle
            .view()
            .state()
            .cluster
            .has_alarm(clock.node, AlarmKind::Clock);
        if !up && clock.is_over(limit) {
            let detail = format!(
                "its clock is {} {} the others' (± {} ms), over the limit of {}",
                spell_ms(clock.offset_ms.unsigned_abs()),
                if clock.offset_ms < 0 { "behind" } else { "ahead of" },
                clock.uncertainty_ms,
                spell_ms(limit)
            );
            raise(node, clock.node, AlarmKind::Clock, detail).await?;
        } else if up && clock.is_back(limit) {
            let reason = format!("its clock is within {} of the others' again", spell_ms(limit));
            clear(node, clock.node, AlarmKind::Clock, reason).await?;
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

    async fn pass(&mut self, node: &Node) -> Result<Pass, Error> {
        let wait = self.next.saturating_duration_since(Instant::now());
        let examined = if wait.is_zero() {
            self.next = Instant::now() + self.interval;
            self.examine(node).await
        } else {
            Ok(())
        };
        // Runs even if the examination failed: a leader that cannot commit has even more reason to hand over.
        let stays = hand_over(node, &mut self.kept).await;
        examined?;
        let wait = self.next.saturating_duration_since(Instant::now());
        Ok(Pass::Again(if stays { wait } else { wait.min(OFFER_AGAIN_AFTER) }))
    }
}

/// Transfers leadership if this node is unfit to lead. Returns true if it may remain leader. `kept` holds the last
/// reason why no other node could take over.
async fn hand_over(node: &Node, kept: &mut Option<String>) -> bool {
    let own = node.handle.node();
    let view = node.handle.view();
    let cluster = &view.state().cluster;
    let alarm = if node.handle.corrupt().is_some() {
        Some(AlarmKind::Corrupt)
    } else if node.handle.health().is_short() {
        Some(AlarmKind::NoSpace)
    } else {
        unfit_to_lead(cluster, own)
    };
    let Some(alarm) = alarm else {
        *kept = None;
        return true;
    };
    let deadline = Instant::now() + HAND_OVER_WITHIN;
    let fit = match node.handle.fit_successor(deadline).await {
        Ok(fit) => Some(fit),
        // If no other node can lead, this one remains leader unless it is corrupt: reads, purging and recovery need a
        // leader.
        Err(reasons) if alarm != AlarmKind::Corrupt => {
            if kept.as_ref() != Some(&reasons) {
                tracing::warn!(
                    alarm = alarm.word(),
                    reasons,
                    "unfit to lead, but no other node can take over"
                );
                *kept = Some(reasons);
            }
            return true;
        }
        Err(_) => None,
    };
    tracing::warn!(alarm = alarm.word(), to = ?fit, "unfit to lead: transferring leadership");
    if let Err(error) = node.handle.transfer_leadership(fit, deadline).await {
        tracing::warn!(%error, "leadership transfer failed");
    }
    false
}

/// Raises an alarm, unless it is already raised.
pub(crate) async fn raise(node: &Node, about: NodeId, kind: AlarmKind, detail: String) -> Result<(), Error> {
    if node.handle.view().state().cluster.has_alarm(about, kind) {
        return Ok(());
    }
    tracing::warn!(node = %about, alarm = kind.word(), detail, "alarm raised");
    let command = Command::RaiseAlarm {
        stamp: Stamp::default(),
        node: about,
        kind,
        detail,
    };
    node.handle
        .propose_cluster_anywhere(command, node.deadline())
        .await
        .map(drop)
}

/// Clears an alarm, if it is raised.
pub(crate) async fn clear(node: &Node, about: NodeId, kind: AlarmKind, reason: String) -> Result<(), Error> {
    if !node.handle.view().state().cluster.has_alarm(about, kind) {
        return Ok(());
    }
    tracing::info!(node = %about, alarm = kind.word(), reason, "alarm cleared");
    let command = Command::ClearAlarm {
        stamp: Stamp::default(),
        node: about,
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
fn short(digest: Hash) -> String {
    digest.to_string().chars().take(16).collect()
}
