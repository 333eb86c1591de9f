//! The feeds of a node, indexed by topic. A revision visits only the feeds that it names, and the others read
//! [`Feeds::delivered`]. So the cost of a commit does not depend on the number of watches.

use std::{
    collections::{BTreeMap, btree_map::Entry},
    sync::Arc,
    task::Context,
};

use parking_lot::{Mutex, RwLock};
use prometheus_client::metrics::counter::Counter;
use statemachine::{Change, Hash, MeshId, MeshState, Position, RecordedUnit, Revision};

use super::{
    confinement::Confinement,
    feed::{Budget, Feed, FeedPoll},
    filter::WatchFilter,
    topic::{self, Journal, Topic},
};

/// Feeds by their numbers, each with the changes of one revision that name it.
type Visits<'a> = BTreeMap<u64, (Arc<Feed>, Vec<&'a Change>)>;

/// All feeds of a node. Only the hub's task calls `push`, `trim` and `reset_to`.
pub(super) struct Feeds {
    inner: Mutex<Inner>,
    /// Every feed has its messages up to this position. It trails the head while a revision is being encoded.
    delivered: RwLock<Position>,
    budget: Arc<Budget>,
}

struct Inner {
    /// The last position that was looked up in the index. A new feed starts after it.
    head: Position,
    journal: Journal,
    /// The number of feeds created so far, which numbers them.
    created: u64,
    by_key: BTreeMap<Arc<str>, Arc<Feed>>,
    /// The feeds of each topic by their numbers, each with the number of its watchers that need the entry.
    by_topic: BTreeMap<(Topic, u64), (Arc<Feed>, usize)>,
    /// The feeds that got a message since the last wake-up.
    with_news: Vec<Arc<Feed>>,
    /// The feeds that may hold messages, or have watchers that read history.
    backlogged: BTreeMap<u64, Arc<Feed>>,
}

/// A watcher's place in a feed. Dropping the last one removes the feed.
pub(super) struct Subscription {
    feeds: Arc<Feeds>,
    pub(super) feed: Arc<Feed>,
    slot: usize,
    /// The number of feed resets that the watcher has seen.
    resets: u64,
    topics: Vec<Topic>,
}

impl Feeds {
    pub(super) fn new(head: Position, backlog_bytes_max: usize, journal_entries_max: usize) -> Arc<Self> {
        Arc::new(Self {
            inner: Mutex::new(Inner {
                head,
                journal: Journal::new(head.revision, journal_entries_max),
                created: 0,
                by_key: BTreeMap::new(),
                by_topic: BTreeMap::new(),
                with_news: Vec::new(),
                backlogged: BTreeMap::new(),
            }),
            delivered: RwLock::new(head),
            budget: Budget::new(backlog_bytes_max),
        })
    }

    /// Returns the position up to which every feed has its messages.
    pub(super) fn delivered(&self) -> Position {
        *self.delivered.read()
    }

    /// Returns true if there is no feed, and nothing to trim.
    pub(super) fn is_empty(&self) -> bool {
        let inner = self.inner.lock();
        inner.by_key.is_empty() && inner.backlogged.is_empty()
    }

    /// Adds a watcher at revision `at` to the feed of its filter. A revocation of one of `subjects` wakes it.
    pub(super) fn subscribe(
        self: &Arc<Self>,
        filter: WatchFilter,
        mesh: &MeshId,
        sent: Counter,
        at: Revision,
        subjects: &[&str],
    ) -> Subscription {
        let mut topics = filter.topics();
        topics.extend(filter.confinement.as_ref().and_then(Confinement::ended_by));
        topics.extend(
            filter
                .fixed_namespace()
                .map(|id| Topic::Lifetime(topic::hash(id.as_str()))),
        );
        topics.extend(subjects.iter().map(|subject| Topic::Revocation(topic::hash(subject))));
        let inner = &mut *self.inner.lock();
        let feed = inner.by_key.entry(Arc::clone(&filter.key)).or_insert_with(|| {
            inner.created += 1;
            let budget = Arc::clone(&self.budget);
            Arc::new(Feed::new(inner.created, filter, mesh.clone(), inner.head, sent, budget))
        });
        let feed = Arc::clone(feed);
        for topic in &topics {
            let entry = inner.by_topic.entry((*topic, feed.number));
            entry.or_insert_with(|| (Arc::clone(&feed), 0)).1 += 1;
        }
        if at < inner.head.revision {
            inner.backlogged.insert(feed.number, Arc::clone(&feed));
        }
        let (slot, resets) = feed.register(at);
        Subscription {
            feeds: Arc::clone(self),
            feed,
            slot,
            resets,
            topics,
        }
    }

    /// Passes the next revision to the feeds that it names, without waking their watchers. Returns how many it visited.
    pub(super) fn push(&self, recorded: &RecordedUnit, previous: Hash, current: &MeshState) -> usize {
        let visits = self.inner.lock().advance(recorded);
        let visited = visits.len();
        for (number, (feed, changes)) in visits {
            let event = feed.filter.event_of(recorded, &changes, previous, &feed.mesh, current);
            if event.is_some_and(|event| feed.push(event)) {
                let mut inner = self.inner.lock();
                inner.with_news.push(Arc::clone(&feed));
                inner.backlogged.insert(number, feed);
            }
        }
        *self.delivered.write() = recorded.unit.position;
        // Idle watches check their credentials and their confinement when they are woken.
        for topic in recorded.unit.changes().iter().flat_map(Topic::ended_by) {
            let feeds: Vec<_> = self.inner.lock().feeds_of(topic).cloned().collect();
            feeds.iter().for_each(|feed| feed.wake());
        }
        visited
    }

    /// Returns true if a feed got a message since the last wake-up.
    pub(super) fn has_news(&self) -> bool {
        !self.inner.lock().with_news.is_empty()
    }

    /// Wakes the watchers of the feeds that have new messages.
    pub(super) fn wake_news(&self) {
        let feeds = std::mem::take(&mut self.inner.lock().with_news);
        feeds.iter().for_each(|feed| feed.wake());
    }

    /// Wakes all watchers, so that they notice that they must end.
    pub(super) fn wake_all(&self) {
        let feeds: Vec<_> = self.inner.lock().by_key.values().cloned().collect();
        feeds.iter().for_each(|feed| feed.wake());
    }

    /// Drops the messages that all their watchers have received. Returns the slowest watcher's lag in revisions.
    pub(super) fn trim(&self) -> u64 {
        let mut feeds = std::mem::take(&mut self.inner.lock().backlogged);
        let head = self.delivered().revision;
        let mut slowest = head;
        feeds.retain(|_, feed| {
            let at = feed.trim();
            slowest = slowest.min(at.unwrap_or(head));
            at.is_some() || feed.has_news()
        });
        self.inner.lock().backlogged.append(&mut feeds);
        head.0 - slowest.0
    }

    /// Continues at a position after a gap or on another history. Each watcher then checks its own against history.
    pub(super) fn reset_to(&self, head: Position) {
        // Held throughout, so that no watcher pairs a position of one history with a feed of the other.
        let mut delivered = self.delivered.write();
        *delivered = head;
        let inner = &mut *self.inner.lock();
        inner.head = head;
        inner.journal.reset_to(head.revision);
        for feed in inner.by_key.values() {
            feed.reset_to(head);
            inner.backlogged.insert(feed.number, Arc::clone(feed));
        }
    }

    /// Returns the first `limit` revisions after `after` that a filter may select, and the head up to which it looked.
    /// Returns `None` if only a scan of history can find them.
    pub(super) fn named_after(
        &self,
        filter: &WatchFilter,
        after: Revision,
        limit: usize,
    ) -> Option<(Vec<Revision>, Position)> {
        let topics = filter.topics();
        let inner = self.inner.lock();
        let revisions = inner.journal.revisions(&topics, after, limit)?;
        (after <= inner.head.revision).then_some((revisions, inner.head))
    }

    /// Returns the revision up to which nothing after `after` names a topic, if that is known for the history of `upto`.
    pub(super) fn unchanged_until(&self, topic: Topic, after: Revision, upto: Position) -> Option<Revision> {
        let inner = self.inner.lock();
        let named = inner.journal.revisions(&[topic], after, 1)?;
        let until = named.first().map_or(inner.head.revision, |first| Revision(first.0 - 1));
        let is_known = inner.head.timeline == upto.timeline && after <= until.min(upto.revision);
        is_known.then(|| until.min(upto.revision))
    }
}

impl Inner {
    fn feeds_of(&self, topic: Topic) -> impl Iterator<Item = &Arc<Feed>> {
        let entries = self.by_topic.range((topic, 0)..=(topic, u64::MAX));
        entries.map(|(_, (feed, _))| feed)
    }

    /// Makes a revision the head, and returns the feeds that it names.
    fn advance<'a>(&mut self, recorded: &'a RecordedUnit) -> Visits<'a> {
        self.head = recorded.unit.position;
        let visit = |feed: &Arc<Feed>| (Arc::clone(feed), Vec::new());
        let trails = self.feeds_of(Topic::Trail);
        let mut visits: Visits<'a> = trails.map(|feed| (feed.number, visit(feed))).collect();
        let mut topics = Vec::new();
        for change in recorded.unit.changes() {
            Topic::collect(change, &mut topics);
            for topic in &topics {
                self.journal.record(*topic, self.head.revision);
                for feed in self.feeds_of(*topic) {
                    let (_, changes) = visits.entry(feed.number).or_insert_with(|| visit(feed));
                    if !changes.last().is_some_and(|last| std::ptr::eq(*last, change)) {
                        changes.push(change);
                    }
                }
            }
        }
        visits
    }
}

impl Subscription {
    /// Returns the message after `at`. If there is none, the watcher is woken when one arrives.
    pub(super) fn next(&self, at: Position, cx: &Context<'_>) -> FeedPoll {
        // Read first: a message that arrives in between is then either returned, or later than this position.
        let delivered = self.feeds.delivered();
        self.feed.next(self.slot, self.resets, at.revision, delivered, cx)
    }

    /// Lets the feed wake a watcher that is waiting for something else.
    pub(super) fn park(&self, cx: &Context<'_>) {
        self.feed.park(self.slot, cx);
    }

    /// Accepts the feed's resets so far. The watcher must then check its position against history.
    pub(super) fn accept_resets(&mut self) {
        self.resets = self.feed.resets();
    }

    /// Returns the number of revisions between `at` and the head.
    pub(super) fn lag(&self, at: Revision) -> u64 {
        self.feeds.delivered().revision.0.saturating_sub(at.0)
    }
}

impl Drop for Subscription {
    fn drop(&mut self) {
        let mut inner = self.feeds.inner.lock();
        for topic in &self.topics {
            if let Entry::Occupied(mut entry) = inner.by_topic.entry((*topic, self.feed.number)) {
                entry.get_mut().1 -= 1;
                if entry.get().1 == 0 {
                    entry.remove();
                }
            }
        }
        if self.feed.unregister(self.slot) {
            inner.by_key.remove(&self.feed.filter.key);
        }
    }
}
