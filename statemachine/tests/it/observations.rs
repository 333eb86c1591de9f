//! The records in which a leader keeps what it has observed. The crate `serving` decides their contents.

use statemachine::{
    Command, DeleteNamespace, ObserveServing, RecordUnwatched, Revision, Unit,
    codec::{self, Format},
    record::{Cause, Observation, Observations, UnwatchedPeriod},
};

use crate::{
    joining::{refusal, run, shop},
    shards::{orders, shape, under_way},
    world::World,
};

fn observe(entries: usize, created: Revision) -> Command {
    let observed = Observations {
        entries: vec![Observation::new(Cause::Starting, 0); entries],
        ..Observations::new(orders())
    };
    ObserveServing {
        observed: observed.into(),
        created,
    }
    .into()
}

pub fn unwatched(until_ms: Option<u64>) -> RecordUnwatched {
    let period = UnwatchedPeriod {
        since_ms: 1_000,
        lost_ms: 21_000,
        until_ms,
    };
    RecordUnwatched { period }
}

fn unhex(text: &str) -> Vec<u8> {
    let digits = (0..text.len()).step_by(2).map(|index| &text[index..index + 2]);
    digits.map(|pair| u8::from_str_radix(pair, 16).unwrap()).collect()
}

#[test]
fn observations_of_level_5_keep_their_encoding() {
    let golden = include_str!("../golden/level-5-serving.txt");
    let (entry, unit) = golden.trim_end().split_once(' ').unwrap();

    let command: Command = codec::decode(Format::Entry, &unhex(entry)).unwrap();
    assert_eq!(codec::encode(Format::Entry, &command), unhex(entry));
    let Command::ObserveServing(ObserveServing { observed, .. }) = command else {
        panic!("{command:?}");
    };
    assert!(observed.entries.iter().all(|one| one.cause == Cause::RequestsFail));
    assert_eq!(observed.last_outage.map(|one| one.cause), Some(Cause::RequestsFail));

    let recorded = Unit::decode(&unhex(unit)).unwrap();
    let statemachine::Record::Observations(stored) = recorded.changes()[0].after.clone().unwrap() else {
        panic!("{recorded:?}");
    };
    assert_eq!((&stored.entries, &stored.starts), (&observed.entries, &observed.starts));
}

#[test]
fn observations_are_bounded_and_go_with_their_namespace() {
    let mut world = shop(2, 0);
    let created = world.state.mesh.namespace(&orders()).unwrap().meta.created.revision;
    assert_eq!(run(&mut world, observe(1, created)), 1);
    assert_eq!(run(&mut world, observe(2, Revision(1))), 0);
    assert_eq!(refusal(&mut world, observe(65, created)), "invalid_argument");
    assert_eq!(
        refusal(&mut World::at_level(4), observe(1, created)),
        "feature_level_too_low"
    );
    assert!(world.reload().mesh.observations(&orders()).is_some());

    let delete = DeleteNamespace {
        id: orders(),
        forced: true,
    };
    run(&mut world, delete);
    while world.state.mesh.namespace(&orders()).is_some() {
        world.now_ms += 600_000;
        let step = shape(&world, &under_way(&world), 500);
        run(&mut world, step);
    }
    assert_eq!(run(&mut world, observe(1, created)), 0);
    assert_eq!(world.state.mesh.observations(&orders()), None);
}

#[test]
fn mesh_keeps_its_latest_unwatched_period_from_level_6() {
    assert_eq!(
        refusal(&mut World::at_level(5), unwatched(None)),
        "feature_level_too_low"
    );

    let mut world = World::at_level(6);
    let changes = [None, None, Some(25_000)].map(|until_ms| run(&mut world, unwatched(until_ms)));
    assert_eq!(changes, [1, 0, 1]);
    let stored = world.reload().mesh.unwatched().map(|one| one.period);
    assert_eq!(stored, Some(unwatched(Some(25_000)).period));
    world.state.mesh.scrub_memory(&mut |_| true).unwrap();
}
