//! Plays the driver, the clients and the processes, and checks the machine's rules by what they see.

mod examples;
mod world;

use proptest::{collection::vec, prelude::*};

use self::world::{Behaviour, Input, World};
use super::*;

const SUBJECTS: u8 = 8;

fn ms(count: u64) -> Duration {
    Duration::from_millis(count)
}

fn policies() -> impl Strategy<Value = Policy> {
    let limits = (
        1..4_usize,
        prop_oneof![Just(3_000), Just(3_600_000)],
        prop_oneof![Just(0), Just(700)],
    );
    let on_demand = limits.prop_map(|(places, idle, settle)| OnDemand {
        places,
        idle: ms(idle),
        settle: ms(settle),
    });
    (1..4_usize, prop::option::weighted(0.8, on_demand)).prop_map(|(turns, on_demand)| Policy {
        turns,
        save: ms(20_000),
        pace: ms(10_000),
        on_demand,
    })
}

fn behaviours() -> impl Strategy<Value = Behaviour> {
    let start = prop_oneof![4 => 0..400_u64, 1 => 0..9_000_u64];
    let save = prop_oneof![4 => 0..400_u64, 2 => 0..20_000_u64, 1 => Just(u64::from(u32::MAX))];
    let early_exit = prop_oneof![6 => Just(None), 2 => Just(Some(66)), 1 => Just(Some(3))];
    (start, save, early_exit).prop_map(|(start, save, early_exit)| Behaviour {
        start: ms(start),
        save: ms(save),
        early_exit,
    })
}

fn inputs() -> impl Strategy<Value = Input> {
    let subject = || 0..SUBJECTS;
    prop_oneof![
        12 => (subject(), 0..1_500_u64).prop_map(|(subject, time)| Input::Request(subject, ms(time))),
        8 => (0..3_000_u64).prop_map(|time| Input::Pass(ms(time))),
        1 => subject().prop_map(Input::Crash),
        1 => subject().prop_map(Input::Hang),
        1 => subject().prop_map(Input::Move),
        1 => subject().prop_map(Input::Lose),
        1 => subject().prop_map(Input::Errand),
        1 => (0..16_000_u64).prop_map(|time| Input::Outage(ms(time))),
    ]
}

proptest! {
    #[test]
    fn rules_hold_under_any_events(
        policy in policies(),
        behaviours in vec(behaviours(), usize::from(SUBJECTS)),
        inputs in vec(inputs(), 0..80),
    ) {
        let mut world = World::new(policy, behaviours);
        for input in inputs {
            world.take(input);
        }
        world.finish();
    }
}
