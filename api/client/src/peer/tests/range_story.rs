//! Tests two cores against a model mesh that splits, merges and moves ranges, with late views, skipped revisions and slow stops.

use std::collections::{BTreeMap, VecDeque};

use proptest::prelude::*;

use super::{
    ranges::{ranged, unit},
    *,
};
use crate::{peer::Shard, shards::HashRange};

/// The model cuts the hashes into this many buckets.
const BUCKETS: u64 = 4;
const NAMES: [&str; 2] = ["a", "b"];

fn bucket(number: u64) -> HashRange {
    HashRange::bucket_of(number << 62, 2)
}

fn buckets_of(range: HashRange) -> impl Iterator<Item = usize> {
    (range.first >> 62) as usize..=(range.last >> 62) as usize
}

#[derive(Debug, Clone, PartialEq)]
struct Record {
    range: HashRange,
    owner: usize,
    epoch: u64,
    /// The step and the beginning of a move to the other peer.
    moving: Option<(Step, u64)>,
    /// True if the other peer is a reader.
    has_reader: bool,
}

impl Record {
    fn involves(&self, peer: usize) -> bool {
        self.owner == peer || self.moving.is_some() || self.has_reader
    }

    fn message(&self, number: u32) -> v1::Shard {
        let (owner, other) = (NAMES[self.owner], NAMES[1 - self.owner]);
        let mut message = match self.moving {
            Some((step, begun)) => moving(owner, self.epoch, other, step, begun),
            None => shard(owner, self.epoch),
        };
        message.readers.extend(self.has_reader.then(|| other.to_owned()));
        ranged(number, self.range, message)
    }
}

/// A peer, and the work of its program.
struct Node {
    core: Core,
    /// A reference core that evaluates every shard at every event.
    thorough: Core,
    coming: VecDeque<Event>,
    /// The stops and preparations that have not ended.
    calls: VecDeque<Event>,
    acks: VecDeque<Acknowledgement>,
    /// The shards that were started and have not finished their stop.
    working: BTreeMap<u32, (HashRange, Token)>,
    /// The buckets on which a failed stop has left work running.
    leaked: [bool; BUCKETS as usize],
    following: BTreeMap<u32, HashRange>,
}

impl Node {
    fn new(name: &str, resizes: bool) -> Self {
        Self {
            core: Core::new(name).resizing(resizes),
            thorough: Core::new(name).resizing(resizes),
            coming: VecDeque::new(),
            calls: VecDeque::new(),
            acks: VecDeque::new(),
            working: BTreeMap::new(),
            leaked: [false; BUCKETS as usize],
            following: BTreeMap::new(),
        }
    }

    fn begin_work(&mut self, shard: &Shard, token: Token) {
        let overlaps = self.working.values().any(|(range, _)| range.overlaps(shard.range));
        assert!(!overlaps, "{shard} starts during other work on its keys");
        assert!(self.working.insert(shard.key.shard, (shard.range, token)).is_none());
        assert!(
            self.following
                .remove(&shard.key.shard)
                .is_none_or(|range| range == shard.range)
        );
        assert!(!self.following.values().any(|range| range.overlaps(shard.range)));
        buckets_of(shard.range).for_each(|bucket| self.leaked[bucket] = false);
    }

    fn tell(&mut self, event: Event) {
        self.thorough.mark_all_dirty();
        let actions = self.core.on(s(0), event.clone());
        assert_eq!(actions, self.thorough.on(s(0), event), "a shard was not woken");
        for action in actions {
            match action {
                Action::Start { shard, token } => self.begin_work(&self.core.shard(&shard).unwrap().clone(), token),
                Action::Resize { old, new } => {
                    for (shard, token) in &old {
                        assert_eq!(self.working.remove(&shard.key.shard), Some((shard.range, *token)));
                    }
                    let buckets = |shards: &[(Shard, Token)]| {
                        Vec::from_iter(shards.iter().flat_map(|(shard, _)| buckets_of(shard.range)))
                    };
                    assert_eq!(buckets(&old), buckets(&new));
                    new.iter().for_each(|(shard, token)| self.begin_work(shard, *token));
                }
                Action::Stop { shard, .. } => self.calls.push_back(Event::Stopped { shard }),
                Action::Prepare { shard, begun } => self.calls.push_back(Event::Prepared {
                    shard,
                    begun,
                    ready: true,
                }),
                Action::Standby { shard, owner: None, .. } => {
                    assert_eq!(self.following.remove(&shard.key.shard), Some(shard.range));
                }
                Action::Standby { shard, .. } => {
                    let previous = self.following.insert(shard.key.shard, shard.range);
                    assert!(previous.is_none_or(|range| range == shard.range));
                    assert!(!self.working.values().any(|(range, _)| range.overlaps(shard.range)));
                }
                Action::Acknowledge(ack) => self.acks.push_back(ack),
                Action::Beat { .. } | Action::Follow(_) | Action::Abandon { .. } => {}
            }
        }
    }

    fn end_call(&mut self, choice: usize, fails: bool) {
        let Some(mut event) = self.calls.remove(choice % self.calls.len().max(1)) else {
            return;
        };
        if let Event::Stopped { shard } = event.clone() {
            let (range, _) = self.working.remove(&shard.shard).unwrap();
            if fails {
                buckets_of(range).for_each(|bucket| self.leaked[bucket] = true);
                event = Event::StopFailed { shard };
            }
        }
        self.tell(event);
    }
}

/// The numbers name a bucket, or a peer and one of its calls.
#[derive(Debug, Clone)]
enum ModelStep {
    Split(u64),
    Merge(u64),
    Move(u64),
    Cancel(u64),
    ToggleReader(u64),
    See(usize),
    Snapshot(usize),
    EndCall(usize, usize),
    FailCall(usize, usize),
    Ack(usize),
}

struct World {
    revision: u64,
    shards: BTreeMap<u32, Record>,
    nodes: [Node; 2],
    /// The highest token under which each bucket was served.
    tokens: [Token; BUCKETS as usize],
}

impl World {
    fn new(resizes: [bool; 2]) -> Self {
        let first = Record {
            range: HashRange::ALL,
            owner: 0,
            epoch: 1,
            moving: None,
            has_reader: false,
        };
        let mut world = Self {
            revision: 1,
            shards: [(0, first)].into(),
            nodes: [0, 1].map(|at| Node::new(NAMES[at], resizes[at])),
            tokens: Default::default(),
        };
        for at in 0..2 {
            for event in [Event::Tick, begun(1), answered(s(0), LEASE, 1)] {
                world.nodes[at].tell(event);
            }
            world.step(ModelStep::Snapshot(at));
        }
        world
    }

    fn at(&self, number: u64) -> (u32, Record) {
        let mut shards = self.shards.clone().into_iter();
        shards
            .find(|(_, record)| record.range.overlaps(bucket(number)))
            .unwrap()
    }

    /// Commits a change, and sends each peer the part that involves it.
    fn commit(&mut self, change: impl FnOnce(&mut BTreeMap<u32, Record>)) {
        let before = self.shards.clone();
        change(&mut self.shards);
        self.revision += 1;
        for (at, node) in self.nodes.iter_mut().enumerate() {
            let shown = |number: &u32| self.shards.get(number).is_some_and(|record| record.involves(at));
            let changed = self
                .shards
                .iter()
                .filter(|(n, record)| shown(n) && before.get(n) != Some(record));
            let removed = before.iter().filter(|(n, record)| record.involves(at) && !shown(n));
            let removed: Vec<u32> = removed.map(|(number, _)| *number).collect();
            let changed = changed.map(|(number, record)| record.message(*number));
            node.coming.push_back(unit(self.revision, changed, &removed));
        }
    }

    fn put(&mut self, number: u32, record: Record) {
        self.commit(|shards| shards.extend([(number, record)]));
    }

    fn replace(&mut self, old: &[u32], parent: &Record, ranges: &[(u64, u64)]) {
        let epoch = self.revision + 1;
        self.commit(|shards| {
            for &(first, last) in ranges {
                let (number, range) = (
                    (0..).find(|n| !shards.contains_key(n)).unwrap(),
                    HashRange { first, last },
                );
                shards.insert(
                    number,
                    Record {
                        range,
                        epoch,
                        ..*parent
                    },
                );
            }
            shards.retain(|number, _| !old.contains(number));
        });
    }

    fn acknowledge(&mut self, at: usize) {
        let Some(ack) = self.nodes[at].acks.pop_front() else {
            return;
        };
        let Some(mut record) = self.shards.get(&ack.shard.shard).cloned() else {
            return;
        };
        if (record.moving, token(record.epoch)) != (Some((ack.step, ack.begun)), ack.token) {
            return;
        }
        record.moving = (ack.step == Step::Preparing).then_some((Step::Stopping, ack.begun));
        if ack.step == Step::Stopping {
            (record.owner, record.epoch, record.has_reader) = (1 - record.owner, record.epoch + 1, false);
        }
        self.put(ack.shard.shard, record);
    }

    fn step(&mut self, step: ModelStep) {
        match step {
            ModelStep::Split(at) => {
                let ((number, parent), cut) = (self.at(at), bucket(at).first);
                if parent.moving.is_none() && parent.range.first < cut {
                    self.replace(
                        &[number],
                        &parent,
                        &[(parent.range.first, cut - 1), (cut, parent.range.last)],
                    );
                }
            }
            ModelStep::Merge(at) => {
                let ((one, left), (other, right)) = (self.at(at.saturating_sub(1)), self.at(at));
                let is_ready = |record: &Record| record.moving.is_none() && !record.has_reader;
                if one != other && left.owner == right.owner && is_ready(&left) && is_ready(&right) {
                    self.replace(&[one, other], &left, &[(left.range.first, right.range.last)]);
                }
            }
            ModelStep::Move(at) => {
                let (number, record) = self.at(at);
                let moving = record.moving.or(Some((Step::Preparing, self.revision + 1)));
                self.put(number, Record { moving, ..record });
            }
            ModelStep::Cancel(at) => {
                let (number, record) = self.at(at);
                self.put(number, Record { moving: None, ..record });
            }
            ModelStep::ToggleReader(at) => {
                let (number, record) = self.at(at);
                let has_reader = !record.has_reader;
                self.put(number, Record { has_reader, ..record });
            }
            ModelStep::See(at) => {
                if let Some(event) = self.nodes[at].coming.pop_front() {
                    self.nodes[at].tell(event);
                }
            }
            ModelStep::Snapshot(at) => {
                let shown = self.shards.iter().filter(|(_, record)| record.involves(at));
                let shards = shown.map(|(number, record)| record.message(*number)).collect();
                self.nodes[at].coming.clear();
                self.nodes[at].tell(whole(self.revision, shards));
            }
            ModelStep::EndCall(at, choice) => self.nodes[at].end_call(choice, false),
            ModelStep::FailCall(at, choice) => self.nodes[at].end_call(choice, true),
            ModelStep::Ack(at) => self.acknowledge(at),
        }
        self.check();
    }

    fn check(&mut self) {
        let mut workers = [const { Vec::new() }; BUCKETS as usize];
        for (at, node) in self.nodes.iter().enumerate() {
            for (range, token) in node.working.values() {
                for bucket in buckets_of(*range) {
                    workers[bucket].push(at);
                    assert!(*token >= self.tokens[bucket], "the token of bucket {bucket} fell");
                    self.tokens[bucket] = *token;
                }
            }
            let leaked = node.leaked.iter().zip(&mut workers).filter(|(leaked, _)| **leaked);
            leaked.for_each(|(_, workers)| workers.push(at));
        }
        assert!(workers.iter().all(|peers| peers.len() < 2), "two owners: {workers:?}");
    }

    /// Delivers every message and ends every call.
    fn settle(&mut self) {
        let is_busy = |node: &Node| !(node.coming.is_empty() && node.calls.is_empty() && node.acks.is_empty());
        while let Some(at) = self.nodes.iter().position(is_busy) {
            for step in [ModelStep::See(at), ModelStep::EndCall(at, 0), ModelStep::Ack(at)] {
                self.step(step);
            }
        }
    }
}

fn steps() -> impl Strategy<Value = ModelStep> {
    let (bucket, peer, call) = (|| 0..BUCKETS, || 0..2_usize, || 0..4_usize);
    prop_oneof![
        4 => bucket().prop_map(ModelStep::Split),
        4 => bucket().prop_map(ModelStep::Merge),
        2 => bucket().prop_map(ModelStep::Move),
        1 => bucket().prop_map(ModelStep::Cancel),
        1 => bucket().prop_map(ModelStep::ToggleReader),
        12 => peer().prop_map(ModelStep::See),
        3 => peer().prop_map(ModelStep::Snapshot),
        6 => (peer(), call()).prop_map(|(at, call)| ModelStep::EndCall(at, call)),
        1 => (peer(), call()).prop_map(|(at, call)| ModelStep::FailCall(at, call)),
        8 => peer().prop_map(ModelStep::Ack),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(1_000))]

    /// No key ever has two owners or a falling token. Once all is delivered, each peer serves and reads exactly its shards.
    #[test]
    fn splits_and_merges_keep_one_owner_per_key(resizes: [bool; 2], story in prop::collection::vec(steps(), 1..200)) {
        let mut world = World::new(resizes);
        story.into_iter().for_each(|next| world.step(next));
        // A move whose stop has failed ends only by its cancellation.
        (0..BUCKETS).for_each(|bucket| world.step(ModelStep::Cancel(bucket)));
        world.settle();
        for (at, node) in world.nodes.iter().enumerate() {
            let owned = world.shards.iter().filter(|(_, record)| record.owner == at);
            let owned = owned.map(|(number, record)| (*number, (record.range, token(record.epoch))));
            prop_assert_eq!(&node.working, &owned.collect());
            let read = world.shards.iter().filter(|(_, record)| record.owner != at && record.has_reader);
            prop_assert_eq!(&node.following, &read.map(|(number, record)| (*number, record.range)).collect());
        }
    }
}
