//! The state machine that decides when a process has finished with a key. It has no IO and no clock.
//!
//! *Work* is a request or stream inside the service. A *gate* empties a range of keys, and then keeps new work out.
//! Times are durations since any fixed instant.

mod awaited;

use std::{
    collections::BTreeMap,
    ops::{Range, RangeBounds, RangeInclusive},
    time::Duration,
};

use api_client::shards::{HashRange, Token};

/// Work of this age counts as slow. A younger stream is not cut, and a new token waits for younger work.
pub(crate) const SLOW: Duration = Duration::from_secs(1);

/// Returns the age from which ambiguous work counts as endless. By default, that is half the timeout of a move's step.
pub(crate) fn ambiguous_max(drain: Duration) -> Duration {
    Duration::from_secs(30).clamp(drain, 3 * drain)
}

/// A key's hash; `None` for work on no owned key.
pub(crate) type Slot = Option<u64>;
pub(crate) type Scope = RangeInclusive<Slot>;
/// All work of the process.
pub(crate) const ALL: Scope = None..=Some(u64::MAX);
/// All work on owned keys.
pub(crate) const KEYS: Scope = Some(0)..=Some(u64::MAX);

/// Ids rise with the time of admission.
pub(super) type WorkId = (Slot, u64);
pub(super) type GateId = u64;

#[derive(Debug, Clone, Copy)]
pub(crate) struct Limits {
    /// The longest wait in each phase of a gate.
    pub drain: Duration,
    /// The time for which the service may still use a key after its last work.
    pub settle: Duration,
    /// True if a process exits before its keys leave. That also ends the work whose end was not seen.
    pub exits_first: bool,
}

/// The claim under which the service sees a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Grant {
    pub token: Token,
    pub shard: u32,
    pub range: Option<HashRange>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum WorkKind {
    /// It ends by itself, and no gate cuts it.
    Request,
    /// It may be slow or endless.
    Ambiguous,
    /// It is endless, but its start and each message of its client may begin a slow handler.
    Stream,
    /// The operator has named it as safe to cut.
    Expendable,
}

/// The reason why work must wait.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Obstacle {
    Gate,
    /// The key has work under another token.
    Token,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Purpose {
    /// The keys are still served, and stay if a request is too slow.
    Move,
    /// The keys are no longer served.
    Stop,
    /// The keys' process is starting. The gate only keeps work out.
    Start,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// The process has finished with the keys.
    Finished,
    /// A request is too slow. Nothing was cut, and the gate is open.
    Cancelled,
    /// Requests still run, and the keys cannot stay. Only the end of the process frees them.
    Overdue,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Phase {
    /// New work is admitted until the work that is older than the gate has ended.
    Admitting,
    /// New work waits until only streams are left.
    Closing,
    /// New work is admitted again, because one client would keep it waiting for long.
    Reopened,
    /// The streams were cut. The service closes them, and settles.
    Settling,
    Ended(Verdict),
}

struct Gate {
    scope: Scope,
    purpose: Purpose,
    phase: Phase,
    since: Duration,
    closed_at: Duration,
    /// A move reopens only once, so that no series of slow clients prevents it.
    may_reopen: bool,
    /// True once a request has had to wait for its start.
    is_requested: bool,
}

struct Work<C> {
    began: Duration,
    /// The time of its client's last message.
    asked: Duration,
    kind: WorkKind,
    /// True for an upload or download, whose pace its client sets.
    is_transfer: bool,
    grant: Option<Grant>,
    /// True once its shard has stopped, so that no later work may share its grant.
    is_revoked: bool,
    /// `None` once it was cut.
    cutter: Option<C>,
}

/// The remains of a key's ended work.
struct Residue {
    grant: Option<Grant>,
    is_revoked: bool,
    /// The time until which work may go on whose end was not seen.
    busy_until: Duration,
    /// The time until which a gate would have spared a stream, had it stayed open.
    spared_until: Duration,
}

/// `C` is the handle that cuts one piece of work.
pub(super) struct Machine<C> {
    limits: Limits,
    next_id: u64,
    work: BTreeMap<WorkId, Work<C>>,
    residues: BTreeMap<Slot, Residue>,
    /// The number of residues at which the expired ones are removed.
    sweep_at: usize,
    gates: BTreeMap<GateId, Gate>,
    /// The time from the start of a hand-over until the peer should have left.
    pub hand_over: Option<Range<Duration>>,
    /// The output: the work that must end now.
    pub cuts: Vec<C>,
    /// The output: true if those that wait on a gate should look again.
    pub has_changed: bool,
}

fn ids(scope: &Scope) -> impl RangeBounds<WorkId> + use<> {
    (*scope.start(), 0)..=(*scope.end(), u64::MAX)
}

impl<C> Work<C> {
    /// Returns the time from which a gate may cut it.
    fn cuttable_at(&self, limits: Limits) -> Option<Duration> {
        match self.kind {
            WorkKind::Request => None,
            WorkKind::Ambiguous => Some(self.began + limits.drain),
            WorkKind::Stream | WorkKind::Expendable => Some(self.began + SLOW.min(limits.drain)),
        }
    }

    /// Returns the end of the wait of a gate that has admitted work `since` a time. It can be long, because it stalls nothing.
    fn spared_until(&self, limits: Limits, since: Duration) -> Option<Duration> {
        match self.kind {
            WorkKind::Ambiguous => Some(self.began + ambiguous_max(limits.drain)),
            WorkKind::Stream => Some(self.asked.min(since) + limits.drain),
            WorkKind::Request | WorkKind::Expendable => self.cuttable_at(limits),
        }
    }
}

impl Gate {
    /// A running request may wait for a nested one, so that passes while the gate waits for requests.
    fn blocks(&self, slot: Slot, is_nested: bool) -> bool {
        self.scope.contains(&slot)
            && match self.phase {
                Phase::Admitting | Phase::Reopened | Phase::Ended(Verdict::Cancelled) => false,
                Phase::Closing => !is_nested || self.purpose != Purpose::Move,
                Phase::Settling | Phase::Ended(Verdict::Finished | Verdict::Overdue) => true,
            }
    }
}

impl<C> Machine<C> {
    pub fn new(limits: Limits) -> Self {
        Self {
            limits,
            next_id: 0,
            work: BTreeMap::new(),
            residues: BTreeMap::new(),
            sweep_at: 0,
            gates: BTreeMap::new(),
            hand_over: None,
            cuts: Vec::new(),
            has_changed: false,
        }
    }

    /// Admits a request. Returns the grant to run it under, which may be older than the `current` one.
    pub fn admit(
        &mut self,
        now: Duration,
        slot: Slot,
        current: Option<Grant>,
        is_nested: bool,
        cutter: C,
    ) -> Result<(WorkId, Option<Grant>), Obstacle> {
        if let Some(gate) = self.gates.values_mut().find(|gate| gate.blocks(slot, is_nested)) {
            if gate.purpose == Purpose::Start && !gate.is_requested {
                (gate.is_requested, self.has_changed) = (true, true);
            }
            return Err(Obstacle::Gate);
        }
        let grant = self.choose_grant(now, slot, current)?;
        self.next_id += 1;
        let work = Work {
            began: now,
            asked: now,
            kind: WorkKind::Request,
            is_transfer: false,
            grant,
            is_revoked: false,
            cutter: Some(cutter),
        };
        self.work.insert((slot, self.next_id), work);
        Ok(((slot, self.next_id), grant))
    }

    /// A key takes a new token only while it is idle. If that is far off, new work shares the old token.
    fn choose_grant(&self, now: Duration, slot: Slot, current: Option<Grant>) -> Result<Option<Grant>, Obstacle> {
        let residue = self
            .residues
            .get(&slot)
            .filter(|residue| now < residue.busy_until + self.limits.settle);
        let (grant, may_share) = match (residue, self.work.range(ids(&(slot..=slot))).next()) {
            (Some(residue), _) => (residue.grant, !residue.is_revoked),
            (None, Some((_, oldest))) => (oldest.grant, !oldest.is_revoked && now >= oldest.began + SLOW),
            (None, None) => return Ok(current),
        };
        (grant == current || may_share).then_some(grant).ok_or(Obstacle::Token)
    }

    pub fn classify(&mut self, id: WorkId, kind: WorkKind) {
        if let Some(work) = self.work.get_mut(&id).filter(|work| work.cutter.is_some()) {
            work.kind = kind;
        }
    }

    pub fn mark_transfer(&mut self, id: WorkId) {
        self.work.entry(id).and_modify(|work| work.is_transfer = true);
    }

    /// Notes a message from a stream's client.
    pub fn on_message(&mut self, now: Duration, id: WorkId) {
        if let Some(work) = self.work.get_mut(&id) {
            work.asked = now;
        }
    }

    /// Ends a piece of work. Unless its end `is_seen`, it was cancelled or broke off, and the service may go on with it.
    pub fn finish(&mut self, now: Duration, id @ (slot, number): WorkId, is_seen: bool) {
        let Some(work) = self.work.remove(&id) else { return };
        let Limits {
            drain,
            settle,
            exits_first,
        } = self.limits;
        let busy_until = match is_seen || exits_first || slot.is_none() {
            true => now,
            false => work.cuttable_at(self.limits).unwrap_or(now + drain).max(now),
        };
        let spared_until = match work.kind == WorkKind::Stream && work.cutter.is_some() {
            true => work.asked + drain,
            false => now,
        };
        if now < spared_until.max(busy_until + settle) {
            if self.residues.len() >= self.sweep_at {
                self.residues
                    .retain(|_, residue| now < residue.spared_until.max(residue.busy_until + settle));
                self.sweep_at = 2 * self.residues.len() + 64;
            }
            let old = self.residues.get(&slot);
            let residue = Residue {
                grant: work.grant,
                is_revoked: work.is_revoked,
                busy_until: old.map_or(busy_until, |old| old.busy_until.max(busy_until)),
                spared_until: old.map_or(spared_until, |old| old.spared_until.max(spared_until)),
            };
            self.residues.insert(slot, residue);
        }
        // A gate must close before this client's next slow request.
        let waiting = self.gates.iter().filter(|(id, gate)| {
            gate.scope.contains(&slot)
                && match gate.phase {
                    Phase::Admitting => number < **id,
                    phase => phase == Phase::Reopened && work.began <= gate.since,
                }
        });
        for gate in Vec::from_iter(waiting.map(|(gate, _)| *gate)) {
            self.advance(now, gate);
        }
    }

    /// Forgets the work of a process that has exited.
    pub fn on_exit(&mut self, scope: &Scope) {
        self.work.extract_if(ids(scope), |_, _| true).for_each(drop);
        self.residues.extract_if(scope.clone(), |_, _| true).for_each(drop);
    }

    /// Cuts even the requests, as at the end of the lease.
    pub fn cut_all(&mut self, scope: &Scope) {
        let work = self.work.range_mut(ids(scope));
        self.cuts.extend(work.filter_map(|(_, work)| work.cutter.take()));
    }

    pub fn count_requests(&self, scope: &Scope) -> usize {
        let work = self.work.range(ids(scope));
        work.filter(|(_, work)| work.kind == WorkKind::Request).count()
    }

    pub fn has_gate(&self, slot: Slot) -> bool {
        self.gates.values().any(|gate| gate.scope.contains(&slot))
    }

    /// Returns true if the key's shard is starting here.
    pub fn is_starting(&self, slot: Slot) -> bool {
        self.gates
            .values()
            .any(|gate| gate.purpose == Purpose::Start && gate.scope.contains(&slot))
    }

    pub fn is_requested(&self, gate: GateId) -> bool {
        self.gates.get(&gate).is_some_and(|gate| gate.is_requested)
    }

    pub fn add_gate(&mut self, now: Duration, scope: Scope, purpose: Purpose) -> GateId {
        let phase = match purpose {
            Purpose::Move => Phase::Admitting,
            Purpose::Start => Phase::Closing,
            Purpose::Stop => {
                self.work
                    .range_mut(ids(&scope))
                    .for_each(|(_, work)| work.is_revoked = true);
                self.residues
                    .range_mut(scope.clone())
                    .for_each(|(_, residue)| residue.is_revoked = true);
                Phase::Closing
            }
        };
        self.next_id += 1;
        self.gates.insert(
            self.next_id,
            Gate {
                scope,
                purpose,
                phase,
                since: now,
                closed_at: now,
                may_reopen: purpose == Purpose::Move,
                is_requested: false,
            },
        );
        self.next_id
    }

    pub fn remove_gate(&mut self, id: GateId) {
        self.gates.remove(&id);
        self.has_changed = true;
    }

    /// Takes a gate through all phases that are over. Returns its verdict, once it has one.
    pub fn advance(&mut self, now: Duration, id: GateId) -> Option<Verdict> {
        loop {
            let gate = self.gates.get(&id)?;
            let next = match gate.phase {
                Phase::Admitting => self.after_admitting(now, gate, id)?,
                Phase::Closing if gate.may_reopen && self.has_slow_client(now, gate) => Phase::Reopened,
                Phase::Closing => self.after_closing(now, gate)?,
                Phase::Reopened => self.after_reopened(now, gate)?,
                Phase::Settling => self.after_settling(now, gate)?,
                Phase::Ended(verdict) => return Some(verdict),
            };
            let gate = self.gates.get_mut(&id)?;
            gate.phase = next;
            match next {
                // The time limits of the closed gate still apply.
                Phase::Reopened => (gate.may_reopen, self.has_changed) = (false, true),
                Phase::Closing => (gate.since, gate.closed_at) = (now, now),
                _ => gate.since = now,
            }
            if next == Phase::Settling {
                let work = self.work.range_mut(ids(&gate.scope)).map(|(_, work)| work);
                let streams = work.filter(|work| work.kind != WorkKind::Request);
                self.cuts.extend(streams.filter_map(|work| work.cutter.take()));
            }
        }
    }

    fn after_admitting(&self, now: Duration, gate: &Gate, id: GateId) -> Option<Phase> {
        let hand_over = self.hand_over.as_ref();
        if hand_over.is_some_and(|time| now >= time.end) {
            return Some(Phase::Closing);
        }
        // The shards of a stopping peer move in batches, which share one wait for their streams.
        let since = hand_over.map_or(gate.since, |time| time.start.min(gate.since));
        let is_late = now >= gate.since + self.limits.drain;
        for (_, work) in self
            .work
            .range(ids(&gate.scope))
            .filter(|((_, number), _)| *number < id)
        {
            match work.spared_until(self.limits, since) {
                Some(until) if now >= until => {}
                None if is_late && hand_over.is_none() => return Some(Phase::Ended(Verdict::Cancelled)),
                Some(_) | None => return None,
            }
        }
        let until = |residue: &Residue| {
            residue
                .spared_until
                .min(since + self.limits.drain)
                .max(residue.busy_until)
        };
        (is_late || !self.has_residue(now, gate, until)).then_some(Phase::Closing)
    }

    /// Returns the time until which a closed gate waits for a piece of work.
    fn awaited_until(&self, gate: &Gate, work: &Work<C>) -> Duration {
        work.cuttable_at(self.limits).unwrap_or(match &self.hand_over {
            Some(time) if gate.purpose == Purpose::Move => {
                time.end + work.began.min(gate.since).saturating_sub(time.start)
            }
            _ => gate.since + self.limits.drain,
        })
    }

    /// Returns true if a piece of work cancels the move of a gate that has closed.
    fn cancels(&self, now: Duration, gate: &Gate, work: &Work<C>) -> bool {
        let may_stay = gate.purpose == Purpose::Move && self.hand_over.is_none();
        may_stay && work.kind == WorkKind::Request && now >= self.awaited_until(gate, work)
    }

    /// Returns the work that began before a gate's phase.
    fn earlier_work(&self, gate: &Gate) -> impl Iterator<Item = &Work<C>> {
        let work = self.work.range(ids(&gate.scope)).map(|(_, work)| work);
        work.filter(|work| work.began <= gate.since)
    }

    /// Returns true if a gate that has closed waits for a slow transfer, or for a request that its client has cancelled.
    fn has_slow_client(&self, now: Duration, gate: &Gate) -> bool {
        let is_slow = |work: &Work<C>| {
            (work.is_transfer || work.kind == WorkKind::Ambiguous) && now < self.awaited_until(gate, work)
        };
        (now >= gate.since + SLOW && self.earlier_work(gate).any(is_slow))
            || (now < gate.since + self.limits.drain
                && self.has_residue(now + SLOW, gate, |residue| residue.busy_until))
    }

    fn after_closing(&self, now: Duration, gate: &Gate) -> Option<Phase> {
        for (_, work) in self.work.range(ids(&gate.scope)) {
            if self.cancels(now, gate, work) {
                return Some(Phase::Ended(Verdict::Cancelled));
            }
            if now < self.awaited_until(gate, work) {
                return None;
            }
        }
        Some(Phase::Settling)
    }

    fn after_reopened(&self, now: Duration, gate: &Gate) -> Option<Phase> {
        match self.earlier_work(gate).any(|work| self.cancels(now, gate, work)) {
            true => Some(Phase::Ended(Verdict::Cancelled)),
            false => (!self.has_slow_client(now, gate)).then_some(Phase::Closing),
        }
    }

    fn after_settling(&self, now: Duration, gate: &Gate) -> Option<Phase> {
        let mut work = self.work.range(ids(&gate.scope)).peekable();
        let verdict = work.peek().map_or(Verdict::Finished, |_| Verdict::Overdue);
        let is_busy = work.any(|(_, work)| work.cutter.is_none())
            || self.has_residue(now, gate, |residue| residue.busy_until + self.limits.settle);
        (!is_busy).then_some(Phase::Ended(verdict))
    }

    fn has_residue(&self, now: Duration, gate: &Gate, until: impl Fn(&Residue) -> Duration) -> bool {
        let mut residues = self.residues.range(gate.scope.clone());
        residues.any(|(_, residue)| now < until(residue))
    }
}

#[cfg(test)]
mod tests;
