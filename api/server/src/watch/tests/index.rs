//! The index of feeds, compared with offering every revision to every filter.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    task::{Context, Wake, Waker},
};

use bytes::Bytes;
use chaos_fuzz::Rng;
use prometheus_client::metrics::counter::Counter;
use proto::v1;
use statemachine::{
    Epoch, Hash, MeshState, Record, RecordedUnit, Revision,
    record::{HandOff, HashRange, Meta, Move, MoveCause, MoveStep, Revocation, Shard, ShardStatus},
};

use super::{applied, at, mesh, peer, subject};
use crate::watch::{
    feed::FeedPoll,
    feeds::{Feeds, Subscription},
    filter::WatchFilter,
    frames::{Event, Wire},
};

const PEERS: [&str; 5] = ["a", "b", "c", "d", "e"];
const NAMESPACES: [&str; 2] = ["orders", "carts"];

fn shard(namespace: &str, index: usize, owner: &str) -> Shard {
    Shard {
        id: format!("{namespace}/{index}").parse().unwrap(),
        owner: owner.parse().ok(),
        replicas: Vec::new(),
        status: ShardStatus::Active,
        epoch: 1,
        mesh_epoch: Epoch(1),
        moving: None,
        ticket: String::new(),
        meta: Meta::default(),
        balanced_ms: None,
        range: None,
        readers: Vec::new(),
    }
}

/// Returns a name, or in half of the calls an empty text.
fn maybe(rng: &mut Rng, names: &[&str]) -> String {
    let name = names.get(rng.below(names.len() * 2));
    name.copied().unwrap_or_default().to_owned()
}

fn random_shard(rng: &mut Rng, namespace: &str, index: usize) -> Record {
    let moving = maybe(rng, &PEERS).parse().ok().map(|to| Move {
        begun: Revision(1),
        to,
        step: MoveStep::Preparing,
        hand_off: HandOff::Exclusive,
        cause: MoveCause::Asked,
        operation: None,
        deadline_ms: 0,
        actor: String::new(),
    });
    Record::Shard(Arc::new(Shard {
        replicas: maybe(rng, &PEERS).parse().into_iter().collect(),
        readers: maybe(rng, &PEERS).parse().into_iter().collect(),
        range: (rng.below(3) == 0).then_some(HashRange::ALL),
        status: *rng.pick(&ShardStatus::ALL),
        moving,
        ..shard(namespace, index, &maybe(rng, &PEERS))
    }))
}

fn random_peer(rng: &mut Rng, id: &str) -> Record {
    let mut record = peer(id, ["a", "b"][rng.below(2)], 1);
    if let Record::Peer(peer) = &mut record {
        Arc::make_mut(peer).spec.endpoints = vec![format!("h:{}", rng.below(2))];
    }
    record
}

fn random_revision(rng: &mut Rng, revision: u64) -> RecordedUnit {
    let change = |_| {
        let (id, namespace, index) = (*rng.pick(&PEERS), *rng.pick(&NAMESPACES), rng.below(3));
        let [before, after] = match rng.below(3) {
            0 => [(); 2].map(|()| random_peer(rng, id)),
            _ => [(); 2].map(|()| random_shard(rng, namespace, index)),
        };
        match rng.below(5) {
            0 => (None, Some(after)),
            1 => (Some(before), None),
            _ => (Some(before), Some(after)),
        }
    };
    applied(revision, (0..revision % 4).map(change).collect())
}

fn random_filter(rng: &mut Rng) -> WatchFilter {
    match rng.below(8) {
        0 => subject("audit.watch", &v1::WatchAuditRequest::default()),
        1 => {
            let id = maybe(rng, &["a", "orders/1"]);
            subject(
                "mesh.watch",
                &v1::WatchRequest {
                    id,
                    ..Default::default()
                },
            )
        }
        2 => {
            let request = v1::WatchPeersRequest {
                id: maybe(rng, &["a", " B "]),
                selector: maybe(rng, &["zone=b"]),
                ..Default::default()
            };
            subject("peers.watch", &request)
        }
        _ => {
            let request = v1::WatchShardsRequest {
                namespace: maybe(rng, &["orders", " Carts", "no id!"]),
                peer: maybe(rng, &PEERS),
                owner: maybe(rng, &["", "", " A", "b"]),
                follow_endpoints: rng.below(2) == 0,
                accepts_ranges: rng.below(2) == 0,
                ..Default::default()
            };
            subject("shards.watch", &request)
        }
    }
}

#[derive(Default)]
struct WakeFlag(AtomicBool);

impl Wake for WakeFlag {
    fn wake(self: Arc<Self>) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// A watcher that keeps its messages.
struct Follower {
    subscription: Subscription,
    from: u64,
    at: u64,
    received: Vec<Bytes>,
    flag: Arc<WakeFlag>,
    is_waiting: bool,
}

/// Feeds, with all revisions so far. Revision 1 is the first in `history`.
struct Model {
    feeds: Arc<Feeds>,
    history: Vec<RecordedUnit>,
    state: MeshState,
}

impl Model {
    fn new(backlog_bytes_max: usize, journal_entries_max: usize) -> Self {
        // Endpoint changes are sent only for peers that own a shard.
        let mut state = MeshState::default();
        let owned = Record::Shard(shard("orders", 0, "a").into());
        state.revert(&applied(1, vec![(Some(owned), None)]).unit);
        Self {
            feeds: Feeds::new(at(0), backlog_bytes_max, journal_entries_max),
            history: Vec::new(),
            state,
        }
    }

    fn head(&self) -> u64 {
        self.history.len() as u64
    }

    /// Returns the number of feeds that the revision visited.
    fn commit(&mut self, recorded: RecordedUnit) -> usize {
        let visited = self.feeds.push(&recorded, Hash::default(), &self.state);
        self.history.push(recorded);
        visited
    }

    fn follow(&self, filter: WatchFilter, from: u64, principal: &str) -> Follower {
        let sent = Counter::default();
        Follower {
            subscription: self
                .feeds
                .subscribe(filter, &mesh(), sent, Revision(from), &[principal]),
            from,
            at: from,
            received: Vec::new(),
            flag: Arc::default(),
            is_waiting: false,
        }
    }

    /// Returns a filter's messages for some revisions, without any index.
    fn messages(&self, filter: &WatchFilter, revisions: impl Iterator<Item = u64>) -> Vec<Bytes> {
        let units = revisions.map(|revision| &self.history[revision as usize - 1]);
        let events = units.filter_map(|recorded| filter.event(recorded, Hash::default(), &mesh(), &self.state));
        events.map(|event| bytes(&event, filter)).collect()
    }

    /// Takes one step of a watcher. Its messages must then be exactly those up to its position.
    fn poll(&self, follower: &mut Follower) {
        let feed = Arc::clone(&follower.subscription.feed);
        let waker = Waker::from(Arc::clone(&follower.flag));
        follower.flag.0.store(false, Ordering::Relaxed);
        let polled = follower
            .subscription
            .next(at(follower.at), &Context::from_waker(&waker));
        follower.is_waiting = matches!(polled, FeedPoll::Idle(_));
        match polled {
            FeedPoll::Event(event, _) => {
                follower.received.push(bytes(&event, &feed.filter));
                follower.at = event.position.revision.0;
            }
            FeedPoll::Idle(head) => follower.at = head.revision.0,
            FeedPoll::Behind => {
                follower.subscription.accept_resets();
                let revisions: Vec<_> = match self.feeds.named_after(&feed.filter, Revision(follower.at), usize::MAX) {
                    Some((named, _)) => named.iter().map(|revision| revision.0).collect(),
                    None => (follower.at + 1..=self.head()).collect(),
                };
                follower
                    .received
                    .extend(self.messages(&feed.filter, revisions.into_iter()));
                follower.at = self.head();
            }
        }
        let expected = self.messages(&feed.filter, follower.from + 1..=follower.at);
        assert!(follower.received == expected, "{} at {}", feed.filter.key, follower.at);
    }
}

fn bytes(event: &Event, filter: &WatchFilter) -> Bytes {
    event.encoded_for(Wire::Grpc, &filter.method.output)
}

#[test]
fn indexed_feeds_deliver_what_a_scan_of_all_revisions_selects() {
    for seed in 0..60 {
        let rng = &mut Rng::new(seed);
        let mut model = Model::new(*rng.pick(&[1, 20_000, 1 << 24]), *rng.pick(&[10, 1_000]));
        let mut followers: Vec<Follower> = Vec::new();
        for _ in 0..400 {
            let chosen = rng.below(followers.len());
            match rng.below(40) {
                0..=5 => drop(model.commit(random_revision(rng, model.head() + 1))),
                6..=8 => {
                    let from = model.head().saturating_sub(rng.below(6) as u64);
                    followers.push(model.follow(random_filter(rng), from, "alice"));
                }
                9 if !followers.is_empty() => drop(followers.swap_remove(chosen)),
                10..=12 => drop(model.feeds.trim()),
                13 if seed % 4 == 0 => model.feeds.reset_to(at(model.head())),
                14..=16 => {
                    model.feeds.wake_news();
                    let is_asleep = |one: &&Follower| one.is_waiting && !one.flag.0.load(Ordering::Relaxed);
                    for follower in followers.iter().filter(is_asleep) {
                        let missed = model.messages(&follower.subscription.feed.filter, follower.at + 1..=model.head());
                        assert!(missed.is_empty(), "seed {seed}: a watcher with news was not woken");
                    }
                }
                _ => followers.get_mut(chosen).into_iter().for_each(|one| model.poll(one)),
            }
        }
        for follower in &mut followers {
            (0..=model.head() + 1).for_each(|_| model.poll(follower));
            assert_eq!((follower.at, follower.is_waiting), (model.head(), true), "seed {seed}");
        }
        assert_eq!(model.feeds.trim(), 0, "seed {seed}");
        followers.clear();
        model.feeds.wake_news();
        model.feeds.trim();
        assert!(model.feeds.is_empty(), "seed {seed}");
    }
}

/// Starts the watches of 1,000 peers, which all wait for their first message.
fn idle_peers(model: &Model) -> Vec<Follower> {
    let follow = |number| {
        let request = v1::WatchShardsRequest {
            peer: format!("p{number}"),
            ..Default::default()
        };
        let mut follower = model.follow(subject("shards.watch", &request), 0, &request.peer);
        model.poll(&mut follower);
        follower
    };
    (0..1_000).map(follow).collect()
}

fn woken(followers: &[Follower]) -> Vec<usize> {
    let is_woken = |number: &usize| followers[*number].flag.0.load(Ordering::Relaxed);
    (0..followers.len()).filter(is_woken).collect()
}

#[test]
fn moved_shard_visits_wakes_and_replays_only_for_its_two_owners() {
    let mut model = Model::new(1 << 20, 100);
    let followers = idle_peers(&model);
    assert_eq!(model.commit(applied(1, vec![(None, Some(peer("p1", "a", 1)))])), 0);
    assert!(!model.feeds.has_news());
    let [before, after] = ["p3", "p7"].map(|owner| Some(Record::Shard(shard("orders", 0, owner).into())));
    assert_eq!(model.commit(applied(2, vec![(before, after)])), 2);
    model.feeds.wake_news();
    assert_eq!(woken(&followers), [3, 7]);
    for (number, revisions) in [(1, vec![]), (3, vec![Revision(2)])] {
        let filter = &followers[number].subscription.feed.filter;
        assert_eq!(
            model.feeds.named_after(filter, Revision(0), 9),
            Some((revisions, at(2)))
        );
    }
}

#[test]
fn revocation_wakes_only_the_watches_of_its_subject() {
    let mut model = Model::new(1 << 20, 100);
    let followers = idle_peers(&model);
    let revocation = Revocation {
        subject: "p5".to_owned(),
        not_before_s: 1,
        actor: String::new(),
        reason: String::new(),
        meta: Meta::default(),
    };
    model.commit(applied(1, vec![(None, Some(Record::Revocation(revocation.into())))]));
    assert_eq!(woken(&followers), [5]);
}
