//! A gate empties a range of keys of all work, and keeps new work out until it is removed.
//!
//! ```text
//! a move begins here     a stop begins here
//!        v                      v
//!      Open ---------------> Closed ----------> Settling ----> Finished, or Overdue
//!        |                    |  ^  \
//!        |                    v  |   \
//!        |                  Reopened  \
//!        |                    |        |
//!        +--------------------+--------+---------------------> Cancelled
//! ```
//!
//! Only a move can be cancelled or reopened, and no move is cancelled while the peer hands its shards over.

use std::time::Duration;

use super::{EndedWork, GateId, KeyHash, KeyRange, Machine, SLOW, WaitReason, Work, WorkId, WorkKind, ids};

/// The reason for a gate.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Purpose {
    /// The keys are still served, and stay if a request is too slow.
    Move,
    /// The keys are no longer served.
    Stop,
    /// The keys' process is starting. The gate only keeps work out.
    Start,
    /// The keys' process may have to be replaced. The gate only keeps work out.
    Suspension,
}

/// The end of a gate's wait.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DrainResult {
    /// The process has finished with the keys.
    Finished,
    /// A request is too slow. Nothing was cut, and the gate is open.
    Cancelled,
    /// Requests still run, and the keys cannot stay. Only the end of the process frees them.
    Overdue,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Phase {
    /// New work is admitted until the work that is older than the gate has ended.
    Open,
    /// New work waits until only streams are left.
    Closed,
    /// New work is admitted again, because one client would keep it waiting for long.
    Reopened,
    /// The streams were cut. The service closes them, and makes its delayed saves.
    Settling,
    Ended(DrainResult),
}

pub(super) struct Gate {
    pub keys: KeyRange,
    pub purpose: Purpose,
    pub phase: Phase,
    /// The start of the phase. A reopened gate keeps the time at which it closed, and so its time limits.
    pub since: Duration,
    pub closed_at: Duration,
    /// A move reopens only once, so that no series of slow clients prevents it.
    may_reopen: bool,
}

impl Gate {
    pub fn is_closed(&self) -> bool {
        match self.phase {
            Phase::Open | Phase::Reopened | Phase::Ended(DrainResult::Cancelled) => false,
            Phase::Closed | Phase::Settling | Phase::Ended(DrainResult::Finished | DrainResult::Overdue) => true,
        }
    }
}

impl<C> Machine<C> {
    pub fn add_gate(&mut self, now: Duration, keys: KeyRange, purpose: Purpose) -> GateId {
        if purpose == Purpose::Stop {
            self.mark_lost(&keys);
        }

        let is_move = purpose == Purpose::Move;
        let gate = Gate {
            keys,
            purpose,
            phase: if is_move { Phase::Open } else { Phase::Closed },
            since: now,
            closed_at: now,
            may_reopen: is_move,
        };
        let id = self.next_number();
        self.gates.insert(id, gate);
        id
    }

    fn mark_lost(&mut self, keys: &KeyRange) {
        for (_, work) in self.work.range_mut(ids(keys)) {
            work.has_lost_shard = true;
        }
        for (_, ended) in self.ended.range_mut(keys.clone()) {
            ended.has_lost_shard = true;
        }
    }

    pub fn remove_gate(&mut self, id: GateId) {
        let removed = self.gates.remove(&id);
        debug_assert!(removed.is_some(), "a gate was removed twice");
        self.has_changed = true;
    }

    pub fn has_gate(&self, hash: KeyHash) -> bool {
        self.gates.values().any(|gate| gate.keys.contains(&hash))
    }

    /// Returns true if the key's shard is starting here.
    pub fn is_starting(&self, hash: KeyHash) -> bool {
        let mut starts = self.gates.values().filter(|gate| gate.purpose == Purpose::Start);
        starts.any(|gate| gate.keys.contains(&hash))
    }

    /// Fails if a gate keeps a request out.
    pub(super) fn pass_gates(&self, now: Duration, hash: KeyHash, is_nested: bool) -> Result<(), WaitReason> {
        let blocks = |gate: &Gate| {
            gate.keys.contains(&hash) && gate.is_closed() && !(is_nested && self.admits_nested(now, gate))
        };
        match self.gates.values().any(blocks) {
            true => Err(WaitReason::Gate),
            false => Ok(()),
        }
    }

    /// A handler that the gate waits for may itself wait for a nested request, so that must pass.
    ///
    /// Only handlers from before the closing count. Otherwise each nested request would let in the next, without end.
    fn admits_nested(&self, now: Duration, gate: &Gate) -> bool {
        gate.purpose == Purpose::Move
            && gate.phase == Phase::Closed
            && self.earlier_work(gate).any(|work| now < self.awaited_until(gate, work))
    }

    /// Advances the open gates that have waited for a piece of work. They must close before its client's next slow request.
    pub(super) fn advance_gates_after(&mut self, now: Duration, (hash, number): WorkId, began: Duration) {
        let has_waited = |id: GateId, gate: &Gate| match gate.phase {
            Phase::Open => number < id,
            Phase::Reopened => began <= gate.since,
            Phase::Closed | Phase::Settling | Phase::Ended(_) => false,
        };
        let gates = self.gates.iter();
        let waiting = gates.filter(|(id, gate)| gate.keys.contains(&hash) && has_waited(**id, gate));

        for id in Vec::from_iter(waiting.map(|(id, _)| *id)) {
            self.advance(now, id);
        }
    }

    /// Takes a gate through all phases that are over. Returns its result, once it has one.
    pub fn advance(&mut self, now: Duration, id: GateId) -> Option<DrainResult> {
        loop {
            let gate = self.gates.get(&id)?;
            let next = match gate.phase {
                Phase::Open => self.after_open(now, gate, id)?,
                Phase::Closed => self.after_closed(now, gate)?,
                Phase::Reopened => self.after_reopened(now, gate)?,
                Phase::Settling => self.after_settling(now, gate)?,
                Phase::Ended(result) => return Some(result),
            };
            self.enter(now, id, next)?;
        }
    }

    fn enter(&mut self, now: Duration, id: GateId, phase: Phase) -> Option<()> {
        let gate = self.gates.get_mut(&id)?;
        let keys = gate.keys.clone();
        gate.phase = phase;

        match phase {
            Phase::Open => unreachable!("a gate only begins open"),
            Phase::Closed => {
                gate.since = now;
                gate.closed_at = now;
            }
            Phase::Reopened => {
                assert!(gate.may_reopen, "a gate has reopened twice, or for keys that are gone");
                gate.may_reopen = false;
                self.has_changed = true;
            }
            Phase::Settling => {
                gate.since = now;
                self.cut(&keys, |kind| kind != WorkKind::Request);
            }
            // The next owner starts on the strength of this result.
            Phase::Ended(DrainResult::Finished) => assert!(self.work_on(&keys).next().is_none(), "a busy key leaves"),
            Phase::Ended(DrainResult::Cancelled) => assert_eq!(gate.purpose, Purpose::Move, "keys that are gone stay"),
            Phase::Ended(DrainResult::Overdue) => {}
        }
        Some(())
    }

    /// Leads to `Closed` or `Cancelled`.
    fn after_open(&self, now: Duration, gate: &Gate, id: GateId) -> Option<Phase> {
        let hand_over = self.hand_over.as_ref();
        if hand_over.is_some_and(|time| now >= time.end) {
            return Some(Phase::Closed);
        }

        // The shards of a stopping peer move in batches, which share one wait for their streams.
        let since = hand_over.map_or(gate.since, |time| time.start.min(gate.since));
        let is_late = now >= gate.since + self.limits.drain;
        let all = self.work.range(ids(&gate.keys));
        for (_, work) in all.filter(|((_, number), _)| *number < id) {
            match work.spared_until(self.limits, since) {
                Some(until) if now >= until => {}
                None if is_late && hand_over.is_none() => return Some(Phase::Ended(DrainResult::Cancelled)),
                Some(_) | None => return None,
            }
        }

        let spared_until = |ended: &EndedWork| ended.spared_until.min(since + self.limits.drain).max(ended.busy_until);
        let is_waiting = !is_late && self.ended_on(gate).any(|ended| now < spared_until(ended));
        (!is_waiting).then_some(Phase::Closed)
    }

    /// Leads to `Reopened`, `Settling` or `Cancelled`.
    fn after_closed(&self, now: Duration, gate: &Gate) -> Option<Phase> {
        if gate.may_reopen && self.has_slow_client(now, gate) {
            return Some(Phase::Reopened);
        }

        for work in self.work_on(&gate.keys) {
            if self.cancels_move(now, gate, work) {
                return Some(Phase::Ended(DrainResult::Cancelled));
            }
            if now < self.awaited_until(gate, work) {
                return None;
            }
        }
        Some(Phase::Settling)
    }

    /// Leads to `Closed` or `Cancelled`.
    fn after_reopened(&self, now: Duration, gate: &Gate) -> Option<Phase> {
        if self.earlier_work(gate).any(|work| self.cancels_move(now, gate, work)) {
            return Some(Phase::Ended(DrainResult::Cancelled));
        }
        (!self.has_slow_client(now, gate)).then_some(Phase::Closed)
    }

    /// Leads to `Finished` or `Overdue`.
    fn after_settling(&self, now: Duration, gate: &Gate) -> Option<Phase> {
        let is_closing_streams = self.work_on(&gate.keys).any(Work::is_cut);
        let may_still_save = self.ended_on(gate).any(|ended| now < ended.settled_at(self.limits));
        if is_closing_streams || may_still_save {
            return None;
        }

        Some(Phase::Ended(match self.work_on(&gate.keys).next() {
            Some(_) => DrainResult::Overdue,
            None => DrainResult::Finished,
        }))
    }

    /// Returns the time until which a closed gate waits for a piece of work.
    pub(super) fn awaited_until(&self, gate: &Gate, work: &Work<C>) -> Duration {
        if gate.purpose == Purpose::Stop {
            return work.awaited_by_stop_until(self.limits, gate.since);
        }

        work.may_be_cut_at(self.limits).unwrap_or(match &self.hand_over {
            // A request that a stopping peer has admitted gets as long as those that were running at its signal.
            Some(time) => time.end + work.began.min(gate.since).saturating_sub(time.start),
            // A nested request may have begun after the closing.
            None => work.began.max(gate.since) + self.limits.drain,
        })
    }

    /// Returns true if a piece of work cancels the move of a gate that has closed.
    fn cancels_move(&self, now: Duration, gate: &Gate, work: &Work<C>) -> bool {
        let may_stay = gate.purpose == Purpose::Move && self.hand_over.is_none();
        may_stay && work.kind == WorkKind::Request && now >= self.awaited_until(gate, work)
    }

    /// Returns true if a gate that has closed waits for a slow transfer, or for a request that its client has cancelled.
    fn has_slow_client(&self, now: Duration, gate: &Gate) -> bool {
        let is_slow = |work: &Work<C>| {
            (work.is_transfer || work.kind == WorkKind::PossibleStream) && now < self.awaited_until(gate, work)
        };
        let has_slow_transfer = now >= gate.since + SLOW && self.earlier_work(gate).any(is_slow);
        let has_cancelled_request =
            now < gate.since + self.limits.drain && self.ended_on(gate).any(|ended| now + SLOW < ended.busy_until);
        has_slow_transfer || has_cancelled_request
    }

    /// Returns the work that began before a gate's phase.
    fn earlier_work(&self, gate: &Gate) -> impl Iterator<Item = &Work<C>> {
        self.work_on(&gate.keys).filter(|work| work.began <= gate.since)
    }

    fn ended_on(&self, gate: &Gate) -> impl Iterator<Item = &EndedWork> {
        self.ended.range(gate.keys.clone()).map(|(_, ended)| ended)
    }
}
