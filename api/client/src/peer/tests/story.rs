//! Tests the peer's rules against a model mesh with one exclusive shard and two peers. Any message may be late or lost.
//! Each peer also owns an affinity shard that never moves.

use std::collections::VecDeque;

use proptest::prelude::*;

use super::*;

const DRIFT: Duration = Duration::from_secs(1);
const SUSPECT: Duration = Duration::from_secs(5);

/// Returns a snapshot with the exclusive shard and both affinity shards.
fn snapshot(revision: u64, exclusive: v1::Shard) -> Event {
    let cache = |number, owner| v1::Shard {
        namespace: "cache".to_owned(),
        shard: number,
        ..with_affinity(shard(owner, 1))
    };
    whole(revision, vec![exclusive, cache(0, "a"), cache(1, "b")])
}

/// One of the two peers, and its messages in flight.
struct Node {
    core: Core,
    /// A reference core that evaluates every shard at every event.
    thorough: Core,
    name: &'static str,
    /// Watch events that the peer has not received yet.
    coming: VecDeque<Event>,
    /// True if the peer has requested a new watch.
    asks: bool,
    /// The send times of heartbeats in flight.
    beats: VecDeque<Duration>,
    /// Responses in flight.
    answers: VecDeque<Event>,
    acks: VecDeque<Acknowledgement>,
    stops: VecDeque<ShardKey>,
    preparations: VecDeque<u64>,
    // As the mesh sees it.
    heard: Duration,
    suspected: Option<Duration>,
    dead: bool,
}

impl Node {
    fn new(name: &'static str, shard: v1::Shard) -> Self {
        Self {
            core: Core::new(name),
            thorough: Core::new(name),
            name,
            coming: VecDeque::from([begun(1), snapshot(1, shard)]),
            asks: false,
            beats: VecDeque::new(),
            answers: VecDeque::new(),
            acks: VecDeque::new(),
            stops: VecDeque::new(),
            preparations: VecDeque::new(),
            heard: Duration::ZERO,
            suspected: None,
            dead: false,
        }
    }

    fn tell(&mut self, now: Duration, event: Event) {
        self.thorough.mark_all_dirty();
        let actions = self.core.on(now, event.clone());
        assert_eq!(
            actions,
            self.thorough.on(now, event),
            "{} overlooked something",
            self.name
        );
        let has_lease = self.core.lease_until().is_some_and(|until| now < until);
        assert!(has_lease || !self.core.is_confirmed());
        let serves_exclusive = self.core.serving().contains_key(&key());
        assert!(self.core.is_confirmed() || !serves_exclusive, "served on a belief");
        assert!(!self.core.has_affinity(&key()));
        assert!(self.core.wake().is_none_or(|at| now < at), "the task would spin");
        for action in actions {
            match action {
                Action::Beat { .. } => self.beats.push_back(now),
                Action::Stop { shard, why, .. } => {
                    assert!(
                        shard == key() || has_lease && why == Why::Token,
                        "affinity stopped: {why:?}"
                    );
                    self.stops.push_back(shard);
                }
                Action::Prepare { begun, .. } => self.preparations.push_back(begun),
                Action::Acknowledge(ack) => self.acks.push_back(ack),
                Action::Follow(_) => self.asks = true,
                Action::Start { shard, .. } => assert!(has_lease, "{shard} started without a lease"),
                Action::Abandon { .. } | Action::Resize { .. } | Action::Standby { .. } => {}
            }
        }
    }

    /// Returns the token under which the peer would serve a request now, by its own clock.
    fn serves(&self, now: Duration) -> Option<Token> {
        let held = self.core.serving().get(&key()).copied()?;
        self.core.lease_until().filter(|until| now < *until).map(|_| held)
    }
}

/// A model of the mesh's state machine and the leader's loops.
struct World {
    now: Duration,
    mesh_epoch: u64,
    revision: u64,
    shard: v1::Shard,
    /// The shard's state at each revision.
    history: Vec<v1::Shard>,
    nodes: [Node; 2],
    /// The last peer that served, and its token.
    last: Option<(&'static str, Token)>,
}

#[derive(Debug, Clone)]
enum ModelStep {
    Time(u64),
    See(usize),
    Beat(usize),
    LoseBeat(usize),
    Answer(usize),
    LoseAnswer(usize),
    Stopped(usize),
    Prepared(usize),
    Ack(usize),
    LoseAck(usize),
    Restart(usize),
    Move,
    GiveUp,
    Judge,
    /// Start a new epoch without notifying running watches.
    Promote,
    /// Restore the mesh to this many revisions earlier, in a new epoch, after all leases have expired.
    Restore(usize),
}

impl World {
    fn new() -> Self {
        let shard = shard("a", 1);
        Self {
            now: Duration::ZERO,
            mesh_epoch: 1,
            revision: 1,
            history: vec![shard.clone()],
            nodes: [Node::new("a", shard.clone()), Node::new("b", shard.clone())],
            shard,
            last: None,
        }
    }

    fn put(&mut self, shard: v1::Shard) {
        self.revision += 1;
        self.shard = self.of_now(shard);
        self.history.push(self.shard.clone());
        for node in &mut self.nodes {
            node.coming.push_back(is(self.revision, self.shard.clone()));
        }
    }

    /// Returns the shard with the current mesh epoch.
    fn of_now(&self, mut shard: v1::Shard) -> v1::Shard {
        if let Some(token) = &mut shard.token {
            token.mesh_epoch = self.mesh_epoch;
        }
        shard
    }

    /// Returns the first events of a new watch.
    fn watch(&self) -> [Event; 2] {
        let shard = self.of_now(self.shard.clone());
        [begun(self.mesh_epoch), snapshot(self.revision, shard)]
    }

    fn restore(&mut self, back: usize) {
        let until = self.now + LEASE + SUSPECT;
        while self.now < until {
            self.step(ModelStep::Time(500));
        }
        self.history.truncate(self.history.len().saturating_sub(back).max(1));
        self.shard = self.history.last().unwrap().clone();
        self.revision = u64::try_from(self.history.len()).unwrap();
        self.mesh_epoch += 1;
        let watch = self.watch();
        for node in &mut self.nodes {
            // Events of the previous watch may still arrive.
            node.coming.extend(watch.clone());
        }
    }

    fn epoch(&self) -> u64 {
        Token::from(self.shard.token).shard_epoch
    }

    fn at(&self, name: &str) -> usize {
        usize::from(name == self.nodes[1].name)
    }

    fn step(&mut self, happens: ModelStep) {
        let now = self.now;
        match happens {
            ModelStep::Time(ms) => self.now += Duration::from_millis(ms),
            ModelStep::See(at) => {
                if let Some(event) = self.nodes[at].coming.pop_front() {
                    self.nodes[at].tell(now, event);
                }
            }
            ModelStep::Beat(at) => self.beat(at),
            ModelStep::LoseBeat(at) => {
                if self.nodes[at].beats.pop_front().is_some() {
                    self.nodes[at].tell(now, Event::Unanswered);
                }
            }
            ModelStep::Answer(at) => {
                if let Some(event) = self.nodes[at].answers.pop_front() {
                    self.nodes[at].tell(now, event);
                }
            }
            ModelStep::LoseAnswer(at) => {
                if self.nodes[at].answers.pop_front().is_some() {
                    self.nodes[at].tell(now, Event::Unanswered);
                }
            }
            ModelStep::Stopped(at) => {
                if let Some(shard) = self.nodes[at].stops.pop_front() {
                    self.nodes[at].tell(now, Event::Stopped { shard });
                }
            }
            ModelStep::Prepared(at) => {
                if let Some(begun) = self.nodes[at].preparations.pop_front() {
                    self.nodes[at].tell(
                        now,
                        Event::Prepared {
                            shard: key(),
                            begun,
                            ready: true,
                        },
                    );
                }
            }
            ModelStep::Ack(at) => self.acknowledgement(at, true),
            ModelStep::LoseAck(at) => self.acknowledgement(at, false),
            ModelStep::Restart(at) => {
                let (shard, watch) = (self.shard.clone(), self.watch());
                let node = &mut self.nodes[at];
                let mut fresh = Node::new(node.name, shard);
                fresh.coming = watch.into();
                (fresh.heard, fresh.suspected, fresh.dead) = (node.heard, node.suspected, node.dead);
                // Messages from the old process still arrive, and its acknowledgements were true when sent.
                fresh.acks = std::mem::take(&mut node.acks);
                *node = fresh;
            }
            ModelStep::Move => self.begin(),
            ModelStep::GiveUp => {
                if self.shard.moving.is_some() {
                    self.put(shard(&self.shard.owner.clone(), self.epoch()));
                }
            }
            ModelStep::Judge => self.judge(),
            ModelStep::Promote => {
                self.mesh_epoch += 1;
                self.revision += 1;
                self.history.push(self.shard.clone());
            }
            ModelStep::Restore(back) => self.restore(back),
        }
        for at in 0..2 {
            self.nodes[at].tell(self.now, Event::Tick);
            if std::mem::take(&mut self.nodes[at].asks) {
                self.nodes[at].coming = self.watch().into();
            }
        }
        self.check();
    }

    fn beat(&mut self, at: usize) {
        let (now, revision, epoch) = (self.now, self.revision, self.mesh_epoch);
        let node = &mut self.nodes[at];
        let Some(sent) = node.beats.pop_front() else { return };
        node.heard = now;
        let alive = node.suspected.is_none() && !node.dead;
        let lease = if alive { LEASE } else { Duration::ZERO };
        // The real mesh needs two heartbeats to revive a peer. One is enough here, which is the harder case.
        (node.suspected, node.dead) = (None, false);
        node.answers.push_back(answered_at(epoch, sent, lease, revision));
    }

    fn begin(&mut self) {
        if self.shard.moving.is_none() {
            let to = if self.shard.owner == "a" { "b" } else { "a" };
            if self.nodes[self.at(to)].dead {
                return;
            }
            let begun = self.revision + 1;
            let owner = self.shard.owner.clone();
            self.put(moving(&owner, self.epoch(), to, Step::Preparing, begun));
        }
    }

    /// Delivers or loses a node's next acknowledgement.
    fn acknowledgement(&mut self, at: usize, arrives: bool) {
        let Some(ack) = self.nodes[at].acks.pop_front() else {
            return;
        };
        let (begun, step) = (ack.begun, ack.step);
        if arrives {
            self.acknowledged(at, &ack);
        }
        let told = Event::Told {
            shard: key(),
            begun,
            step,
            done: arrives,
        };
        self.nodes[at].tell(self.now, told);
    }

    fn acknowledged(&mut self, at: usize, ack: &Acknowledgement) {
        let Some(current) = &self.shard.moving else { return };
        if current.begun != ack.begun
            || current.step() != ack.step
            || Token::from(self.of_now(self.shard.clone()).token) != ack.token
        {
            return;
        }
        let (to, owner, begun) = (current.to.clone(), self.shard.owner.clone(), current.begun);
        match ack.step {
            Step::Preparing if self.at(&to) == at => {
                if self.nodes[self.at(&owner)].dead {
                    self.put(shard(&to, self.epoch() + 1));
                } else {
                    self.put(moving(&owner, self.epoch(), &to, Step::Stopping, begun));
                }
            }
            Step::Stopping if self.at(&owner) == at => self.put(shard(&to, self.epoch() + 1)),
            Step::Unspecified | Step::Preparing | Step::Stopping => {}
        }
    }

    fn judge(&mut self) {
        let now = self.now;
        for node in &mut self.nodes {
            match node.suspected {
                None if !node.dead && now - node.heard >= SUSPECT => node.suspected = Some(now),
                Some(since) if now - since >= LEASE + DRIFT => (node.suspected, node.dead) = (None, true),
                _ => {}
            }
        }
        let owner = self.shard.owner.clone();
        let (owner, other) = (self.at(&owner), 1 - self.at(&owner));
        if self.nodes[owner].dead && !self.nodes[other].dead {
            let to = self.nodes[other].name;
            self.put(shard(to, self.epoch() + 1));
        }
    }

    fn check(&mut self) {
        let serves = [0, 1].map(|at| self.nodes[at].serves(self.now));
        assert!(
            serves.iter().flatten().count() < 2,
            "both serve at {:?}: {serves:?}, the mesh has {:?}",
            self.now,
            self.shard
        );
        for (at, served) in serves.iter().enumerate() {
            let (Some(token), name) = (served, self.nodes[at].name) else {
                continue;
            };
            if let Some((last, before)) = self.last {
                assert!(
                    *token > before || (last == name && *token == before),
                    "{last} {before}, then {name} {token}"
                );
            }
            self.last = Some((name, *token));
        }
    }
}

fn happens() -> impl Strategy<Value = ModelStep> {
    let at = || 0..2_usize;
    prop_oneof![
        6 => (1_u64..3_000).prop_map(ModelStep::Time),
        1 => (3_000_u64..12_000).prop_map(ModelStep::Time),
        8 => at().prop_map(ModelStep::See),
        8 => at().prop_map(ModelStep::Beat),
        1 => at().prop_map(ModelStep::LoseBeat),
        8 => at().prop_map(ModelStep::Answer),
        1 => at().prop_map(ModelStep::LoseAnswer),
        5 => at().prop_map(ModelStep::Stopped),
        5 => at().prop_map(ModelStep::Prepared),
        5 => at().prop_map(ModelStep::Ack),
        1 => at().prop_map(ModelStep::LoseAck),
        1 => at().prop_map(ModelStep::Restart),
        3 => Just(ModelStep::Move),
        1 => Just(ModelStep::GiveUp),
        5 => Just(ModelStep::Judge),
        1 => Just(ModelStep::Promote),
        1 => (0..20_usize).prop_map(ModelStep::Restore),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(2_000))]

    /// Despite delays and losses, two peers never serve at once, and tokens increase from owner to owner.
    #[test]
    fn no_two_serve_one_shard(story in prop::collection::vec(happens(), 1..200)) {
        let mut world = World::new();
        story.into_iter().for_each(|next| world.step(next));
    }
}

proptest! {
    // Each case adds 2,800 steps to its story.
    #![proptest_config(ProptestConfig::with_cases(500))]

    /// Once all messages are delivered, the owner serves, regardless of earlier faults.
    #[test]
    fn owner_eventually_serves(story in prop::collection::vec(happens(), 1..100)) {
        let mut world = World::new();
        story.into_iter().for_each(|next| world.step(next));
        for _ in 0..200 {
            world.step(ModelStep::Time(250));
            for at in [0, 1] {
                for next in [ModelStep::See(at), ModelStep::Beat(at), ModelStep::Answer(at), ModelStep::Stopped(at), ModelStep::Prepared(at), ModelStep::Ack(at)] {
                    world.step(next);
                }
            }
            world.step(ModelStep::Judge);
        }
        prop_assert!(world.last.is_some());
        let serving: Vec<_> = world.nodes.iter().filter(|node| node.serves(world.now).is_some()).collect();
        prop_assert_eq!(serving.len(), 1);
        prop_assert_eq!(world.nodes.iter().map(|node| node.core.serving().len()).sum::<usize>(), 3);
        prop_assert_eq!(serving[0].name, world.shard.owner.as_str());
    }
}
