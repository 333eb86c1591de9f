//! A key leaves a process only once that process has finished with it.
//!
//! `machine` makes the decisions. This module gives it the clock, the claims and the lease.

mod blocker;
mod machine;

use std::{
    collections::BTreeMap,
    future::pending,
    sync::{Arc, OnceLock},
    time::Duration,
};

use api_client::peer::{Claim, DrainGuard, Serving, Shard, StopReason};
use futures::{
    FutureExt as _,
    future::{BoxFuture, Fuse},
};
use parking_lot::Mutex;
use statemachine_rules::backoff::Backoff;
use tokio::{
    sync::{oneshot, watch},
    time::{Instant, sleep, timeout},
};

pub(crate) use self::blocker::Label;
pub use self::machine::{ALL, DrainResult, KEYS, KeyHash, KeyRange, Limits, Purpose};
use self::machine::{GateId, Machine, ShownClaim, WaitReason, WorkId};
pub(crate) use self::machine::{SLOW, WorkKind, possible_stream_age_max};
use crate::throttle::Throttle;

/// The first and the longest pause between two checks of a condition.
const CHECK_EVERY: Backoff = Backoff::from_millis(1, 20);

/// The work of this peer's service on the keys of one namespace.
pub struct Custody {
    /// The namespace's name.
    pub namespace: String,
    /// The time limits of its gates.
    pub limits: Limits,
    started: Instant,
    machine: Mutex<Machine<CutHandle>>,
    /// Changes whenever a gate opens, or a shard stops.
    changes: watch::Sender<()>,
    /// Set once the peer has joined.
    pub serving: OnceLock<Serving>,
    /// True if work must end with the lease.
    pub is_exclusive: bool,
    /// The end of the last lease that was seen. A peer that leaves forgets its lease early.
    leased_until: Mutex<Option<Instant>>,
    /// The age and description of the work that each slow gate waits for.
    blockers: Mutex<BTreeMap<GateId, (Duration, String)>>,
    blocker_lines: Throttle,
}

struct CutHandle {
    signal: oneshot::Sender<()>,
    label: Label,
}

/// The reason why a request is not admitted.
pub(crate) enum Refusal {
    NotOwner,
    /// The request should try again once this resolves.
    Wait(BoxFuture<'static, ()>),
}

/// A request or stream inside the service, until this is dropped.
pub(crate) struct Work {
    pub custody: Arc<Custody>,
    id: WorkId,
    cut: Fuse<oneshot::Receiver<()>>,
    /// True once the service is known to have ended it.
    pub is_ended: bool,
}

/// Keeps work away from a range of keys, until this is dropped.
pub struct Gate {
    custody: Arc<Custody>,
    id: GateId,
}

/// Repeats a check until it returns a value.
async fn until<T>(mut check: impl FnMut() -> Option<T>) -> T {
    let mut pause = CHECK_EVERY.first;
    loop {
        if let Some(value) = check() {
            return value;
        }
        sleep(pause).await;
        pause = CHECK_EVERY.after(pause);
    }
}

impl Custody {
    /// Returns the custody of a peer that has no work yet.
    pub fn new(namespace: &str, is_exclusive: bool, limits: Limits) -> Arc<Self> {
        Arc::new(Self {
            namespace: namespace.to_owned(),
            limits,
            started: Instant::now(),
            machine: Mutex::new(Machine::new(limits)),
            changes: watch::Sender::new(()),
            serving: OnceLock::new(),
            is_exclusive,
            leased_until: Mutex::default(),
            blockers: Mutex::default(),
            blocker_lines: Throttle::default(),
        })
    }

    fn apply<T>(&self, event: impl FnOnce(&mut Machine<CutHandle>, Duration) -> T) -> T {
        let mut machine = self.machine.lock();
        let result = event(&mut machine, self.started.elapsed());
        machine
            .cuts
            .drain(..)
            .for_each(|cut_handle| _ = cut_handle.signal.send(()));
        if std::mem::take(&mut machine.has_changed) {
            self.changes.send_replace(());
        }
        result
    }

    /// Returns a shard's keys; `None` if it belongs to another namespace.
    pub fn keys_of(&self, shard: &Shard) -> Option<KeyRange> {
        (*shard.key.namespace == *self.namespace).then_some(Some(shard.range.first)..=Some(shard.range.last))
    }

    /// Admits a request. `claim` is called under the lock, so that every later stop of its shard sees the request.
    pub(crate) fn admit(
        self: &Arc<Self>,
        hash: KeyHash,
        is_nested: bool,
        label: Label,
        claim: impl FnOnce() -> Option<Claim>,
    ) -> Result<(Work, Option<Claim>), Refusal> {
        self.apply(|machine, now| {
            let mut claim = claim();
            if hash.is_some() && claim.is_none() && !machine.is_starting(hash) {
                return Err(Refusal::NotOwner);
            }
            self.read_lease();
            let current = claim.as_ref().map(|claim| ShownClaim {
                token: claim.token,
                shard: claim.shard.shard,
                range: claim.range,
            });
            let (signal, cut) = oneshot::channel();
            let admitted = machine.admit(now, hash, current, is_nested, CutHandle { signal, label });
            let (id, shown) = admitted.map_err(|reason| match reason {
                // The gate of a stopping peer may never open, and any other peer can serve this request.
                WaitReason::Gate if hash.is_none() && machine.hand_over.is_some() => Refusal::NotOwner,
                WaitReason::Gate => {
                    let mut changes = self.changes.subscribe();
                    Refusal::Wait(async move { changes.changed().await.unwrap_or_default() }.boxed())
                }
                WaitReason::Token => Refusal::Wait(sleep(CHECK_EVERY.max).boxed()),
            })?;
            if let Some((claim, shown)) = claim.as_mut().zip(shown) {
                claim.token = shown.token;
                claim.shard.shard = shown.shard;
                claim.range = shown.range;
            }

            let work = Work {
                custody: Arc::clone(self),
                id,
                cut: cut.fuse(),
                is_ended: false,
            };
            Ok((work, claim))
        })
    }

    /// Keeps new work away from some keys, at once or after the running work, as `purpose` says.
    pub fn add_gate(self: &Arc<Self>, keys: KeyRange, purpose: Purpose) -> Gate {
        let id = self.apply(|machine, now| machine.add_gate(now, keys, purpose));
        Gate {
            custody: Arc::clone(self),
            id,
        }
    }

    /// Waits until the service has finished with some keys, which are served for as long as possible.
    /// If a stopping peer's request is overdue, this never returns: the peer ends its service, and leaves.
    pub async fn drain(self: &Arc<Self>, keys: KeyRange) -> Result<Gate, String> {
        let gate = self.add_gate(keys.clone(), Purpose::Move);
        match gate.drained().await {
            DrainResult::Finished => Ok(gate),
            DrainResult::Cancelled => Err(describe_overdue(self.count_requests(&keys).max(1))),
            DrainResult::Overdue => pending().await,
        }
    }

    /// Drains a moving shard. New requests wait until the result is dropped.
    pub async fn before_move(self: Arc<Self>, shard: Shard) -> Result<DrainGuard, String> {
        match self.keys_of(&shard) {
            Some(keys) => Ok(Box::new(self.drain(keys).await?)),
            None => Ok(Box::new(())),
        }
    }

    /// Waits for the work on a shard that is no longer served, for as long as the lease lasts.
    ///
    /// Overdue requests outlast this wait only if their keys are to be served here again. They still end with the lease.
    pub async fn before_stop(self: Arc<Self>, shard: Shard, reason: StopReason) {
        let Some(keys) = self.keys_of(&shard) else { return };
        let gate = self.add_gate(keys.clone(), Purpose::Stop);
        // The keys stay here, so their requests should wait here, and not look for another owner until they time out.
        let _restart = (reason == StopReason::Token).then(|| self.add_gate(keys.clone(), Purpose::Start));
        self.changes.send_replace(());

        let is_over = || self.count_requests(&keys) == 0 || self.is_start_waiting(&shard);
        let drained = async {
            if gate.drained().await == DrainResult::Overdue {
                until(|| is_over().then_some(())).await;
            }
        };
        self.while_leased(&keys, drained).await;

        if self.count_requests(&keys) > 0 {
            tokio::spawn(async move { self.while_leased(&keys, self.requests_ended(&keys)).await });
        }
    }

    fn is_start_waiting(&self, shard: &Shard) -> bool {
        self.serving
            .get()
            .is_some_and(|serving| serving.is_start_waiting(shard))
    }

    /// Waits for `done`. If the lease ends first, it cuts all work on these keys.
    async fn while_leased(&self, keys: &KeyRange, done: impl Future<Output = ()>) {
        tokio::select! {
            biased;
            () = self.lease_ended() => self.cut_all(keys).await,
            () = done => {}
        }
    }

    async fn requests_ended(&self, keys: &KeyRange) {
        until(|| (self.count_requests(keys) == 0).then_some(())).await;
    }

    /// Cuts even the requests, and waits until their tasks have noticed.
    pub(crate) async fn cut_all(&self, keys: &KeyRange) {
        self.apply(|machine, _| machine.cut_all(keys));
        timeout(SLOW, self.requests_ended(keys)).await.ok();
    }

    /// Counts the running requests for some keys, without the streams.
    pub fn count_requests(&self, keys: &KeyRange) -> usize {
        self.apply(|machine, _| machine.count_requests(keys))
    }

    /// Returns the numbers of running requests and of streams.
    pub(crate) fn count_work(&self) -> (usize, usize) {
        let machine = self.machine.lock();
        let requests = machine.count_requests(&ALL);
        (requests, machine.count_work() - requests)
    }

    /// Returns true if a move, a stop or a start has begun for a key.
    pub(crate) fn has_gate(&self, hash: KeyHash) -> bool {
        self.machine.lock().has_gate(hash)
    }

    pub(crate) fn is_starting(&self, hash: KeyHash) -> bool {
        self.machine.lock().is_starting(hash)
    }

    /// Forgets the work of a process that has exited.
    pub fn on_exit(&self, keys: &KeyRange) {
        self.apply(|machine, _| machine.on_exit(keys));
    }

    /// Makes gates wait for requests until `deadline`, because no key can stay. Returns false if that has begun already.
    pub fn begin_hand_over(&self, deadline: Instant) -> bool {
        if self.is_handing_over() {
            return false;
        }
        self.apply(|machine, now| machine.hand_over = Some(now..deadline - self.started));
        self.changes.send_replace(());
        true
    }

    pub(crate) fn is_handing_over(&self) -> bool {
        self.machine.lock().hand_over.is_some()
    }

    fn read_lease(&self) -> Option<Instant> {
        let mut seen = self.leased_until.lock();
        *seen = self.serving.get().filter(|_| self.is_exclusive)?.until().max(*seen);
        *seen
    }

    /// Resolves once another peer may own this one's exclusive keys.
    pub async fn lease_ended(&self) {
        until(|| self.read_lease().filter(|until| *until <= Instant::now())).await;
    }
}

/// Returns the reason why a move or a stop has failed, with its cure.
pub fn describe_overdue(requests: usize) -> String {
    format!("requests still run after --drain: {requests}; raise it, or name endless ones with --streams")
}

impl Work {
    pub fn hash(&self) -> KeyHash {
        self.id.0
    }

    pub fn classify(&self, kind: WorkKind) {
        self.custody.apply(|machine, _| machine.classify(self.id, kind));
    }

    /// Notes that it is an upload or a download.
    pub fn mark_transfer(&self) {
        self.custody.apply(|machine, _| machine.mark_transfer(self.id));
    }

    /// Returns the function to call for each message from its client.
    pub fn message_recorder(&self) -> impl Fn() + Send + Sync + use<> {
        let (custody, id) = (Arc::clone(&self.custody), self.id);
        move || custody.apply(|machine, now| machine.on_message(now, id))
    }

    /// Returns true if a move or a stop waits for it.
    pub fn is_awaited(&self) -> bool {
        self.custody.has_gate(self.hash())
    }

    /// Resolves once, when it must end.
    pub async fn until_cut(&mut self) {
        if (&mut self.cut).await.is_err() {
            // Its process has exited. The client still gets all that the process has sent.
            pending().await
        }
    }
}

impl Drop for Work {
    fn drop(&mut self) {
        self.custody
            .apply(|machine, now| machine.finish(now, self.id, self.is_ended));
    }
}

impl Gate {
    /// Waits until the service has finished with the keys, or until a time limit.
    pub async fn drained(&self) -> DrainResult {
        loop {
            let result = until(|| self.custody.apply(|machine, now| machine.advance(now, self.id)));
            let result = timeout(SLOW / 2, result).await;
            self.custody.note_blocker(self.id);
            if let Ok(result) = result {
                return result;
            }
        }
    }
}

impl Drop for Gate {
    fn drop(&mut self) {
        self.custody.apply(|machine, _| machine.remove_gate(self.id));
        self.custody.blockers.lock().remove(&self.id);
    }
}
