//! The cases that an operator would ask about.

use std::time::Duration;

use super::{
    ms,
    world::{Behaviour, Input, World},
};
use crate::machine::{Failure, FailureKind, OnDemand, Policy, Refusal, Unsaved};

const QUICK: Behaviour = Behaviour {
    start: Duration::from_millis(100),
    save: Duration::from_millis(300),
    early_exit: None,
};

/// Returns a world in which the first subjects are awake and idle.
fn world(places: usize, awake: u8, behaviours: Vec<Behaviour>) -> World {
    let on_demand = OnDemand {
        places,
        idle: ms(300_000),
        settle: ms(0),
    };
    let policy = Policy {
        turns: 2,
        save: ms(20_000),
        pace: ms(10_000),
        on_demand: Some(on_demand),
    };

    let mut world = World::new(policy, behaviours);
    for subject in 0..awake {
        world.take(Input::Request(subject, ms(10)));
        world.take(Input::Pass(ms(500)));
    }
    world
}

fn unsaved(world: &World) -> Vec<Option<Unsaved>> {
    world.outcomes.iter().map(|outcome| outcome.unsaved.clone()).collect()
}

#[test]
fn election_stops_no_process_and_an_outage_stops_each_in_order() {
    let mut world = world(5, 2, vec![QUICK; 2]);
    world.take(Input::Outage(ms(6_000)));
    world.take(Input::Pass(ms(20_000)));
    assert_eq!(world.serving(), [0, 1]);

    world.take(Input::Outage(ms(14_000)));
    world.take(Input::Pass(ms(20_000)));
    assert_eq!(unsaved(&world), [None, None]);
}

#[test]
fn save_that_the_end_of_the_lease_cuts_is_reported_and_a_renewal_lets_it_finish() {
    for (outage, expected) in [(14_000, Some(Unsaved::Interrupted)), (8_000, None)] {
        let mut world = world(
            5,
            1,
            vec![Behaviour {
                save: ms(5_000),
                ..QUICK
            }],
        );
        world.take(Input::Outage(ms(outage)));
        world.take(Input::Pass(ms(20_000)));
        assert_eq!(unsaved(&world), [expected]);
    }
}

#[test]
fn idle_process_may_save_for_minutes_even_if_a_request_waits() {
    let mut world = world(
        5,
        1,
        vec![Behaviour {
            save: ms(290_000),
            ..QUICK
        }],
    );
    world.take(Input::Pass(ms(301_000)));
    world.take(Input::Request(0, ms(10)));
    world.take(Input::Pass(ms(295_000)));
    assert_eq!((unsaved(&world), world.served), (vec![None], 2));
}

#[test]
fn idle_process_that_never_exits_is_killed_and_reported() {
    let mut world = world(
        5,
        1,
        vec![Behaviour {
            save: ms(u32::MAX.into()),
            ..QUICK
        }],
    );
    world.take(Input::Pass(ms(601_000)));
    assert!(matches!(unsaved(&world)[..], [Some(Unsaved::Overdue(_, time))] if time == ms(300_000)));
}

#[test]
fn absent_keys_stop_no_idle_one_and_a_real_key_stops_the_longest_idle() {
    let absent = Behaviour {
        start: ms(2_000),
        early_exit: Some(66),
        ..QUICK
    };
    let mut world = world(28, 28, [vec![QUICK; 29], vec![absent; 90]].concat());
    for subject in 29..119 {
        world.take(Input::Request(subject, ms(10)));
    }
    world.take(Input::Pass(ms(100_000)));
    assert_eq!(world.serving(), Vec::from_iter(0..28));
    let is_absent =
        |refusal: &&Refusal| matches!(refusal, Refusal::Failed(failure) if failure.kind == FailureKind::Absent);
    assert_eq!(world.refusals.iter().filter(is_absent).count(), 90);

    world.take(Input::Request(28, ms(10)));
    world.take(Input::Pass(ms(1_000)));
    assert_eq!(world.serving(), Vec::from_iter(1..29));
}

#[test]
fn pause_doubles_with_each_failure_and_one_crash_of_a_key_causes_none() {
    let pauses = |is_kept| {
        [1, 2, 3, 4, 5, 6, 7].map(|series| {
            let failure = Failure {
                series,
                ..Failure::new(FailureKind::Other, "it exited")
            };
            failure.pause(is_kept).as_secs()
        })
    };
    assert_eq!(pauses(false), [0, 1, 2, 4, 8, 16, 16]);
    assert_eq!(pauses(true), [1, 2, 4, 8, 16, 16, 16]);
}

#[test]
fn series_of_failures_ends_with_a_run_of_15_seconds() {
    let mut world = world(5, 0, vec![QUICK]);
    for awake_ms in [500, 500, 16_000] {
        world.take(Input::Request(0, ms(10)));
        world.take(Input::Pass(ms(awake_ms)));
        world.take(Input::Crash(0));
        world.take(Input::Pass(ms(2_000)));
    }
    let series = world
        .outcomes
        .iter()
        .map(|outcome| outcome.failure.as_ref().unwrap().series);
    assert_eq!(Vec::from_iter(series), [1, 2, 1]);
}
