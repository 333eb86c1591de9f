//! The state machine that decides when a peer serves which shard. It maps events to actions, without IO or a clock.
//!
//! Times are durations since the peer started, on a monotonic clock.

mod affinity;
mod deferral;
mod gate;
mod hand_over;
mod keeping;
mod ranges;
mod settle;
mod standby;
mod view;

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use proto::v1::shard::r#move::Step;

use self::{
    deferral::Deferral, gate::ServingGate, hand_over::HandOver, keeping::Keeping, ranges::ShardSet, standby::Following,
    view::ShardView,
};
use super::{
    Shard,
    event::{Action, Event, Owner, ShardKey, StopReason},
    range_map::RangeMap,
};
use crate::shards::{Known, Token, Update};

/// The delay before an unanswered request is retried.
pub const RETRY: Duration = Duration::from_millis(500);
/// The delay before an unanswered heartbeat is retried, if less than [`LEASE_SHORT`] of the lease is left.
const RETRY_URGENT: Duration = Duration::from_millis(100);
const LEASE_SHORT: Duration = Duration::from_secs(3);
/// The heartbeat interval until the mesh sends one.
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(1);
/// The minimum heartbeat interval, regardless of what the mesh sends.
const HEARTBEAT_INTERVAL_MIN: Duration = Duration::from_millis(50);

/// A watch is replaced if the view still lacks a revision this long after the leader named it.
const WATCH_LAG_MAX: Duration = Duration::from_secs(3);

#[derive(Debug, Clone, Copy)]
struct Moving {
    begun: u64,
    step: Step,
    is_incoming: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Preparation {
    Running,
    Ready,
    Failed,
}

/// A position in the mesh's history. A restore resets revisions to an earlier one, so the epoch is compared first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
struct Position {
    epoch: u64,
    revision: u64,
}

/// The right to serve. Shards start only if a leader of the latest known epoch granted it.
#[derive(Debug, Clone, Copy)]
struct Lease {
    until: Duration,
    epoch: u64,
}

/// A pending acknowledgement of a move step.
#[derive(Debug, Clone, Copy)]
struct Ack {
    begun: u64,
    step: Step,
    token: Token,
    state: AckState,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum AckState {
    InFlight,
    /// It failed, and is retried at this time.
    RetryAt(Duration),
    /// It was accepted, or is no longer needed.
    Done,
}

/// The state of a peer that is leaving.
#[derive(Debug, Clone, Copy)]
struct Leaving {
    since: Duration,
    /// True once the mesh has acknowledged the departure or rejected the peer.
    is_announced: bool,
}

/// The state of one peer.
#[derive(Debug)]
pub struct Core {
    id: String,
    /// The mesh's id and the latest epoch seen in any response.
    known: Known,
    /// The time of the last change of mesh or history. Responses to earlier requests are from the previous one.
    known_since: Duration,
    /// The epoch of the current watch; `None` before it begins.
    watch_epoch: Option<u64>,
    view: BTreeMap<ShardKey, ShardView>,
    view_extents: RangeMap<ShardKey>,
    /// The position up to which the view is complete; `None` before the first snapshot.
    view_position: Option<Position>,
    /// The position that the view must reach before the peer may serve.
    required_position: Position,
    /// The first position from a heartbeat response that the view has not reached, and the time of that response.
    awaited_position: Option<(Position, Duration)>,
    /// True if the watch must be replaced, because its node is behind the leader.
    is_watch_lagging: bool,
    lease: Option<Lease>,
    keeping: Keeping,
    /// True from a refused heartbeat, or from the program giving its lease up, until the next lease.
    lease_revoked: bool,
    heartbeat_due: Option<Duration>,
    serving: BTreeMap<ShardKey, Token>,
    /// The shards in `serving` that were started under affinity ownership.
    affinity: BTreeSet<ShardKey>,
    stopping: BTreeMap<ShardKey, StopReason>,
    /// The shards in `serving` and `stopping`. A new shard waits until its number and its keys have left this set.
    working: ShardSet,
    /// The extents whose stop failed. Until they start again they are never acknowledged as stopped, even if they left the
    /// view meanwhile.
    stop_failed: RangeMap<()>,
    preparing: BTreeMap<ShardKey, (Shard, u64, Preparation)>,
    /// Shards with a running preparation, even an abandoned one. No other call starts on them.
    active_preparations: ShardSet,
    acks: BTreeMap<ShardKey, Ack>,
    following: BTreeMap<ShardKey, (Shard, Following)>,
    resizes: bool,
    defers: bool,
    swaps_tokens: bool,
    deferred: BTreeMap<ShardKey, Deferral>,
    hand_over: Option<HandOver>,
    leaving: Option<Leaving>,
    /// The gate at the last evaluation of all shards.
    gate: ServingGate,
    /// Shards that changed since the last evaluation. A shard's actions depend only on the gate and on the shards that it overlaps.
    /// An event's cost is therefore independent of the number of shards.
    dirty: DirtyShards,
}

#[derive(Debug)]
enum DirtyShards {
    All,
    Some(BTreeSet<ShardKey>),
}

impl DirtyShards {
    fn add(&mut self, shard: &ShardKey) {
        if let Self::Some(shards) = self {
            shards.insert(shard.clone());
        }
    }
}

impl Core {
    /// Creates a peer whose first heartbeat is due now.
    pub fn new(id: &str) -> Self {
        Self {
            id: id.to_owned(),
            known: Known::default(),
            known_since: Duration::ZERO,
            watch_epoch: None,
            view: BTreeMap::new(),
            view_extents: RangeMap::default(),
            view_position: None,
            required_position: Position::default(),
            awaited_position: None,
            is_watch_lagging: false,
            lease: None,
            keeping: Keeping::default(),
            lease_revoked: false,
            heartbeat_due: Some(Duration::ZERO),
            serving: BTreeMap::new(),
            affinity: BTreeSet::new(),
            stopping: BTreeMap::new(),
            working: ShardSet::default(),
            stop_failed: RangeMap::default(),
            preparing: BTreeMap::new(),
            active_preparations: ShardSet::default(),
            acks: BTreeMap::new(),
            following: BTreeMap::new(),
            resizes: false,
            defers: false,
            swaps_tokens: false,
            deferred: BTreeMap::new(),
            hand_over: None,
            leaving: None,
            gate: ServingGate::default(),
            dirty: DirtyShards::All,
        }
    }

    /// Makes the next event evaluate every shard.
    #[cfg(test)]
    pub(super) fn mark_all_dirty(&mut self) {
        self.dirty = DirtyShards::All;
    }

    pub(super) fn id(&self) -> &str {
        &self.id
    }

    /// Returns the end of the lease that covers the served shards, or else of one for the current epoch.
    pub fn lease_until(&self) -> Option<Duration> {
        let kept = self.keeping.lease.filter(|_| self.gate.kept);
        kept.map(|lease| lease.until).or(self.full_lease_until())
    }

    fn full_lease_until(&self) -> Option<Duration> {
        let lease = self.lease.filter(|lease| lease.epoch == self.known.epoch);
        lease.map(|lease| lease.until)
    }

    /// Returns the mesh's id and the latest epoch seen.
    pub fn known(&self) -> &Known {
        &self.known
    }

    /// Returns true if a snapshot has arrived, and no other history has voided it since.
    pub(super) fn has_view(&self) -> bool {
        self.view_position.is_some()
    }

    /// Returns the epoch of the view; 0 without one.
    pub(super) fn seen_epoch(&self) -> u64 {
        self.view_position.unwrap_or_default().epoch
    }

    /// Returns the shards being served, with their tokens.
    pub fn serving(&self) -> &BTreeMap<ShardKey, Token> {
        &self.serving
    }

    /// Returns true if no shard is being served or stopped.
    pub fn is_idle(&self) -> bool {
        self.serving.is_empty() && self.stopping.is_empty()
    }

    pub(super) fn has_running_stop(&self) -> bool {
        !self.stopping.is_empty()
    }

    /// Returns true if the peer is idle, and every shard whose stop failed has started again since.
    pub(super) fn has_stopped_all(&self) -> bool {
        self.is_idle() && self.stop_failed.is_empty()
    }

    /// Returns true if a leaving peer has announced its departure and delivered all acknowledgements.
    pub fn has_said_all(&self) -> bool {
        let is_announced = self.leaving.is_none_or(|leaving| leaving.is_announced);
        is_announced && self.acks.values().all(|ack| ack.state == AckState::Done)
    }

    /// Returns the time at which the next [`Event::Tick`] is due.
    pub fn wake(&self) -> Option<Duration> {
        let lease = self
            .lease_until()
            .filter(|_| (self.gate.leased || self.gate.kept) && !self.serving.is_empty());
        let acks = self.acks.values().filter_map(|ack| match ack.state {
            AckState::RetryAt(at) => Some(at),
            AckState::InFlight | AckState::Done => None,
        });
        self.heartbeat_due.into_iter().chain(lease).chain(acks).min()
    }

    /// Handles an event and returns the resulting actions.
    pub fn on(&mut self, now: Duration, event: Event) -> Vec<Action> {
        // Only a unit proves that no other peer owned the keys between the old shards and the new ones.
        let may_resize = self.resizes && matches!(event, Event::View(Update::Revision { .. }));
        match event {
            Event::Tick => {}
            Event::Answered {
                sent,
                lease,
                view_revision,
                epoch,
                next,
            } => {
                let revision = view_revision;
                if let Some(leaving) = self.leaving.as_mut().filter(|leaving| sent >= leaving.since) {
                    leaving.is_announced = true;
                }
                self.on_heartbeat_response(now, sent, lease, Position { epoch, revision }, next);
                self.on_hand_over_response(now, sent, Position { epoch, revision });
            }
            Event::Unchanged {
                sent,
                after,
                until,
                epoch,
            } => {
                if sent >= self.known_since {
                    self.skip_unchanged(epoch, after, until);
                    self.check_watch_lag(now);
                }
            }
            Event::Kept {
                sent,
                lease,
                view_revision: revision,
                epoch,
            } => {
                if sent >= self.known_since && epoch == self.known.epoch {
                    self.offer_keeping(Position { epoch, revision }, sent.saturating_add(lease));
                }
            }
            Event::Unanswered => {
                let is_urgent = self
                    .lease_until()
                    .is_some_and(|until| now < until && until <= now + LEASE_SHORT);
                self.heartbeat_due = Some(now + if is_urgent { RETRY_URGENT } else { RETRY });
                self.on_hand_over_failure(now);
            }
            Event::Refused => self.on_heartbeat_refused(now),
            Event::Begun { mesh, epoch } => self.on_watch_started(now, mesh, epoch),
            Event::View(update) => {
                if let Update::Whole { .. } = update {
                    self.awaited_position = None;
                }
                self.apply_update(update);
                self.check_watch_lag(now);
                self.observe_epoch(now, self.watch_epoch.unwrap_or_default());
            }
            Event::Prepared { shard, begun, ready } => self.on_prepared(&shard, begun, ready),
            Event::Stopped { shard } => self.on_stop_ended(&shard, false),
            Event::StopFailed { shard } => self.on_stop_ended(&shard, true),
            Event::Told {
                shard,
                begun,
                step,
                done,
            } => {
                self.dirty.add(&shard);
                if let Some(ack) = self
                    .acks
                    .get_mut(&shard)
                    .filter(|ack| (ack.begun, ack.step) == (begun, step))
                {
                    ack.state = if done {
                        AckState::Done
                    } else {
                        AckState::RetryAt(now + RETRY)
                    };
                }
            }
            Event::Leave => self.leave(now),
            Event::HandOver => self.begin_hand_over(now),
        }
        self.leave_if_handed_over(now);
        self.reconcile(now, may_resize)
    }

    fn on_heartbeat_refused(&mut self, now: Duration) {
        (self.lease, self.keeping.lease) = (None, None);
        self.lease_revoked = true;
        self.on_hand_over_failure(now);
        self.heartbeat_due = Some(now + HEARTBEAT_INTERVAL);
        if let Some(leaving) = &mut self.leaving {
            leaving.is_announced = true;
        }
    }

    fn on_heartbeat_response(
        &mut self,
        now: Duration,
        sent: Duration,
        lease: Duration,
        position: Position,
        next: Duration,
    ) {
        if sent < self.known_since {
            return;
        }
        self.heartbeat_due = Some(sent.saturating_add(next.max(HEARTBEAT_INTERVAL_MIN)).max(now));
        if position.epoch < self.known.epoch {
            // The response is from a deposed leader, so its lease is invalid.
            return;
        }
        self.known.epoch = position.epoch;
        if self.view_position.is_some_and(|seen| seen < position) {
            self.awaited_position.get_or_insert((position, now));
        }
        if lease.is_zero() {
            // Such a response can be lost, so the mesh never counts on it to end a lease.
            if self.lease_revoked {
                (self.lease, self.keeping.lease) = (None, None);
            }
            return;
        }
        if !self.has_lease(now) {
            // While the peer had no lease, the mesh may have reassigned shards that the view still shows as its own.
            self.required_position = self.required_position.max(position);
        }
        self.lease_revoked = false;
        let until = sent.saturating_add(lease);
        self.lease = Some(Lease {
            until: self.full_lease_until().map_or(until, |current| current.max(until)),
            epoch: position.epoch,
        });
    }

    /// Checks the view after the watch or the leader has said how far it is complete.
    fn check_watch_lag(&mut self, now: Duration) {
        self.awaited_position
            .take_if(|(awaited, _)| self.view_position >= Some(*awaited));
        let overdue = self
            .awaited_position
            .take_if(|(_, since)| now >= *since + WATCH_LAG_MAX);
        self.is_watch_lagging = overdue.is_some();
    }

    /// Returns true if the peer has an unexpired lease for the current epoch.
    fn has_lease(&self, now: Duration) -> bool {
        self.full_lease_until().is_some_and(|until| now < until)
    }

    /// Voids the view, because the mesh does not continue its history. The lease then covers only the served shards.
    /// Call it if the watch fails with `diverged`, and then pass an [`Event::Tick`].
    pub fn forget_history(&mut self, now: Duration) {
        (self.view_position, self.required_position, self.lease) = (None, Position::default(), None);
        (self.known_since, self.heartbeat_due, self.keeping.offer) = (now, Some(now), None);
    }

    fn on_watch_started(&mut self, now: Duration, mesh: String, epoch: u64) {
        if !self.known.mesh.is_empty() && self.known.mesh != mesh {
            // No state carries over to another mesh, not even the epoch.
            (self.known.epoch, self.keeping) = (0, Keeping::default());
            self.clear_view();
            self.forget_history(now);
        }
        // Another history in the same epoch has no pause that waits for the lease.
        self.keeping
            .lease
            .take_if(|lease| self.view_position.is_none() && epoch <= lease.epoch);
        self.known.mesh = mesh;
        self.watch_epoch = Some(epoch);
        self.awaited_position = None;
        self.observe_epoch(now, epoch);
    }

    /// Raises the known epoch. That outdates an existing lease, so a heartbeat is sent at once.
    fn observe_epoch(&mut self, now: Duration, epoch: u64) {
        if epoch > self.known.epoch {
            self.known.epoch = epoch;
            if self.lease.is_some() {
                self.heartbeat_due = Some(now);
            }
        }
    }

    /// Returns a shard's token with the current mesh epoch, even if the shard has not changed in that epoch.
    fn token(&self, shard: &ShardView) -> Token {
        Token {
            mesh_epoch: shard.token.mesh_epoch.max(self.known.epoch),
            ..shard.token
        }
    }

    /// Returns true if the view is from the latest known epoch.
    fn has_current_view(&self) -> bool {
        self.view_position.is_some_and(|seen| seen.epoch >= self.known.epoch)
    }
}
