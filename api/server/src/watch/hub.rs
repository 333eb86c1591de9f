//! Distributes the mesh's revisions to all watches of a node. One task processes every revision once, in order.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::{
        Arc, Weak,
        atomic::{AtomicU32, Ordering},
    },
    time::Duration,
};

use parking_lot::Mutex;
use prometheus_client::metrics::{counter::Counter, gauge::Gauge};
use raft::View;
use statemachine::{Hash, MeshId, Position, Record, RecordedUnit, Revision};
use tokio::{
    sync::{
        Notify,
        broadcast::{
            self,
            error::{RecvError, TryRecvError},
        },
    },
    time::{Instant, MissedTickBehavior, interval, sleep_until},
};

use super::{
    contact::ContactMonitor,
    feed::{Budget, Feed},
    filter::WatchFilter,
    replay,
};
use crate::{
    core::Core,
    read::{cursor, history::ChainedUnits},
};
use proto::codes::Code;

/// Interval between checks for watchers that are due.
const TICK: Duration = Duration::from_millis(50);
/// Maximum number of recent revisions cached for watches that are slightly behind or start from a recent token. Feeds
/// keep their own messages, and older revisions come from history. Each takes a few kilobytes, even if there are no
/// watches.
const RECENT_MAX: usize = 512;
/// The cache of recent revisions may use the backlog budget divided by this.
const RECENT_SHARE: usize = 32;
/// Maximum number of revisions processed in one batch.
const BURST_MAX: usize = 64;
/// Minimum interval between wake-ups. The first revision after a pause is sent immediately. In a burst, each watcher
/// sends an interval's messages together, which saves a poll, a TLS record and a system call per message.
const WAKE_EVERY: Duration = Duration::from_millis(5);
/// Timeout for a history read.
const READ_WITHIN: Duration = Duration::from_secs(30);

/// The source of revisions for all watches of a node.
pub(crate) struct Hub {
    inner: Mutex<Inner>,
    budget: Arc<Budget>,
    recent_bytes_max: usize,
    /// The number of watches opened so far.
    count: AtomicU32,
    /// Notified when a feed is added, because the hub does not tick while it has no feeds.
    feed_added: Notify,
    lag: Gauge,
    pub(super) mesh_contact: Arc<ContactMonitor>,
}

struct Inner {
    /// The last position passed to the feeds.
    head: Position,
    /// The audit chain's hash at `head`.
    chain: Hash,
    /// The most recent consecutive revisions, each with the chain's hash before it.
    recent: VecDeque<(Arc<RecordedUnit>, Hash)>,
    recent_bytes: usize,
    feeds: BTreeMap<Vec<String>, Weak<Feed>>,
}

impl Hub {
    pub(crate) fn new(view: &View, backlog_bytes_max: usize, lag: Gauge) -> Self {
        let mesh = &view.state().mesh;
        Self {
            inner: Mutex::new(Inner {
                head: mesh.position(),
                chain: mesh.chain(),
                recent: VecDeque::new(),
                recent_bytes: 0,
                feeds: BTreeMap::new(),
            }),
            budget: Budget::new(backlog_bytes_max),
            recent_bytes_max: backlog_bytes_max / RECENT_SHARE,
            count: AtomicU32::new(0),
            feed_added: Notify::new(),
            lag,
            mesh_contact: Arc::default(),
        }
    }

    /// Counts a new watch, and returns its sequence number.
    pub(crate) fn next_watch_number(&self) -> u32 {
        self.count.fetch_add(1, Ordering::Relaxed)
    }

    /// Returns the feed of a filter, which all its watches share.
    pub(crate) fn feed(&self, subject: WatchFilter, mesh: &MeshId, sent: Counter) -> Arc<Feed> {
        let mut inner = self.inner.lock();
        if let Some(feed) = inner.feeds.get(&subject.key).and_then(Weak::upgrade) {
            return feed;
        }
        let key = subject.key.clone();
        let feed = Arc::new(Feed::new(
            subject,
            mesh.clone(),
            inner.head,
            sent,
            Arc::clone(&self.budget),
        ));
        inner.feeds.insert(key, Arc::downgrade(&feed));
        self.feed_added.notify_one();
        feed
    }

    /// Returns at most `limit` cached revisions after a position, or `None` if the next one is not cached.
    pub(crate) fn recent(&self, after: Position, limit: usize) -> Option<ChainedUnits> {
        let inner = self.inner.lock();
        let first = inner.recent.front()?.0.unit.position.revision;
        let at = usize::try_from(after.revision.next().0.checked_sub(first.0)?).ok()?;
        (inner.recent.get(at)?.0.unit.parent == after).then(|| inner.recent.range(at..).take(limit).cloned().collect())
    }

    /// Runs until the server stops.
    pub(crate) async fn run(self: Arc<Self>, core: Arc<Core>, mut units: broadcast::Receiver<Arc<RecordedUnit>>) {
        let mut tick = interval(TICK);
        tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
        // True if missed revisions must be read from history.
        let mut missed = false;
        let mut reseeded = core.handle.watch_reseeded();
        // The time of the last wake-up, and the time at which the next one is due for newer messages.
        let (mut woken, mut wake_due) = (None::<Instant>, None::<Instant>);
        loop {
            let due = wake_due.unwrap_or_else(Instant::now);
            tokio::select! {
                biased;
                () = core.stop.cancelled() => break,
                () = sleep_until(due), if wake_due.is_some() => {
                    self.wake();
                    (woken, wake_due) = (Some(Instant::now()), None);
                }
                received = units.recv() => match received {
                    Ok(recorded) => {
                        missed |= !self.process_batch(&core, recorded, &mut units);
                        wake_due = wake_due.or(Some(woken.map_or(due, |woken| woken + WAKE_EVERY)));
                    }
                    Err(RecvError::Lagged(_)) => missed = true,
                    Err(RecvError::Closed) => break,
                },
                // Installing a snapshot broadcasts no units, so the tick detects it.
                _ = tick.tick(), if missed || self.has_feeds() => {
                    missed |= units.is_empty() && core.handle.view().position() != self.inner.lock().head;
                    let must_close = core.stop.is_cancelled() || core.check_state_intact().is_err();
                    self.mesh_contact.tick(&core);
                    self.tick(must_close);
                }
                () = self.feed_added.notified() => missed |= self.is_replaced(&core),
                // A reseed can replace revisions within one timeline, which positions do not show.
                Ok(()) = reseeded.changed() => {
                    self.reset_to(&core.handle.view());
                    missed = true;
                }
            }
            if missed {
                missed = !self.catch_up(&core).await;
                if missed {
                    // Reading history failed. Retries after the next tick.
                    tick.tick().await;
                }
            }
        }
        self.tick(true);
    }

    /// Returns true if the hub is at a position that this node's history no longer contains, as after a reseed.
    fn is_replaced(&self, core: &Core) -> bool {
        let head = self.inner.lock().head;
        head.revision != Revision(0) && cursor::check_on_history(head, &core.handle.view().state().mesh).is_err()
    }

    /// Waits until the hub has dropped the revisions of a replaced history. The caller sets the deadline.
    pub(crate) async fn wait_until_current(&self, core: &Core) {
        while self.is_replaced(core) {
            self.feed_added.notify_one();
            tokio::time::sleep(WAKE_EVERY).await;
        }
    }

    fn has_feeds(&self) -> bool {
        !self.inner.lock().feeds.is_empty()
    }

    fn tick(&self, all: bool) {
        let now = Instant::now();
        let feeds = {
            let mut inner = self.inner.lock();
            inner.feeds.retain(|_, feed| feed.strong_count() > 0);
            inner.feeds.values().filter_map(Weak::upgrade).collect::<Vec<_>>()
        };
        let lag = feeds.iter().filter_map(|feed| feed.tick(now, all)).max();
        self.lag.set(i64::try_from(lag.unwrap_or(0)).unwrap_or(i64::MAX));
    }

    /// Processes a revision and those already queued behind it. Returns false if there is a gap.
    fn process_batch(
        &self,
        core: &Core,
        first: Arc<RecordedUnit>,
        units: &mut broadcast::Receiver<Arc<RecordedUnit>>,
    ) -> bool {
        let mut is_contiguous = self.process_revision(core, first);
        for _ in 1..BURST_MAX {
            if !is_contiguous {
                break;
            }
            is_contiguous = match units.try_recv() {
                Ok(recorded) => self.process_revision(core, recorded),
                Err(TryRecvError::Lagged(_)) => false,
                // The main loop's next receive notices a closed channel.
                Err(TryRecvError::Empty | TryRecvError::Closed) => break,
            };
        }
        is_contiguous
    }

    /// Wakes the watchers of all feeds that have new messages.
    fn wake(&self) {
        let feeds: Vec<_> = self.inner.lock().feeds.values().filter_map(Weak::upgrade).collect();
        feeds.iter().for_each(|feed| feed.wake());
    }

    /// Processes one revision. Returns false if it does not follow the head.
    fn process_revision(&self, core: &Core, recorded: Arc<RecordedUnit>) -> bool {
        let (feeds, previous) = {
            let mut inner = self.inner.lock();
            if recorded.unit.parent != inner.head {
                // A revision that was already read from history may also arrive by broadcast.
                let known = recorded.unit.position.revision <= inner.head.revision;
                return known && recorded.unit.position.timeline == inner.head.timeline;
            }
            let previous = std::mem::replace(&mut inner.chain, recorded.chain);
            inner.head = recorded.unit.position;
            inner.cache_recent(Arc::clone(&recorded), previous, self.recent_bytes_max);
            let feeds: Vec<_> = inner.feeds.values().filter_map(Weak::upgrade).collect();
            (feeds, previous)
        };
        // A view is published before its units are, so this one includes the revision.
        let view = core.handle.view();
        for feed in feeds {
            feed.push(&recorded, previous, &view.state().mesh);
        }
        let mut changes = recorded.unit.changes().iter();
        if changes.any(|change| matches!(change.after, Some(Record::Revocation(_)))) {
            // Idle watches check their credentials when they are woken.
            self.tick(true);
        }
        true
    }

    /// If the hub missed revisions, reads them from history, up to this node's applied position. Returns false if the
    /// read fails.
    async fn catch_up(&self, core: &Arc<Core>) -> bool {
        loop {
            let (view, head) = (core.handle.view(), self.inner.lock().head);
            if view.position() == head {
                return true;
            }
            if cursor::check_on_history(head, &view.state().mesh).is_err() && head.revision != Revision(0) {
                tracing::warn!(from = %head.revision, to = %view.position().revision, "this node's history was replaced");
                self.reset_to(&view);
                return true;
            }
            let from = view.clone();
            let read = move |_: &_| replay::read(&from, head.revision);
            match core.history.read("watch-hub", Instant::now() + READ_WITHIN, read).await {
                Ok(units) if units.is_empty() => return false,
                Ok(units) => {
                    let is_contiguous = units
                        .into_iter()
                        .all(|(recorded, _)| self.process_revision(core, recorded));
                    self.wake();
                    if !is_contiguous {
                        return false;
                    }
                }
                Err(error) if error.code() == Code::Compacted => self.reset_to(&view),
                Err(error) => {
                    tracing::warn!(%error, "watch hub stalled: cannot read history");
                    return false;
                }
            }
            if core.stop.is_cancelled() {
                return true;
            }
        }
    }

    /// Resets the hub to a view and skips earlier revisions. Each watch then checks its own position against history.
    fn reset_to(&self, view: &View) {
        let feeds: Vec<_> = {
            let mut inner = self.inner.lock();
            inner.head = view.position();
            inner.chain = view.state().mesh.chain();
            inner.recent.clear();
            inner.recent_bytes = 0;
            inner.feeds.values().filter_map(Weak::upgrade).collect()
        };
        for feed in feeds {
            feed.reset_to(view.position());
        }
    }
}

impl Inner {
    fn cache_recent(&mut self, recorded: Arc<RecordedUnit>, previous: Hash, bytes_max: usize) {
        self.recent_bytes += cost(&recorded);
        self.recent.push_back((recorded, previous));
        while self.recent.len() > RECENT_MAX || self.recent_bytes > bytes_max {
            let Some((first, _)) = self.recent.pop_front() else {
                return;
            };
            self.recent_bytes -= cost(&first);
        }
    }
}

/// Estimates a revision's memory use: its encoded bytes and its decoded records.
fn cost(recorded: &RecordedUnit) -> usize {
    4 * recorded.bytes.len() + 512
}
