//! The feed that all watches of one filter share: recent messages, each encoded once, and the waiting watchers.

use std::{
    collections::VecDeque,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    task::{Context, Waker},
};

use parking_lot::Mutex;
use prometheus_client::metrics::counter::Counter;
use statemachine::{Epoch, MeshId, Position, Revision, is_planted};

use super::{filter::WatchFilter, frames::Event};

/// The memory budget that the messages of all feeds share.
#[derive(Debug)]
pub(crate) struct Budget {
    used: AtomicUsize,
    max: usize,
}

impl Budget {
    pub(crate) fn new(max: usize) -> Arc<Self> {
        Arc::new(Self {
            used: AtomicUsize::new(0),
            max,
        })
    }
}

/// The messages and watchers of one filter.
pub(crate) struct Feed {
    /// Unique among the node's feeds.
    pub(super) number: u64,
    pub(crate) filter: WatchFilter,
    pub(crate) mesh: MeshId,
    /// Counts the change messages sent to watchers.
    pub(crate) sent: Counter,
    budget: Arc<Budget>,
    inner: Mutex<Inner>,
}

struct Inner {
    /// The feed's `events` hold every message after this position.
    base: Position,
    events: VecDeque<Arc<Event>>,
    /// The last progress message, which the next watcher at that position reuses.
    progress: Option<Arc<Event>>,
    /// True if a message has arrived since the watchers were last woken.
    has_new_events: bool,
    /// The number of resets. A watcher that has seen fewer must check its position against history.
    resets: u64,
    slots: Vec<Option<Slot>>,
    free: Vec<usize>,
}

/// The registration of one watcher.
struct Slot {
    waker: Option<Waker>,
    at: Revision,
}

/// Result of polling a feed for a watcher.
pub(crate) enum FeedPoll {
    /// The next message, and the watcher's lag in revisions.
    Event(Arc<Event>, u64),
    /// The watcher's next message is no longer in the feed.
    Behind,
    /// There is no message up to this position. The watcher is woken when one arrives.
    Idle(Position),
}

impl Feed {
    pub(super) fn new(
        number: u64,
        filter: WatchFilter,
        mesh: MeshId,
        base: Position,
        sent: Counter,
        budget: Arc<Budget>,
    ) -> Self {
        Self {
            number,
            filter,
            mesh,
            sent,
            budget,
            inner: Mutex::new(Inner {
                base,
                events: VecDeque::new(),
                progress: None,
                has_new_events: false,
                resets: 0,
                slots: Vec::new(),
                free: Vec::new(),
            }),
        }
    }

    /// Registers a watcher at revision `at`. Returns its slot and the number of resets so far.
    pub(super) fn register(&self, at: Revision) -> (usize, u64) {
        let mut inner = self.inner.lock();
        let slot = Slot { waker: None, at };
        let key = match inner.free.pop() {
            Some(key) => {
                inner.slots[key] = Some(slot);
                key
            }
            None => {
                inner.slots.push(Some(slot));
                inner.slots.len() - 1
            }
        };
        (key, inner.resets)
    }

    /// Unregisters a watcher. Returns true if it was the last.
    pub(super) fn unregister(&self, key: usize) -> bool {
        let mut inner = self.inner.lock();
        if let Some(slot) = inner.slots.get_mut(key) {
            *slot = None;
            inner.free.push(key);
        }
        inner.free.len() == inner.slots.len()
    }

    /// Returns the message after `at` for a watcher. The feed must have its messages up to `delivered`.
    pub(super) fn next(
        &self,
        key: usize,
        resets: u64,
        at: Revision,
        delivered: Position,
        cx: &Context<'_>,
    ) -> FeedPoll {
        let inner = &mut *self.inner.lock();
        let Some(slot) = inner.slots.get_mut(key).and_then(Option::as_mut) else {
            return FeedPoll::Behind;
        };
        slot.at = at;
        if inner.resets != resets || at < inner.base.revision {
            return FeedPoll::Behind;
        }
        let next = inner.events.partition_point(|event| event.position.revision <= at);
        match inner.events.get(next) {
            Some(event) if !(inner.has_new_events && is_planted("early-progress")) => {
                let lag = delivered.revision.next().0.saturating_sub(event.position.revision.0);
                FeedPoll::Event(Arc::clone(event), lag)
            }
            Some(_) | None => {
                slot.park(cx);
                FeedPoll::Idle(delivered)
            }
        }
    }

    /// Registers the waker of a watcher that is waiting for something else.
    pub(super) fn park(&self, key: usize, cx: &Context<'_>) {
        if let Some(slot) = self.inner.lock().slots.get_mut(key).and_then(Option::as_mut) {
            slot.park(cx);
        }
    }

    /// Returns the number of resets.
    pub(super) fn resets(&self) -> u64 {
        self.inner.lock().resets
    }

    /// Returns the progress message for a position.
    pub(super) fn progress(&self, at: Position, epoch: Option<Epoch>) -> Arc<Event> {
        let cached = &mut self.inner.lock().progress;
        cached.take_if(|event| event.position != at);
        Arc::clone(cached.get_or_insert_with(|| Arc::new(self.filter.progress(at, epoch, &self.mesh))))
    }

    /// Appends a message, without waking the watchers. Returns true if it is the first since they were woken.
    pub(super) fn push(&self, event: Event) -> bool {
        let mut inner = self.inner.lock();
        self.append(&mut inner, event);
        !std::mem::replace(&mut inner.has_new_events, true)
    }

    /// Returns true if a message has arrived since the watchers were woken.
    pub(super) fn has_news(&self) -> bool {
        self.inner.lock().has_new_events
    }

    /// Wakes the waiting watchers.
    pub(super) fn wake(&self) {
        let woken: Vec<_> = {
            let mut inner = self.inner.lock();
            inner.has_new_events = false;
            let slots = inner.slots.iter_mut().flatten();
            slots.filter_map(|slot| slot.waker.take()).collect()
        };
        woken.into_iter().for_each(Waker::wake);
    }

    fn append(&self, inner: &mut Inner, event: Event) {
        self.budget.used.fetch_add(event.cost(), Ordering::Relaxed);
        inner.events.push_back(Arc::new(event));
        // The newest message always stays, for watchers that keep up.
        while inner.events.len() > 1 && self.budget.used.load(Ordering::Relaxed) > self.budget.max {
            self.drop_first(inner);
        }
    }

    fn drop_first(&self, inner: &mut Inner) {
        if let Some(first) = inner.events.pop_front() {
            inner.base = first.position;
            self.budget.used.fetch_sub(first.cost(), Ordering::Relaxed);
        }
    }

    /// Resets the feed to a position after a gap or on another history.
    pub(super) fn reset_to(&self, head: Position) {
        {
            let mut inner = self.inner.lock();
            while !inner.events.is_empty() {
                self.drop_first(&mut inner);
            }
            (inner.base, inner.progress) = (head, None);
            inner.resets += 1;
        }
        self.wake();
    }

    /// Drops the messages that every watcher has received. Returns the revision up to which the slowest watcher has
    /// everything, or `None` if none is behind.
    pub(super) fn trim(&self) -> Option<Revision> {
        let inner = &mut *self.inner.lock();
        let base = inner.base.revision;
        let positions = || inner.slots.iter().flatten().map(|slot| slot.at);
        // A watcher that is behind `base` reads from history, so it retains no messages here.
        let in_history = positions().filter(|at| *at < base).min();
        let received = positions().filter(|at| *at >= base).min();
        let first_revision = |inner: &Inner| inner.events.front().map(|first| first.position.revision);
        while first_revision(inner).is_some_and(|first| received.is_none_or(|received| first <= received)) {
            self.drop_first(inner);
        }
        in_history.or(first_revision(inner).map(|first| Revision(first.0.saturating_sub(1))))
    }
}

impl Slot {
    fn park(&mut self, cx: &Context<'_>) {
        if !self.waker.as_ref().is_some_and(|waker| waker.will_wake(cx.waker())) {
            self.waker = Some(cx.waker().clone());
        }
    }
}

impl Drop for Feed {
    fn drop(&mut self) {
        let left: usize = self.inner.lock().events.iter().map(|event| event.cost()).sum();
        self.budget.used.fetch_sub(left, Ordering::Relaxed);
    }
}
