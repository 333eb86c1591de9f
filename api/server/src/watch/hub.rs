//! Distributes the mesh's revisions to all watches of a node. One task processes every revision once, in order.

use std::{
    collections::VecDeque,
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering},
    },
    time::Duration,
};

use parking_lot::Mutex;
use prometheus_client::metrics::{counter::Counter, gauge::Gauge};
use raft::View;
use statemachine::{Hash, MeshId, PeerId, Position, RecordedUnit, Revision};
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
    feeds::{Feeds, Subscription},
    filter::WatchFilter,
    pacer::Pacer,
    replay,
    topic::{self, Topic},
};
use crate::{
    core::Core,
    read::{cursor, history::ChainedUnits},
};
use proto::codes::Code;

/// Interval between trims of the feeds. Watchers' timers are rounded to it too, so that they fire together.
const TICK: Duration = Duration::from_millis(50);
/// Maximum number of recent revisions cached for watches that are slightly behind or start from a recent token. Feeds
/// keep their own messages, and older revisions come from history. Each takes a few kilobytes, even if there are no
/// watches.
const RECENT_MAX: usize = 512;
/// The cache of recent revisions may use the backlog budget divided by this.
const RECENT_SHARE: usize = 32;
/// Maximum number of entries in the journal of topics, of about 70 bytes each. A change of a shard makes three or four.
const JOURNAL_ENTRIES_MAX: usize = 65_536;
/// Maximum number of revisions processed in one batch.
const BURST_MAX: usize = 64;
/// Minimum interval between wake-ups. The first revision after a pause is sent immediately. In a burst, each watcher
/// sends an interval's messages together, which saves a poll, a TLS record and a system call per message.
const WAKE_EVERY: Duration = Duration::from_millis(5);
/// Timeout for a history read.
const READ_WITHIN: Duration = Duration::from_secs(30);

/// The source of revisions for all watches of a node.
pub(crate) struct Hub {
    pub(super) feeds: Arc<Feeds>,
    recent: Mutex<Recent>,
    recent_bytes_max: usize,
    /// The number of watches opened so far.
    count: AtomicU32,
    /// Notified when a feed is added, because the hub does not tick while it has no feeds.
    feed_added: Notify,
    lag: Gauge,
    /// The origin of the ticks that watchers' timers are rounded to.
    started: Instant,
    pub(super) mesh_contact: Arc<ContactMonitor>,
    pub(super) pacer: Arc<Pacer>,
}

struct Recent {
    /// The audit chain's hash at the last position that was passed to the feeds.
    chain: Hash,
    /// The most recent consecutive revisions, each with the chain's hash before it.
    units: VecDeque<(Arc<RecordedUnit>, Hash)>,
    bytes: usize,
}

impl Hub {
    pub(crate) fn new(view: &View, backlog_bytes_max: usize, lag: Gauge) -> Self {
        let mesh = &view.state().mesh;
        Self {
            feeds: Feeds::new(mesh.position(), backlog_bytes_max, JOURNAL_ENTRIES_MAX),
            recent: Mutex::new(Recent::new(mesh.chain())),
            recent_bytes_max: backlog_bytes_max / RECENT_SHARE,
            count: AtomicU32::new(0),
            feed_added: Notify::new(),
            lag,
            started: Instant::now(),
            mesh_contact: Arc::default(),
            pacer: Arc::default(),
        }
    }

    /// Counts a new watch, and returns its sequence number.
    pub(crate) fn next_watch_number(&self) -> u32 {
        self.count.fetch_add(1, Ordering::Relaxed)
    }

    /// Adds a watcher to the feed of its filter, as [`Feeds::subscribe`] does.
    pub(super) fn subscribe(
        &self,
        filter: WatchFilter,
        mesh: &MeshId,
        sent: Counter,
        at: Revision,
        subjects: &[&str],
    ) -> Subscription {
        let subscription = self.feeds.subscribe(filter, mesh, sent, at, subjects);
        self.feed_added.notify_one();
        subscription
    }

    /// Returns the revision up to which a peer's view at `seen` is complete, if that is known. It is at most `upto`.
    pub(crate) fn unchanged_until(&self, peer: &PeerId, seen: Revision, upto: Position) -> Option<Revision> {
        let topic = Topic::PeerShards(topic::hash(peer.as_str()));
        self.feeds
            .unchanged_until(topic, seen, upto)
            .filter(|_| seen > Revision(0))
    }

    /// Returns the first tick after a time.
    pub(super) fn tick_after(&self, time: Instant) -> Instant {
        let into_tick = time.saturating_duration_since(self.started).as_nanos() % TICK.as_nanos();
        time + TICK - Duration::from_nanos(u64::try_from(into_tick).unwrap_or_default())
    }

    /// Returns at most `limit` cached revisions after a position, or `None` if the next one is not cached.
    pub(crate) fn recent(&self, after: Position, limit: usize) -> Option<ChainedUnits> {
        let recent = self.recent.lock();
        let at = recent.index_of(after.revision.next())?;
        (recent.units.get(at)?.0.unit.parent == after).then(|| recent.units.range(at..).take(limit).cloned().collect())
    }

    /// Returns a revision if it is cached.
    pub(super) fn recent_unit(&self, revision: Revision) -> Option<Arc<RecordedUnit>> {
        let recent = self.recent.lock();
        Some(Arc::clone(&recent.units.get(recent.index_of(revision)?)?.0))
    }

    /// Runs until the server stops.
    pub(crate) async fn run(self: Arc<Self>, core: Arc<Core>, mut units: broadcast::Receiver<Arc<RecordedUnit>>) {
        tokio::spawn(Arc::clone(&self.pacer).run(core.stop.clone()));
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
                    self.feeds.wake_news();
                    (woken, wake_due) = (Some(Instant::now()), None);
                }
                received = units.recv() => match received {
                    Ok(recorded) => {
                        missed |= !self.process_batch(&core, recorded, &mut units);
                        if wake_due.is_none() && self.feeds.has_news() {
                            wake_due = Some(woken.map_or(due, |woken| woken + WAKE_EVERY));
                        }
                    }
                    Err(RecvError::Lagged(_)) => missed = true,
                    Err(RecvError::Closed) => break,
                },
                // Installing a snapshot broadcasts no units, so the tick detects it.
                _ = tick.tick(), if missed || !self.feeds.is_empty() => {
                    missed |= units.is_empty() && core.handle.view().position() != self.feeds.delivered();
                    self.tick(&core);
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
        self.feeds.wake_all();
    }

    /// Returns true if the hub is at a position that this node's history no longer contains, as after a reseed.
    fn is_replaced(&self, core: &Core) -> bool {
        let head = self.feeds.delivered();
        head.revision != Revision(0) && cursor::check_on_history(head, &core.handle.view().state().mesh).is_err()
    }

    /// Waits until the hub has dropped the revisions of a replaced history. The caller sets the deadline.
    pub(crate) async fn wait_until_current(&self, core: &Core) {
        while self.is_replaced(core) {
            self.feed_added.notify_one();
            tokio::time::sleep(WAKE_EVERY).await;
        }
    }

    fn tick(&self, core: &Arc<Core>) {
        self.mesh_contact.tick(core, &self.feeds);
        if core.check_fit_to_serve().is_err() {
            self.feeds.wake_all();
        }
        self.lag.set(i64::try_from(self.feeds.trim()).unwrap_or(i64::MAX));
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

    /// Processes one revision. Returns false if it does not follow the head.
    fn process_revision(&self, core: &Core, recorded: Arc<RecordedUnit>) -> bool {
        let head = self.feeds.delivered();
        if recorded.unit.parent != head {
            // A revision that was already read from history may also arrive by broadcast.
            let known = recorded.unit.position.revision <= head.revision;
            return known && recorded.unit.position.timeline == head.timeline;
        }
        let previous = self.recent.lock().push(Arc::clone(&recorded), self.recent_bytes_max);
        // A view is published before its units are, so this one includes the revision.
        self.feeds.push(&recorded, previous, &core.handle.view().state().mesh);
        true
    }

    /// If the hub missed revisions, reads them from history, up to this node's applied position. Returns false if the
    /// read fails.
    async fn catch_up(&self, core: &Arc<Core>) -> bool {
        loop {
            let (view, head) = (core.handle.view(), self.feeds.delivered());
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
                    self.feeds.wake_news();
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
        *self.recent.lock() = Recent::new(view.state().mesh.chain());
        self.feeds.reset_to(view.position());
    }
}

impl Recent {
    fn new(chain: Hash) -> Self {
        Self {
            chain,
            units: VecDeque::new(),
            bytes: 0,
        }
    }

    /// Returns the index that a revision has in `units` if it is cached.
    fn index_of(&self, revision: Revision) -> Option<usize> {
        let first = self.units.front()?.0.unit.position.revision;
        usize::try_from(revision.0.checked_sub(first.0)?).ok()
    }

    /// Caches the next revision, and returns the chain's hash before it.
    fn push(&mut self, recorded: Arc<RecordedUnit>, bytes_max: usize) -> Hash {
        let previous = std::mem::replace(&mut self.chain, recorded.chain);
        self.bytes += cost(&recorded);
        self.units.push_back((recorded, previous));
        while (self.units.len() > RECENT_MAX || self.bytes > bytes_max)
            && let Some((first, _)) = self.units.pop_front()
        {
            self.bytes -= cost(&first);
        }
        previous
    }
}

/// Estimates a revision's memory use: its encoded bytes and its decoded records.
fn cost(recorded: &RecordedUnit) -> usize {
    4 * recorded.bytes.len() + 512
}
