//! Random overlapping faults, judged by the contract in docs/internals/simulation.md.

#![allow(clippy::print_stdout, reason = "it lists the wrong reports that it tolerates")]

use std::{env, sync::LazyLock};

use proptest::prelude::*;
use serving::{Facts, Judge, State, Watch, observations_of_key};
use statemachine::record::{Ownership, Peer, Shard};

use crate::{
    PASS_MS,
    model::{Condition, LeaderFault, Model, PEERS},
    world::{World, orders},
};

const SHARDS: u32 = 3;
/// The mesh may be wrong about a key for less than this.
const TOLERANCE_MS: u64 = 15_000;
/// The time in which all peers serve again after any faults.
const RECOVERY_MS: u64 = 60_000;
/// The time after the recovery in which the leader has written all that it knows.
const SETTLING_MS: u64 = 20_000;

#[derive(Debug, Clone, Copy)]
enum Fault {
    Peer(u8, Condition),
    Leader(LeaderFault, u64),
}

fn fault() -> impl Strategy<Value = Fault> {
    use Condition::{Crashed, CutOff, Failing, Frozen, Healthy, Lost, Starting};
    use LeaderFault::{Election, LostWrites, Restart, Stall, Strain};

    let condition = prop::sample::select(vec![Healthy, Healthy, Failing, Starting, CutOff, Frozen, Crashed, Lost]);
    let absence = prop::sample::select(vec![Election, Election, Restart, Stall, Strain]);
    let passes = prop_oneof![1..8_u64, 1..60_u64];
    prop_oneof![
        6 => (0..PEERS, condition).prop_map(|(peer, condition)| Fault::Peer(peer, condition)),
        4 => (absence, passes).prop_map(|(fault, passes)| Fault::Leader(fault, passes * PASS_MS)),
        // A leader that cannot commit for longer loses its quorum.
        1 => (1..16_u64).prop_map(|passes| Fault::Leader(LostWrites, passes * PASS_MS)),
    ]
}

/// Returns faults, each with the number of passes until the next.
fn script() -> impl Strategy<Value = Vec<(Fault, u64)>> {
    prop::collection::vec((fault(), prop_oneof![0..10_u64, 0..50_u64]), 1..12)
}

/// A shard's records in one pass, and the truth about it.
struct Moment {
    at_ms: u64,
    shard: Shard,
    owner: Peer,
    is_served: bool,
}

struct Run {
    model: Model,
    /// The moments of each shard.
    history: Vec<Vec<Moment>>,
    /// The last time at which each shard was served.
    served_ms: Vec<u64>,
    /// The last time at which any shard was not served.
    failed_ms: u64,
    /// The first wrong status. The run goes on, so that it cannot hide a later panic.
    status: Result<(), TestCaseError>,
}

impl Run {
    fn new(world: World) -> Self {
        let mut model = Model::new(world);
        (0..20).for_each(|_| model.step());
        Self {
            history: (0..SHARDS).map(|_| Vec::new()).collect(),
            served_ms: vec![model.world.now_ms; SHARDS as usize],
            failed_ms: 0,
            status: Ok(()),
            model,
        }
    }

    fn advance(&mut self, passes: u64) {
        for _ in 0..passes {
            self.model.step();
            self.record();
            let status = self.check_status();
            if self.status.is_ok() {
                self.status = status;
            }
        }
    }

    fn record(&mut self) {
        let world = &self.model.world;
        for (index, moments) in (0..).zip(&mut self.history) {
            let shard = world.shard(index);
            let is_served = self.model.is_served(index);
            moments.push(Moment {
                at_ms: world.now_ms,
                shard: shard.clone(),
                owner: world.mesh().peer(shard.owner.as_ref().unwrap()).unwrap().clone(),
                is_served,
            });
            if is_served {
                self.served_ms[index as usize] = world.now_ms;
            } else {
                self.failed_ms = world.now_ms;
            }
        }
    }

    /// The status warns of each long outage, and is critical only after a real one.
    fn check_status(&self) -> Result<(), TestCaseError> {
        let Some(live) = &self.model.live else { return Ok(()) };
        let now_ms = self.model.world.now_ms;
        let survey = Judge::new(self.model.world.mesh(), Some(live), now_ms).survey();
        let groups = Vec::from_iter(survey.namespaces.values().flat_map(|one| &one.groups));

        let warns = live.watch != Watch::Complete || groups.iter().any(|group| group.notable > 0);
        let longest_ms = now_ms - self.served_ms.iter().min().unwrap();
        prop_assert!(
            warns || longest_ms <= TOLERANCE_MS,
            "healthy after {longest_ms} ms: {groups:?}"
        );

        let is_critical = live.watch != Watch::AwaitsOwners && groups.iter().any(|group| group.overdue > 0);
        prop_assert!(
            !is_critical || now_ms <= self.failed_ms + TOLERANCE_MS,
            "false alarm: {groups:?}"
        );
        Ok(())
    }

    /// The history shows each long outage or admits that it was unwatched, and it invents none.
    fn check_history(&self) -> Result<(), TestCaseError> {
        let Model {
            world,
            versions,
            periods,
            ..
        } = &self.model;
        let mesh = world.mesh();
        let namespace = mesh.namespace(&orders()).unwrap();
        let is_unwatched = |at_ms| {
            let mut closed = periods.iter().filter_map(|one| Some(one.since_ms..=one.until_ms?));
            closed.any(|period| period.contains(&at_ms))
        };

        for moments in &self.history {
            let hash = mesh.range_of(&moments[0].shard).unwrap().first;
            let observed = observations_of_key(&orders(), hash, versions.iter());
            let mut omitted_ms = 0;
            let mut invented_ms = 0;
            for Moment {
                at_ms,
                shard,
                owner,
                is_served,
            } in moments
            {
                let facts = Facts::new(shard, namespace, Some(owner), mesh.settings(), Some(&observed));
                let state = facts.outage(*at_ms).map(|outage| outage.state);
                let is_omitted = !is_served && state.is_none() && !is_unwatched(*at_ms);
                let is_invented = *is_served && state == Some(State::Unserved);

                omitted_ms = if is_omitted { omitted_ms + PASS_MS } else { 0 };
                invented_ms = if is_invented { invented_ms + PASS_MS } else { 0 };
                prop_assert!(
                    omitted_ms < TOLERANCE_MS,
                    "{} omitted until {at_ms}: {observed:?} {periods:?}",
                    shard.id
                );
                prop_assert!(
                    invented_ms < TOLERANCE_MS,
                    "{} invented until {at_ms}: {observed:?}",
                    shard.id
                );
            }
        }
        Ok(())
    }

    /// Once all is well again, no node is uncertain, and the leader writes nothing.
    fn check_calm(&mut self) -> Result<(), TestCaseError> {
        let Model { world, live, .. } = &self.model;
        prop_assert!(world.mesh().unwatched().unwrap().period.until_ms.is_some());
        for live in [live.as_ref(), None] {
            let survey = Judge::new(world.mesh(), live, world.now_ms).survey();
            prop_assert!(survey.namespaces.is_empty(), "{survey:?}");
        }

        let commits = self.model.commits;
        self.advance(10);
        prop_assert_eq!(self.model.commits, commits);
        Ok(())
    }
}

/// Returns the first wrong report. Panics if the mesh does not recover.
fn check(world: &World, script: &[(Fault, u64)]) -> Result<(), TestCaseError> {
    let mut run = Run::new(world.clone());
    let mut faults_end_ms = 0;
    for &(fault, passes) in script {
        match fault {
            Fault::Peer(peer, condition) => run.model.set_condition(peer, condition),
            Fault::Leader(fault, length_ms) => {
                run.model.disturb_leader(fault, length_ms);
                faults_end_ms = faults_end_ms.max(run.model.world.now_ms + length_ms);
            }
        }
        run.advance(passes);
    }
    run.advance(faults_end_ms.saturating_sub(run.model.world.now_ms) / PASS_MS);

    (0..PEERS).for_each(|peer| run.model.set_condition(peer, Condition::Healthy));
    let deadline_ms = run.model.world.now_ms + RECOVERY_MS;
    while !(run.model.have_all_joined() && (0..SHARDS).all(|index| run.model.is_served(index))) {
        assert!(run.model.world.now_ms < deadline_ms, "the mesh does not recover");
        run.advance(1);
    }
    run.advance(SETTLING_MS / PASS_MS);
    let (history, calm) = (run.check_history(), run.check_calm());
    run.status.and(history).and(calm)
}

/// Checks a generated case. With new seeds, `./check` sets the variable, and lists the printed lines in its summary.
fn check_generated(world: &World, script: &[(Fault, u64)]) -> Result<(), TestCaseError> {
    let is_tolerated = env::var_os("MESHKIT_TOLERATE_REPORTS").is_some_and(|value| !value.is_empty());
    match check(world, script) {
        Err(wrong) if is_tolerated => {
            println!("tolerated   {script:?}: {:.200}", wrong.to_string());
            Ok(())
        }
        result => result,
    }
}

fn world(ownership: Ownership) -> World {
    let mut world = World::with_service(PEERS, SHARDS, ownership);
    world.now_ms += 600_000;
    world
}

static EXCLUSIVE: LazyLock<World> = LazyLock::new(|| world(Ownership::Exclusive));
static AFFINITY: LazyLock<World> = LazyLock::new(|| world(Ownership::Affinity));

#[test]
fn end_that_a_leader_could_not_write_is_written_after_a_long_election() {
    let script = [
        (Fault::Peer(0, Condition::Healthy), 32),
        (Fault::Peer(1, Condition::Failing), 4),
        (Fault::Peer(1, Condition::Healthy), 2),
        (Fault::Leader(LeaderFault::LostWrites, 6_500), 12),
        (Fault::Leader(LeaderFault::Election, 22_500), 0),
    ];
    check(&AFFINITY, &script).unwrap();
}

#[test]
fn outage_whose_cause_changes_during_a_stall_keeps_its_clock() {
    let script = [
        (Fault::Peer(2, Condition::Starting), 20),
        (Fault::Leader(LeaderFault::Stall, 4_000), 6),
        (Fault::Peer(2, Condition::Failing), 5),
    ];
    check(&EXCLUSIVE, &script).unwrap();
}

#[test]
fn period_that_a_short_lived_leader_could_not_write_is_part_of_the_next() {
    let script = [
        (Fault::Peer(2, Condition::Frozen), 5),
        (Fault::Leader(LeaderFault::Election, 29_000), 57),
        (Fault::Leader(LeaderFault::LostWrites, 5_000), 9),
        (Fault::Leader(LeaderFault::Election, 500), 0),
        (Fault::Peer(2, Condition::Crashed), 0),
    ];
    check(&EXCLUSIVE, &script).unwrap();
}

#[test]
fn owner_that_wakes_from_a_freeze_into_other_trouble_is_never_healthy() {
    let script = [
        (Fault::Peer(1, Condition::Frozen), 9),
        (Fault::Leader(LeaderFault::Strain, 11_500), 14),
        (Fault::Peer(1, Condition::Starting), 3),
        (Fault::Peer(1, Condition::Failing), 0),
    ];
    check(&AFFINITY, &script).unwrap();
}

#[test]
fn unwatched_period_outlasts_a_trouble_that_has_just_ended() {
    let script = [
        (Fault::Peer(0, Condition::Frozen), 0),
        (Fault::Leader(LeaderFault::Stall, 9_500), 17),
        (Fault::Leader(LeaderFault::Strain, 1_500), 4),
        (Fault::Peer(0, Condition::Failing), 10),
    ];
    check(&AFFINITY, &script).unwrap();
}

#[test]
fn failure_that_ended_during_a_stall_raises_no_alarm_after_it() {
    let script = [
        (Fault::Peer(1, Condition::Crashed), 1),
        (Fault::Peer(1, Condition::Failing), 3),
        (Fault::Leader(LeaderFault::Stall, 18_000), 10),
        (Fault::Peer(1, Condition::Healthy), 0),
    ];
    check(&AFFINITY, &script).unwrap();
}

proptest! {
    #[test]
    fn exclusive_shards_meet_the_contract(script in script()) {
        check_generated(&EXCLUSIVE, &script)?;
    }

    #[test]
    fn affinity_shards_meet_the_contract(script in script()) {
        check_generated(&AFFINITY, &script)?;
    }
}
