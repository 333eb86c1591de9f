//! Records refused requests in the audit trail. The buffer is bounded and batched, and never delays a request.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use parking_lot::Mutex;
use raft::{Error, handle::Attempt};
use statemachine::{
    Conditions, Origin, REFUSALS_MAX, RecordRefusals, Refusal, Request, Role, Stamp,
    cluster::{Command, Note, NoteKind},
};
use tokio::time::Instant;

use crate::controller::{Controller, Node, PassOutcome};

/// Interval between commits of the buffer.
const COMMIT_EVERY: Duration = Duration::from_secs(1);
/// Minimum interval between two notes in the trail of a cluster that is not active.
const NOTE_EVERY: Duration = Duration::from_secs(60);
/// Maximum number of refusals per principal and batch. Further ones are only counted.
const PER_PRINCIPAL_MAX: u32 = 16;
/// Maximum number of revisions that are searched for a batch whose outcome is unknown.
const SEARCHED_MAX: u64 = 100_000;

/// Buffers this node's refusals until they are committed.
#[derive(Default)]
pub struct RefusalLog {
    pending: Mutex<Pending>,
}

#[derive(Default)]
struct Pending {
    refusals: Vec<Refusal>,
    per_principal: BTreeMap<String, u32>,
    suppressed: u64,
}

impl RefusalLog {
    /// Buffers one refusal. Never blocks. Refusals beyond one batch are only counted.
    pub fn record(&self, refusal: Refusal) {
        let mut pending = self.pending.lock();
        let count = pending.per_principal.get(&refusal.actor).copied().unwrap_or(0);
        if pending.refusals.len() >= REFUSALS_MAX || count >= PER_PRINCIPAL_MAX {
            pending.suppressed += 1;
            return;
        }
        pending.per_principal.insert(refusal.actor.clone(), count + 1);
        pending.refusals.push(refusal);
    }

    fn take(&self) -> Option<RecordRefusals> {
        let Pending {
            refusals,
            per_principal: _,
            suppressed,
        } = std::mem::take(&mut *self.pending.lock());
        (!refusals.is_empty() || suppressed > 0).then_some(RecordRefusals { refusals, suppressed })
    }

    /// Returns a batch to the buffer after a failed commit.
    fn put_back(&self, batch: RecordRefusals) {
        self.pending.lock().suppressed += batch.suppressed;
        batch.refusals.into_iter().for_each(|refusal| self.record(refusal));
    }

    pub(crate) fn controller(self: Arc<Self>) -> Committer {
        Committer {
            log: self,
            next: Instant::now(),
            next_note: Instant::now(),
            uncertain: None,
        }
    }
}

/// Commits the buffered refusals.
pub(crate) struct Committer {
    log: Arc<RefusalLog>,
    next: Instant,
    next_note: Instant,
    /// A batch that may have been recorded although its proposal failed.
    uncertain: Option<(Attempt, RecordRefusals)>,
}

impl Committer {
    /// Returns the uncertain batch to the buffer, unless the trail has it.
    async fn resolve(&mut self, node: &Node) -> Result<(), Error> {
        let Some((attempt, _)) = &self.uncertain else {
            return Ok(());
        };
        let recorded = node.handle.was_recorded(attempt, SEARCHED_MAX, node.deadline()).await?;
        // If the history cannot tell, recording a batch twice is better than losing it.
        if let Some((_, batch)) = self.uncertain.take().filter(|_| recorded != Some(true)) {
            self.log.put_back(batch);
        }
        Ok(())
    }
}

impl Controller for Committer {
    fn name(&self) -> &'static str {
        "refusals"
    }

    fn period(&self) -> Duration {
        COMMIT_EVERY
    }

    fn runs_while_frozen(&self) -> bool {
        true
    }

    async fn pass(&mut self, node: &Node) -> Result<PassOutcome, Error> {
        let wait = self.next.saturating_duration_since(Instant::now());
        if !wait.is_zero() {
            return Ok(PassOutcome::Again(wait));
        }
        self.resolve(node).await?;
        let view = node.handle.view();
        let state = view.state();
        let is_active = state.role() == Role::Active;
        let is_writable = match state.role() {
            Role::Empty => false,
            Role::Active => !state.mesh.is_frozen(),
            Role::Passive | Role::Fenced => {
                self.next_note <= Instant::now() && state.cluster.accepts_refusals(node.clock.wall_ms())
            }
        };
        let Some(batch) = is_writable.then(|| self.log.take()).flatten() else {
            return Ok(PassOutcome::Idle);
        };
        self.next = Instant::now() + COMMIT_EVERY;
        let origin = node.origin("refusals");
        let attempt = node.handle.begin_attempt(&origin);
        let forwarded = if is_active {
            let request = Request {
                origin,
                conditions: Conditions::default(),
                command: batch.clone().into(),
            };
            node.handle.propose_anywhere(request, node.deadline()).await
        } else {
            self.next_note = Instant::now() + NOTE_EVERY;
            let command = Command::Note {
                stamp: Stamp::default(),
                note: summary(origin, &batch),
            };
            node.handle.propose_cluster_anywhere(command, node.deadline()).await
        };
        match &forwarded {
            Ok(forwarded) if forwarded.refused.is_none() => {}
            Err(error) if is_active && error.maybe_applied() => {
                // The entry may still be on its way to the commit.
                self.next = Instant::now() + COMMIT_EVERY;
                self.uncertain = Some((attempt, batch));
            }
            Ok(_) | Err(_) => self.log.put_back(batch),
        }
        forwarded.map(|_| PassOutcome::Idle)
    }
}

/// Summarises a batch for the cluster's own trail. The total comes first, because a long note is cut.
fn summary(origin: Origin, batch: &RecordRefusals) -> Note {
    let mut counts = BTreeMap::<String, u64>::new();
    for refusal in &batch.refusals {
        *counts
            .entry(format!(
                "{} {} {}: {}",
                refusal.actor, refusal.action, refusal.target, refusal.code
            ))
            .or_default() += 1;
    }
    let lines: Vec<String> = counts.iter().map(|(line, count)| format!("{line} ({count})")).collect();
    let reason = format!(
        "{} refused: {}",
        batch.refusals.len() as u64 + batch.suppressed,
        lines.join("; ")
    );
    Note::new(NoteKind::Refusals, &Origin { reason, ..origin }, "audit.refusals", "")
}

#[cfg(test)]
mod tests {
    use raft::{Consistency, Threads, testing};
    use statemachine::{FEATURE_LEVEL, InitMesh, NodeId, Revision, TimelineId};

    use super::*;

    fn refusal(actor: &str) -> Refusal {
        Refusal {
            actor: actor.into(),
            action: "peers.drain".into(),
            target: "peer/p1".into(),
            code: "scope_missing".into(),
            request_id: "r".into(),
            transport: "h2".into(),
            node: NodeId(1),
            refused_wall_ms: 1,
        }
    }

    /// Starts three nodes with a mesh. Node 1 leads.
    async fn cluster(network: &testing::Network) -> Vec<Node> {
        let mut nodes = Vec::new();
        for id in 1..=3 {
            let config = raft::Config {
                threads: Threads::Inline,
                ..raft::Config::default()
            };
            let handle = testing::start_node(network, id, testing::Disks::default().open(), config);
            let (handle, clock) = (handle.await.unwrap(), Arc::new(testing::SystemClock::default()));
            nodes.push(Node { handle, clock });
        }
        let (first, identity) = (&nodes[0], testing::identity(1));
        let members = (1..=3).map(|id| (NodeId(id), testing::endpoint(id))).collect();
        first.handle.initialize(members, first.deadline()).await.unwrap();
        first
            .handle
            .watch_status()
            .wait_for(raft::Status::is_leader)
            .await
            .unwrap();
        let init = InitMesh {
            mesh: identity.mesh,
            cluster: identity.cluster,
            timeline: TimelineId(1),
            settings: [].into(),
            feature_level: FEATURE_LEVEL,
        };
        let request = Request {
            origin: first.origin("test"),
            conditions: Conditions::default(),
            command: init.into(),
        };
        first.handle.propose(request, first.deadline()).await.unwrap();
        nodes
    }

    #[tokio::test(start_paused = true)]
    async fn batch_whose_response_was_lost_is_recorded_once() {
        let network = testing::Network::with_wires();
        let nodes = cluster(&network).await;
        let (leader, follower) = (&nodes[0], &nodes[1]);
        let read = async || {
            follower
                .handle
                .read(Consistency::Linearizable, follower.deadline())
                .await
        };
        let before = read().await.unwrap().position().revision;
        let log = Arc::<RefusalLog>::default();
        let mut committer = log.clone().controller();
        log.record(refusal("alice"));
        network.block(1, 2);
        assert!(committer.pass(follower).await.is_err());
        assert_eq!(leader.handle.view().position().revision, before.next());
        network.unblock(1, 2);
        for _ in 0..3 {
            tokio::time::sleep(COMMIT_EVERY * 2).await;
            assert!(committer.pass(follower).await.is_ok());
        }
        let view = read().await.unwrap();
        let units = view.units(before.next()..=Revision(u64::MAX), 10).unwrap();
        assert_eq!(units.len(), 1, "{units:?}");
    }

    #[test]
    fn summary_counts_all_refusals_and_is_bounded() {
        let log = RefusalLog::default();
        (0..20).for_each(|_| log.record(refusal("alice")));
        (0..300).for_each(|n| log.record(refusal(&format!("user{n}"))));
        let reason = summary(Origin::default(), &log.take().unwrap()).reason;
        assert!(reason.starts_with("320 refused: alice peers.drain peer/p1: scope_missing (16); user0"));
        assert_eq!(reason.len(), Note::TEXT_BYTES_MAX);
    }

    #[test]
    fn one_principal_cannot_crowd_out_another() {
        let log = RefusalLog::default();
        (0..1000).for_each(|_| log.record(refusal("noisy")));
        log.record(refusal("quiet"));
        let batch = log.take().unwrap();
        assert_eq!(batch.refusals.len(), PER_PRINCIPAL_MAX as usize + 1);
        assert_eq!(batch.suppressed, 1000 - u64::from(PER_PRINCIPAL_MAX));
        assert!(log.take().is_none());
        log.put_back(batch.clone());
        assert_eq!(log.take(), Some(batch));
    }
}
