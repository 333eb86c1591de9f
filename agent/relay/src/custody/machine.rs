//! Decides when a process has finished with a key, so that the key may leave it. It has no IO and no clock.
//!
//! The agent cannot look into the service. It only sees requests and streams begin and end, and calls each of them a
//! piece of [`work`]. Before a shard leaves, a [`gate`] over its keys waits for that work, and keeps new work out.
//!
//! Two guarantees protect the service's writes:
//!
//! 1. A gate reports [`DrainResult::Finished`] only if none of its keys has work, and the service has had time to save.
//! 2. A key's work never runs under two tokens at once, and its token never falls.
//!
//! Times are durations since any fixed instant. `docs/reference/agent-rules.md` gives the same rules to operators.

mod blocker;
mod gate;
mod work;

use std::{
    collections::BTreeMap,
    ops::{Range, RangeBounds, RangeInclusive},
    time::Duration,
};

use api_client::shards::{HashRange, Token};

pub use self::gate::{DrainResult, Purpose};
pub(crate) use self::work::{WorkKind, possible_stream_age_max};
use self::{
    gate::Gate,
    work::{EndedWork, Work},
};

/// Work of this age counts as slow. A younger stream is not cut, and a new token waits for younger work.
pub(crate) const SLOW: Duration = Duration::from_secs(1);

/// `None` stands for work that has no key, and for a read of another peer's key.
pub type KeyHash = Option<u64>;
/// The keys between two hashes.
pub type KeyRange = RangeInclusive<KeyHash>;
/// All work of the process.
pub const ALL: KeyRange = None..=Some(u64::MAX);
/// All work on owned keys.
pub const KEYS: KeyRange = Some(0)..=Some(u64::MAX);

/// A key, and a number. Work and gates take their numbers from one counter, so the lower number came first.
pub(super) type WorkId = (KeyHash, u64);
pub(super) type GateId = u64;

/// The time limits of gates.
#[derive(Debug, Clone, Copy)]
pub struct Limits {
    /// The longest wait in each phase of a gate.
    pub drain: Duration,
    /// The time for which the service may still use a key after its last work.
    pub settle: Duration,
    /// True if a process exits before its keys leave. That also ends the work whose end was not seen.
    pub exits_first: bool,
}

/// The token, shard and range that the service sees in a request's headers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct ShownClaim {
    pub token: Token,
    pub shard: u32,
    pub range: Option<HashRange>,
}

/// The reason why a request must wait.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum WaitReason {
    Gate,
    /// The key has work under another token.
    Token,
}

/// `C` is the handle that cuts one piece of work.
pub(super) struct Machine<C> {
    limits: Limits,
    last_number: u64,
    work: BTreeMap<WorkId, Work<C>>,
    /// The keys that the service may still use, although their work has ended.
    ended: BTreeMap<KeyHash, EndedWork>,
    /// The size of `ended` at which its expired entries are removed.
    sweep_at: usize,
    gates: BTreeMap<GateId, Gate>,
    /// The time from the start of a hand-over until the peer should have left.
    pub hand_over: Option<Range<Duration>>,
    /// The output: the work that must end now.
    pub cuts: Vec<C>,
    /// The output: true if those that wait on a gate should look again.
    pub has_changed: bool,
}

/// Returns the ids of all work on some keys.
fn ids(keys: &KeyRange) -> impl RangeBounds<WorkId> + use<> {
    (*keys.start(), 0)..=(*keys.end(), u64::MAX)
}

impl<C> Machine<C> {
    pub fn new(limits: Limits) -> Self {
        Self {
            limits,
            last_number: 0,
            work: BTreeMap::new(),
            ended: BTreeMap::new(),
            sweep_at: 0,
            gates: BTreeMap::new(),
            hand_over: None,
            cuts: Vec::new(),
            has_changed: false,
        }
    }

    fn next_number(&mut self) -> u64 {
        self.last_number += 1;
        self.last_number
    }

    fn work_on(&self, keys: &KeyRange) -> impl Iterator<Item = &Work<C>> + use<'_, C> {
        self.work.range(ids(keys)).map(|(_, work)| work)
    }

    /// Admits a request. Returns the claim to show to the service, which may be older than the `current` one.
    pub fn admit(
        &mut self,
        now: Duration,
        hash: KeyHash,
        current: Option<ShownClaim>,
        is_nested: bool,
        cut_handle: C,
    ) -> Result<(WorkId, Option<ShownClaim>), WaitReason> {
        self.pass_gates(now, hash, is_nested)?;
        let claim = self.choose_claim(now, hash, current)?;
        debug_assert!(
            self.work_on(&(hash..=hash)).take(1).all(|other| other.claim == claim),
            "a key has work under two tokens"
        );

        let id = (hash, self.next_number());
        self.work.insert(id, Work::new(now, claim, cut_handle));
        Ok((id, claim))
    }

    /// A key takes a new token only while it is idle. If that is far off, new work shares the old token.
    ///
    /// Sharing is safe only if no other peer has owned the key in between, so never after its shard was lost.
    fn choose_claim(
        &self,
        now: Duration,
        hash: KeyHash,
        current: Option<ShownClaim>,
    ) -> Result<Option<ShownClaim>, WaitReason> {
        let ended = self.ended.get(&hash);
        let unsettled = ended.filter(|ended| now < ended.settled_at(self.limits));
        let (in_use, may_share) = match (unsettled, self.work_on(&(hash..=hash)).next()) {
            (Some(ended), _) => (ended.claim, !ended.has_lost_shard),
            (None, Some(oldest)) => (oldest.claim, !oldest.has_lost_shard && now >= oldest.began + SLOW),
            (None, None) => return Ok(current),
        };

        if in_use == current || may_share {
            Ok(in_use)
        } else {
            Err(WaitReason::Token)
        }
    }

    /// Corrects the kind of a piece of work, unless it was cut already.
    pub fn classify(&mut self, id: WorkId, kind: WorkKind) {
        if let Some(work) = self.work.get_mut(&id).filter(|work| !work.is_cut()) {
            work.kind = kind;
        }
    }

    pub fn mark_transfer(&mut self, id: WorkId) {
        self.work.entry(id).and_modify(|work| work.is_transfer = true);
    }

    /// Notes a message from a stream's client.
    pub fn on_message(&mut self, now: Duration, id: WorkId) {
        self.work.entry(id).and_modify(|work| work.last_message = now);
    }

    /// Ends a piece of work. Unless its end `is_seen`, it was cancelled or broke off, and the service may go on with it.
    pub fn finish(&mut self, now: Duration, id: WorkId, is_seen: bool) {
        // Work is gone already if its process has exited.
        let Some(work) = self.work.remove(&id) else { return };
        debug_assert!(work.began <= now, "the clock has gone back");

        let (hash, _) = id;
        let is_over = is_seen || self.limits.exits_first || hash.is_none();
        self.remember(now, hash, work.end(now, is_over, self.limits));
        self.advance_gates_after(now, id, work.began);
    }

    /// Keeps the record of ended work for as long as it can delay a gate or a new token.
    fn remember(&mut self, now: Duration, hash: KeyHash, ended: EndedWork) {
        let limits = self.limits;
        if ended.is_expired(now, limits) {
            return;
        }

        // Doubling the threshold keeps the cost of the sweeps constant for each request.
        if self.ended.len() >= self.sweep_at {
            self.ended.retain(|_, ended| !ended.is_expired(now, limits));
            self.sweep_at = 2 * self.ended.len() + 64;
        }
        let ended = ended.after(self.ended.get(&hash));
        self.ended.insert(hash, ended);
    }

    /// Forgets the work of a process that has exited.
    pub fn on_exit(&mut self, keys: &KeyRange) {
        self.work.extract_if(ids(keys), |_, _| true).for_each(drop);
        self.ended.extract_if(keys.clone(), |_, _| true).for_each(drop);
    }

    /// Cuts even the requests, as at the end of the lease.
    pub fn cut_all(&mut self, keys: &KeyRange) {
        self.cut(keys, |_| true);
    }

    fn cut(&mut self, keys: &KeyRange, is_chosen: fn(WorkKind) -> bool) {
        for (_, work) in self.work.range_mut(ids(keys)) {
            if is_chosen(work.kind) {
                self.cuts.extend(work.cut_handle.take());
            }
        }
    }

    pub fn count_requests(&self, keys: &KeyRange) -> usize {
        self.work_on(keys).filter(|work| work.kind == WorkKind::Request).count()
    }

    pub fn count_work(&self) -> usize {
        self.work.len()
    }
}

#[cfg(test)]
mod tests;
