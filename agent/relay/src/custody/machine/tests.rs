//! Plays events in any order, beside a model of the service's real work.

mod examples;

use proptest::{collection::vec, prelude::*, sample::select};

use super::*;

const DRAIN: Duration = Duration::from_secs(10);
const STOP_TIMEOUT: Duration = Duration::from_secs(25);
const KINDS: [WorkKind; 4] = [
    WorkKind::NamedStream,
    WorkKind::Request,
    WorkKind::PossibleStream,
    WorkKind::Stream,
];
/// The shard that moves. Key 2 belongs to another.
const SHARD: KeyRange = Some(0)..=Some(1);

/// A number picks one of the open pieces of work, or a key.
#[derive(Debug, Clone, Copy)]
enum Event {
    Request(u64),
    Nested(u64),
    Message(usize),
    Transfer(usize),
    Classify(usize, WorkKind),
    Respond(usize),
    Cancel(usize),
    Split,
    Move,
    Restart,
    RemoveGate,
    /// The shard stops, and returns after another owner.
    Lose {
        with_lease: bool,
    },
    HandOver,
    Exit,
    Wait(u64),
}

/// A lie to the machine, which the model must notice.
#[derive(Debug, Clone, Copy, PartialEq)]
enum Plant {
    CancellationIsEnd,
    RequestIsStream,
    NoSettle,
    LossIsSplit,
    NewestToken,
}

struct Job {
    id: WorkId,
    token: u64,
    began: Duration,
    kind: WorkKind,
    is_cut: bool,
    /// The last moment at which the service may use the key; `None` while the job is open.
    ends: Option<Duration>,
}

struct World {
    machine: Machine<usize>,
    plant: Option<Plant>,
    settle: Duration,
    now: Duration,
    token: u64,
    /// The lowest token that each key may still get.
    floors: [u64; 3],
    jobs: Vec<Job>,
    gates: Vec<(GateId, KeyRange, Purpose, Duration)>,
}

type Checked = Result<(), &'static str>;

fn ensure(holds: bool, otherwise: &'static str) -> Checked {
    holds.then_some(()).ok_or(otherwise)
}

impl World {
    fn new(settle_s: u64, plant: Option<Plant>) -> Self {
        let settle = Duration::from_secs(settle_s);
        let limits = Limits {
            drain: DRAIN,
            settle: if plant == Some(Plant::NoSettle) {
                Duration::ZERO
            } else {
                settle
            },
            exits_first: false,
        };
        Self {
            machine: Machine::new(limits),
            plant,
            settle,
            now: Duration::ZERO,
            token: 1,
            floors: [1; 3],
            jobs: Vec::new(),
            gates: Vec::new(),
        }
    }

    fn busy(&self, keys: KeyRange) -> impl Iterator<Item = &Job> {
        let jobs = self.jobs.iter().filter(move |job| keys.contains(&job.id.0));
        jobs.filter(|job| job.ends.is_none_or(|ends| self.now < ends))
    }

    fn pick(&self, number: usize) -> Option<usize> {
        (0..self.jobs.len())
            .filter(|job| self.jobs[*job].ends.is_none())
            .cycle()
            .nth(number)
    }

    fn request(&mut self, key: u64, is_nested: bool) -> Checked {
        let token = Token {
            mesh_epoch: 1,
            shard_epoch: self.token,
        };
        let (hash, claim) = (
            Some(key),
            ShownClaim {
                token,
                shard: 0,
                range: None,
            },
        );
        let (id, token) = match self
            .machine
            .admit(self.now, hash, Some(claim), is_nested, self.jobs.len())
        {
            Ok((id, _)) if self.plant == Some(Plant::NewestToken) => (id, self.token),
            Ok((id, claim)) => (id, claim.unwrap().token.shard_epoch),
            Err(WaitReason::Token) => {
                return ensure(
                    self.busy(hash..=hash).any(|job| job.token != self.token),
                    "needless wait",
                );
            }
            Err(WaitReason::Gate) => {
                return ensure(self.gates.iter().any(|gate| gate.1.contains(&hash)), "needless wait");
            }
        };
        ensure(self.busy(hash..=hash).all(|job| job.token == token), "two tokens")?;
        ensure(
            token >= std::mem::replace(&mut self.floors[key as usize], token),
            "token fell",
        )?;
        if self.plant == Some(Plant::RequestIsStream) {
            self.machine.classify(id, WorkKind::Stream);
        }
        self.jobs.push(Job {
            id,
            token,
            began: self.now,
            kind: WorkKind::Request,
            is_cut: false,
            ends: None,
        });
        Ok(())
    }

    fn end(&mut self, job: Option<usize>, is_seen: bool) {
        let Some(job) = job.map(|job| &mut self.jobs[job]) else {
            return;
        };
        let works_until = match job.kind {
            _ if is_seen => self.now,
            WorkKind::Request => self.now + DRAIN,
            WorkKind::PossibleStream => job.began + DRAIN,
            WorkKind::Stream | WorkKind::NamedStream => job.began + SLOW,
        };
        job.ends = Some(works_until.max(self.now) + self.settle);
        self.machine.finish(
            self.now,
            job.id,
            is_seen || self.plant == Some(Plant::CancellationIsEnd),
        );
    }

    fn add_gate(&mut self, keys: KeyRange, purpose: Purpose) {
        let id = self.machine.add_gate(self.now, keys.clone(), purpose);
        self.gates.push((id, keys, purpose, self.now));
    }

    fn apply(&mut self, event: Event) -> Checked {
        match event {
            Event::Request(key) => self.request(key, false)?,
            Event::Nested(key) => self.request(key, true)?,
            Event::Message(number) => {
                if let Some(job) = self.pick(number) {
                    self.machine.on_message(self.now, self.jobs[job].id);
                }
            }
            Event::Transfer(number) => {
                if let Some(job) = self.pick(number) {
                    self.machine.mark_transfer(self.jobs[job].id);
                }
            }
            Event::Classify(number, kind) => {
                if let Some(job) = self.pick(number).map(|job| &mut self.jobs[job]) {
                    job.kind = if job.is_cut { job.kind } else { kind };
                    self.machine.classify(job.id, kind);
                }
            }
            Event::Respond(number) => self.end(self.pick(number), true),
            Event::Cancel(number) => self.end(self.pick(number), false),
            Event::Split => self.token += 1,
            Event::Move => self.add_gate(SHARD, Purpose::Move),
            Event::Restart => self.add_gate(ALL, Purpose::Move),
            Event::RemoveGate => self
                .gates
                .pop()
                .into_iter()
                .for_each(|gate| self.machine.remove_gate(gate.0)),
            Event::Lose { with_lease } => {
                self.token += 2;
                self.floors[..2].fill(self.token);
                if self.plant != Some(Plant::LossIsSplit) {
                    self.add_gate(SHARD, Purpose::Stop);
                }
                if with_lease {
                    self.machine.cut_all(&SHARD);
                    self.machine.cuts.drain(..).for_each(|job| self.jobs[job].is_cut = true);
                    ensure(
                        self.busy(SHARD).all(|job| job.is_cut || job.ends.is_some()),
                        "work outlives the lease",
                    )?;
                }
            }
            Event::HandOver => _ = self.machine.hand_over.get_or_insert(self.now..self.now + STOP_TIMEOUT),
            Event::Exit => {
                self.machine.on_exit(&ALL);
                self.jobs.clear();
            }
            Event::Wait(ms) => self.now += Duration::from_millis(ms),
        }
        self.check()
    }

    fn check(&mut self) -> Checked {
        for (id, keys, purpose, since) in self.gates.clone() {
            let is_past_deadline = self.machine.hand_over.as_ref().is_some_and(|time| self.now >= time.end);
            match self.machine.advance(self.now, id) {
                Some(DrainResult::Finished) => ensure(self.busy(keys).count() == 0, "busy key left")?,
                Some(DrainResult::Cancelled) => ensure(
                    purpose == Purpose::Move && self.now >= since + DRAIN,
                    "early cancellation",
                )?,
                Some(DrainResult::Overdue) => ensure(purpose == Purpose::Stop || is_past_deadline, "early end")?,
                None => {}
            }
        }
        for job in self.machine.cuts.drain(..) {
            let job = &mut self.jobs[job];
            let age_min = if job.kind == WorkKind::PossibleStream {
                DRAIN
            } else {
                SLOW
            };
            ensure(
                job.kind != WorkKind::Request && self.now >= job.began + age_min,
                "call was cut",
            )?;
            job.is_cut = true;
        }
        Ok(())
    }

    fn play(&mut self, events: &[Event]) -> Checked {
        events.iter().try_for_each(|event| self.apply(*event))
    }

    /// Lets time pass while only cut work ends. Each gate must reach its result.
    fn run_out(&mut self) -> Checked {
        for _ in 0..14 {
            while let Some(job) = self.jobs.iter().position(|job| job.is_cut && job.ends.is_none()) {
                self.end(Some(job), false);
            }
            self.apply(Event::Wait(5_000))?;
        }
        ensure(
            self.gates
                .iter()
                .all(|gate| self.machine.advance(self.now, gate.0).is_some()),
            "endless gate",
        )
    }

    fn result(&mut self) -> Option<DrainResult> {
        self.machine.advance(self.now, self.gates[0].0)
    }
}

/// Plays every sequence of five events after one request.
fn play_all_orders(plant: Option<Plant>) -> Result<(), (&'static str, Vec<Event>)> {
    let alphabet = [
        Event::Request(0),
        Event::Classify(0, WorkKind::PossibleStream),
        Event::Respond(0),
        Event::Cancel(0),
        Event::Split,
        Event::Move,
        Event::RemoveGate,
        Event::Lose { with_lease: true },
        Event::HandOver,
        Event::Exit,
        Event::Wait(6_000),
    ];
    (0..alphabet.len().pow(5)).try_for_each(|number| {
        let events = Vec::from_iter(
            (0..6)
                .rev()
                .map(|digit| alphabet[number / alphabet.len().pow(digit) % alphabet.len()]),
        );
        let mut world = World::new(3, plant);
        world
            .play(&events)
            .and_then(|()| world.run_out())
            .map_err(|why| (why, events))
    })
}

fn any_event() -> impl Strategy<Value = Event> {
    prop_oneof![
        8 => (0..3u64).prop_map(Event::Request),
        3 => (0..4usize, select(&KINDS[..])).prop_map(|(job, kind)| Event::Classify(job, kind)),
        2 => (0..3u64).prop_map(Event::Nested),
        2 => (0..4usize).prop_map(Event::Message),
        2 => (0..4usize).prop_map(Event::Transfer),
        4 => (0..4usize).prop_map(Event::Respond),
        2 => (0..4usize).prop_map(Event::Cancel),
        6 => select(vec![10, 500, 1_000, 3_000, 9_000]).prop_map(Event::Wait),
        7 => select(vec![Event::Split, Event::Move, Event::RemoveGate]),
        1 => any::<bool>().prop_map(|with_lease| Event::Lose { with_lease }),
        1 => select(vec![Event::Restart, Event::HandOver, Event::Exit]),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(2_000))]
    #[test]
    fn no_long_history_releases_a_busy_key_or_overlaps_tokens(events in vec(any_event(), 0..80), settle_s in 0..3u64) {
        let mut world = World::new(settle_s, None);
        prop_assert_eq!(world.play(&events).and_then(|()| world.run_out()), Ok(()));
    }
}

#[test]
fn no_order_of_five_events_releases_a_busy_key_or_overlaps_tokens() {
    play_all_orders(None).unwrap();
}

#[test]
fn model_catches_each_planted_bug() {
    for plant in [
        Plant::CancellationIsEnd,
        Plant::RequestIsStream,
        Plant::NoSettle,
        Plant::LossIsSplit,
        Plant::NewestToken,
    ] {
        assert!(play_all_orders(Some(plant)).is_err(), "{plant:?}");
    }
}
