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
use statemachine::{Epoch, Hash, MeshId, MeshState, Position, RecordedUnit, Revision};
use tokio::time::Instant;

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
    /// The last position that the feed has processed.
    head: Position,
    events: VecDeque<Arc<Event>>,
    /// The cached progress message for `head`, created on demand.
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
    /// The time at which it must be woken even without a message.
    due: Instant,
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
    pub(crate) fn new(subject: WatchFilter, mesh: MeshId, head: Position, sent: Counter, budget: Arc<Budget>) -> Self {
        Self {
            filter: subject,
            mesh,
            sent,
            budget,
            inner: Mutex::new(Inner {
                base: head,
                head,
                events: VecDeque::new(),
                progress: None,
                has_new_events: false,
                resets: 0,
                slots: Vec::new(),
                free: Vec::new(),
            }),
        }
    }

    /// Registers a watcher at revision `at`. Returns its key and the number of resets so far.
    pub(crate) fn register(&self, at: Revision) -> (usize, u64) {
        let mut inner = self.inner.lock();
        let slot = Slot {
            waker: None,
            due: Instant::now(),
            at,
        };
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

    /// Unregisters a watcher.
    pub(crate) fn unregister(&self, key: usize) {
        let mut inner = self.inner.lock();
        if let Some(slot) = inner.slots.get_mut(key) {
            *slot = None;
            inner.free.push(key);
        }
    }

    /// Returns the message after `at` for a watcher. If there is none, the watcher is woken no later than `due`.
    pub(crate) fn next(&self, key: usize, resets: u64, at: Position, due: Instant, cx: &Context<'_>) -> FeedPoll {
        let mut inner = self.inner.lock();
        let inner = &mut *inner;
        if inner.resets != resets || at.revision < inner.base.revision {
            return FeedPoll::Behind;
        }
        let next = inner
            .events
            .partition_point(|event| event.position.revision <= at.revision);
        let slot = inner.slots.get_mut(key).and_then(Option::as_mut);
        if let Some(slot) = slot {
            slot.at = at.revision;
            slot.due = due;
            if inner.events.get(next).is_none() && !slot.waker.as_ref().is_some_and(|waker| waker.will_wake(cx.waker()))
            {
                slot.waker = Some(cx.waker().clone());
            }
        }
        match inner.events.get(next) {
            Some(event) => FeedPoll::Event(Arc::clone(event), inner.head.revision.0.saturating_sub(at.revision.0)),
            None => FeedPoll::Idle(inner.head),
        }
    }

    /// Schedules a wake-up at `due` for a watcher that is waiting for something else.
    pub(crate) fn wake_at(&self, key: usize, due: Instant, cx: &Context<'_>) {
        let mut inner = self.inner.lock();
        if let Some(slot) = inner.slots.get_mut(key).and_then(Option::as_mut) {
            slot.due = due;
            slot.waker = Some(cx.waker().clone());
        }
    }

    /// Returns the number of resets.
    pub(crate) fn resets(&self) -> u64 {
        self.inner.lock().resets
    }

    /// Returns the number of revisions between `at` and the head.
    pub(crate) fn lag(&self, at: Revision) -> u64 {
        self.inner.lock().head.revision.0.saturating_sub(at.0)
    }

    /// Returns the progress message for a position.
    pub(crate) fn progress(&self, at: Position, epoch: Option<Epoch>) -> Arc<Event> {
        let mut inner = self.inner.lock();
        if let Some(event) = &inner.progress
            && event.position == at
        {
            return Arc::clone(event);
        }
        let event = Arc::new(self.filter.progress(at, epoch, &self.mesh));
        if at == inner.head {
            inner.progress = Some(Arc::clone(&event));
        }
        event
    }

    /// Appends the next revision, without waking the watchers.
    pub(crate) fn push(&self, recorded: &RecordedUnit, previous: Hash, current: &MeshState) {
        let event = self.filter.event(recorded, previous, &self.mesh, current);
        let mut inner = self.inner.lock();
        inner.head = recorded.unit.position;
        if let Some(event) = event {
            self.append(&mut inner, event);
            inner.has_new_events = true;
        }
    }

    /// Wakes the waiting watchers if a message has arrived since the last call.
    pub(crate) fn wake(&self) {
        let mut woken = Vec::new();
        {
            let mut inner = self.inner.lock();
            if std::mem::take(&mut inner.has_new_events) {
                woken.extend(inner.slots.iter_mut().flatten().filter_map(|slot| slot.waker.take()));
            }
        }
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
    pub(crate) fn reset_to(&self, head: Position) {
        let mut woken = Vec::new();
        {
            let mut inner = self.inner.lock();
            while !inner.events.is_empty() {
                self.drop_first(&mut inner);
            }
            (inner.base, inner.head) = (head, head);
            inner.resets += 1;
            woken.extend(inner.slots.iter_mut().flatten().filter_map(|slot| slot.waker.take()));
        }
        woken.into_iter().for_each(Waker::wake);
    }

    /// Wakes the watchers that are due, or all if `all` is set, and drops messages that every watcher has received.
    /// Returns the slowest watcher's lag, or `None` if there are no watchers.
    pub(crate) fn tick(&self, now: Instant, all: bool) -> Option<u64> {
        let mut woken = Vec::new();
        let lag = {
            let mut inner = self.inner.lock();
            let inner = &mut *inner;
            // A watcher that is behind `base` reads from history, so it retains no messages here.
            let (mut slowest, mut needed): (Option<Revision>, _) = (None, inner.head.revision);
            for slot in inner.slots.iter_mut().flatten() {
                slowest = Some(slowest.map_or(slot.at, |slowest| slowest.min(slot.at)));
                if slot.at >= inner.base.revision {
                    needed = needed.min(slot.at);
                }
                if all || slot.due <= now {
                    woken.extend(slot.waker.take());
                }
            }
            while inner
                .events
                .front()
                .is_some_and(|first| first.position.revision <= needed)
            {
                self.drop_first(inner);
            }
            slowest.map(|slowest| inner.head.revision.0.saturating_sub(slowest.0))
        };
        woken.into_iter().for_each(Waker::wake);
        lag
    }
}

impl Drop for Feed {
    fn drop(&mut self) {
        let left: usize = self.inner.lock().events.iter().map(|event| event.cost()).sum();
        self.budget.used.fetch_sub(left, Ordering::Relaxed);
    }
}
