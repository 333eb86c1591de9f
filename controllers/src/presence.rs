//! Tracks peer heartbeats on the leader, and replicates peer health.
//!
//! Heartbeats are the leader's soft state ([`statemachine::presence::Table`]). Only health transitions are replicated,
//! and the next leader resumes from them.

mod batches;
mod declared;
mod heartbeats;
mod leases;
mod pause;

use std::time::Duration;

use raft::{Error, ServingPeriod, View};
use statemachine::{
    Conditions, MeshState, ObservePeers, Outcome, Request,
    presence::{Findings, HealthFeed, Lease, Leases, Terms},
};
use tokio::time::Instant;

pub(crate) use self::declared::may_get_shards;
pub use self::heartbeats::{HeartbeatResponse, HeartbeatTracker};
use self::{
    batches::{RejectionBackoff, Transition, batch_len, record_bytes},
    declared::DeclaredLeases,
    leases::UsualLease,
    pause::LeasePause,
};
use crate::controller::{Controller, Node, PassOutcome};

/// Minimum interval between health checks. Every commit wakes this loop, and liveness needs no millisecond precision.
const CHECK_INTERVAL: Duration = Duration::from_millis(200);
/// After a longer gap between two checks, this node has stalled and may have missed heartbeats.
const STALL_MIN_MS: u64 = 1_200;
/// Maximum number of commands per pass.
const BATCHES_MAX: usize = 4;

/// Detects peer health transitions while this node leads.
pub(crate) struct Presence {
    heartbeats: HeartbeatTracker,
    next: Instant,
    /// True if the local state includes all commits of earlier leaders and of this one.
    is_current: bool,
    /// The leadership in which the table began, and the mesh time of the last check. Unlike timers, that counts suspends.
    checked: Option<(Option<ServingPeriod>, u64)>,
    feed: HealthFeed,
    usual: UsualLease,
    declared: DeclaredLeases,
    pause: LeasePause,
    backoff: RejectionBackoff,
}

impl Presence {
    pub fn new(heartbeats: HeartbeatTracker) -> Self {
        Self {
            heartbeats,
            next: Instant::now(),
            is_current: false,
            checked: None,
            feed: HealthFeed::default(),
            usual: UsualLease::default(),
            declared: DeclaredLeases::default(),
            pause: LeasePause::default(),
            backoff: RejectionBackoff::default(),
        }
    }

    /// Returns the lease of each service.
    fn leases(&mut self, view: &View, now_ms: u64) -> Result<Leases, Error> {
        let granted_ms = self.usual.grantable_ms(view, now_ms)?;
        let usual = Lease {
            longest_ms: self.usual.longest_ms(view, now_ms)?.max(granted_ms),
            ..Lease::new(granted_ms)
        };
        let mut leases = self.declared.update(view, usual, now_ms)?;
        self.pause.update(view, &mut leases)?;
        Ok(leases)
    }

    /// Derives health transitions from the heartbeats received so far.
    fn evaluate(&mut self, mesh: &MeshState, period: Option<ServingPeriod>, leases: Leases, now_ms: u64) -> Findings {
        let terms = Terms {
            lease_ms: leases.usual.granted_ms,
            ..Terms::of(mesh.settings())
        };
        let changes = self.feed.advance(mesh);
        // Between two leaderships, another leader may have granted leases that this table does not know.
        let checked = self.checked.replace((period, now_ms));
        let has_gap = checked.is_some_and(|(before, at_ms)| before != period || now_ms > at_ms + STALL_MIN_MS);
        self.heartbeats.update(terms, leases, changes, has_gap, now_ms);
        // Leases continue during a freeze. A transition could not be committed, and would only cost its peer the lease.
        if mesh.is_frozen() {
            return Findings::default();
        }
        self.heartbeats.evaluate(now_ms)
    }

    /// Proposes health transitions. Returns false if the command was rejected, in which case none was recorded.
    async fn propose(&self, node: &Node, transitions: &[Transition]) -> Result<bool, Error> {
        let request = Request {
            origin: node.origin("presence"),
            conditions: Conditions::default(),
            command: ObservePeers {
                seen: transitions.to_vec(),
            }
            .into(),
        };
        self.heartbeats.set_proposing(true);
        let committed = node.handle.propose(request, node.deadline()).await?;
        // A refusal may not have passed through the log.
        self.heartbeats.set_proposing(committed.unit().is_none());
        let why = match committed.unit().map(|recorded| &recorded.unit.outcome) {
            Some(Outcome::Applied { changes, events: _ }) => {
                self.heartbeats.record_applied(changes);
                return Ok(true);
            }
            Some(Outcome::Rejected(rejection)) => rejection.detail(),
            Some(Outcome::Staged { .. }) => "it awaits approval".to_owned(),
            Some(Outcome::Replayed { .. }) => "it took no effect".to_owned(),
            None => {
                return Err(Error::unavailable(
                    "cannot record peer health: the mesh takes no writes here",
                ));
            }
        };
        let (peers, first) = (transitions.len(), transitions.first().map(|(peer, ..)| peer.as_str()));
        tracing::warn!(peers, first, reason = %why, "cannot record peer health; retrying later");
        Ok(false)
    }
}

impl Drop for Presence {
    fn drop(&mut self) {
        self.heartbeats.stop_tracking();
    }
}

impl Controller for Presence {
    fn name(&self) -> &'static str {
        "presence"
    }

    fn period(&self) -> Duration {
        CHECK_INTERVAL
    }

    fn runs_while_frozen(&self) -> bool {
        true
    }

    async fn pass(&mut self, node: &Node) -> Result<PassOutcome, Error> {
        let wait = self.next.saturating_duration_since(Instant::now());
        if !wait.is_zero() {
            return Ok(PassOutcome::Again(wait));
        }
        self.next = Instant::now() + CHECK_INTERVAL;
        // A leader can lose and regain the mesh lease within one term, while a suspicion waits in its log. Death counts
        // from that entry's time, so no lease may be granted before a later entry is committed. A freeze refuses both.
        if self.heartbeats.has_forgotten_proposal() && !node.handle.view().state().mesh.is_frozen() {
            self.propose(node, &[]).await?;
        }
        // The state must be current, because it determines if a peer has been suspect long enough to be dead.
        let view = match self.is_current {
            true => node.handle.view(),
            false => node.handle.confirm_leadership(node.deadline()).await?,
        };
        let mesh = &view.state().mesh;
        if mesh.mesh().is_none() {
            return Ok(PassOutcome::Idle);
        }
        self.is_current = false;
        let now_ms = node.handle.mesh_time_ms()?;
        let leases = self.leases(&view, now_ms)?;
        // Read after the view, so that the view is not from a later leadership.
        let period = *node.handle.watch_serving().borrow();
        let findings = self.evaluate(mesh, period, leases, now_ms);
        if let Some(expiry_ms) = findings.next_expiry_ms {
            self.next = self
                .next
                .min(Instant::now() + Duration::from_millis(expiry_ms - now_ms).max(CHECK_INTERVAL / 10));
        }
        let mut transitions = findings.transitions;
        self.backoff.filter_transitions(&mut transitions, Instant::now());
        let (mut remaining, mut refused) = (transitions.as_slice(), false);
        for _ in 0..BATCHES_MAX {
            let max = self.backoff.batch_max;
            let (chunk, _) = remaining.split_at(batch_len(remaining, max, |peer| record_bytes(mesh, peer)));
            if chunk.is_empty() {
                break;
            }
            for (peer, from, to) in chunk {
                tracing::info!(%peer, from = from.as_str(), to = to.as_str(), "peer health changed");
            }
            let recorded = self.propose(node, chunk).await?;
            refused |= !recorded;
            remaining = remaining
                .split_at(self.backoff.record_outcome(chunk, recorded, Instant::now()))
                .1;
        }
        if transitions.is_empty() && self.pause.needs_commit(mesh, now_ms) {
            // A command without transitions commits only the mesh time.
            self.propose(node, &[]).await?;
            self.next = Instant::now();
        }
        self.is_current = true;
        // A rejected command is not retried immediately, because the rejection may apply to any peer.
        if !remaining.is_empty() && !refused {
            self.next = Instant::now();
        }
        let wait = self.next.saturating_duration_since(Instant::now());
        Ok(PassOutcome::Again(wait))
    }
}
