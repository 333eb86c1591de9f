//! Single histories, each for one time limit.

use super::*;

#[test]
fn slow_request_stalls_no_other_key_and_its_cancelled_move_cuts_no_stream() {
    let mut world = World::new(0, None);
    world
        .play(&[
            Event::Request(1),
            Event::Classify(0, WorkKind::Stream),
            Event::Request(0),
            Event::Move,
        ])
        .unwrap();
    for _ in 0..11 {
        world
            .play(&[Event::Wait(1_000), Event::Request(1), Event::Respond(2)])
            .unwrap();
    }
    assert_eq!(
        (world.result(), world.jobs.len(), world.jobs[0].is_cut),
        (Some(DrainResult::Cancelled), 13, false)
    );
}

#[test]
fn overlapping_slow_requests_do_not_starve_a_move() {
    let mut world = World::new(0, None);
    world.play(&[Event::Request(0), Event::Move]).unwrap();
    for _ in 0..2 {
        world
            .play(&[
                Event::Wait(4_000),
                Event::Request(0),
                Event::Wait(4_000),
                Event::Respond(0),
            ])
            .unwrap();
    }
    assert_eq!((world.result(), world.jobs.len()), (Some(DrainResult::Finished), 2));
}

#[test]
fn handler_that_began_before_the_move_is_spared_for_the_time_of_its_kind() {
    for (kind, seconds) in [
        (WorkKind::NamedStream, 0),
        (WorkKind::Stream, 10),
        (WorkKind::PossibleStream, 18),
    ] {
        let mut world = World::new(0, None);
        world
            .play(&[
                Event::Request(0),
                Event::Classify(0, kind),
                Event::Wait(12_000),
                Event::Message(0),
                Event::Move,
            ])
            .unwrap();
        for _ in 0..seconds {
            assert!(!world.jobs[0].is_cut, "{kind:?}");
            world
                .play(&[
                    Event::Message(0),
                    Event::Request(1),
                    Event::Respond(1),
                    Event::Wait(1_000),
                ])
                .unwrap();
        }
        assert_eq!(
            (world.jobs[0].is_cut, world.jobs.len()),
            (true, seconds + 1),
            "{kind:?}"
        );
    }
}

#[test]
fn request_that_a_stopping_peer_admits_gets_the_whole_stop_timeout() {
    let mut world = World::new(0, None);
    world
        .play(&[
            Event::Request(0),
            Event::HandOver,
            Event::Move,
            Event::Wait(15_000),
            Event::Request(0),
            Event::Respond(0),
            Event::Wait(24_000),
        ])
        .unwrap();
    assert_eq!(world.result(), None);
    world.play(&[Event::Nested(1), Event::Wait(1_000)]).unwrap();
    assert_eq!((world.result(), world.jobs.len()), (Some(DrainResult::Overdue), 3));
}

#[test]
fn move_waits_for_the_last_message_of_a_stream_whose_client_has_left() {
    let mut world = World::new(0, None);
    world
        .play(&[
            Event::Request(0),
            Event::Classify(0, WorkKind::Stream),
            Event::Respond(0),
            Event::Move,
            Event::Wait(9_000),
            Event::Request(0),
            Event::Respond(0),
        ])
        .unwrap();
    assert_eq!((world.result(), world.jobs.len()), (None, 2));
    world.apply(Event::Wait(1_000)).unwrap();
    assert_eq!(world.result(), Some(DrainResult::Finished));
}

#[test]
fn expired_records_of_ended_work_are_removed() {
    let mut machine = World::new(1, None).machine;
    for key in 0..10_000 {
        let now = Duration::from_millis(10 * key);
        let (id, _) = machine.admit(now, Some(key), None, false, 0).unwrap();
        machine.finish(now, id, true);
        assert!(machine.ended.len() < 300);
    }
}

#[test]
fn download_that_began_during_a_move_holds_other_requests_for_one_second() {
    use Event::*;
    for download in [Transfer(0), Classify(0, WorkKind::PossibleStream)] {
        let mut world = World::new(0, None);
        world
            .play(&[Request(0), Move, Request(0), Respond(0), download, Request(1)])
            .unwrap();
        assert_eq!(world.jobs.len(), 2);
        world.play(&[Wait(1_000), Request(1), Wait(5_000)]).unwrap();
        assert_eq!((world.jobs.len(), world.machine.has_changed), (3, true));
        // A second download does not open the gate again.
        world
            .play(&[Respond(0), download, Wait(2_000), Request(1), Respond(0)])
            .unwrap();
        assert_eq!((world.result(), world.jobs.len()), (Some(DrainResult::Finished), 3));
    }
}

#[test]
fn request_that_its_client_cancels_during_a_move_holds_no_other() {
    use Event::*;
    let mut world = World::new(0, None);
    world
        .play(&[
            Request(0),
            Move,
            Request(0),
            Respond(0),
            Cancel(0),
            Request(1),
            Respond(0),
        ])
        .unwrap();
    assert_eq!((world.result(), world.jobs.len()), (None, 3));
    world.apply(Wait(10_000)).unwrap();
    assert_eq!(world.result(), Some(DrainResult::Finished));
}

#[test]
fn nested_requests_pass_only_while_an_earlier_request_runs_and_then_get_their_own_time() {
    use Event::*;
    let mut world = World::new(0, None);
    world
        .play(&[
            Request(0),
            Move,
            Request(0),
            Respond(0),
            Wait(9_000),
            Nested(1),
            Respond(0),
        ])
        .unwrap();
    assert_eq!(world.jobs.len(), 3);

    world.play(&[Wait(9_000), Nested(1)]).unwrap();
    assert_eq!((world.result(), world.jobs.len()), (None, 3));
    world.apply(Respond(0)).unwrap();
    assert_eq!(world.result(), Some(DrainResult::Finished));
}

#[test]
fn stop_spares_a_possible_stream_for_as_long_as_a_move_does() {
    use Event::*;
    let mut world = World::new(0, None);
    let lose = Lose { with_lease: false };
    world
        .play(&[Request(0), Classify(0, WorkKind::PossibleStream), lose, Wait(29_000)])
        .unwrap();
    assert!(!world.jobs[0].is_cut);
    world.apply(Wait(1_000)).unwrap();
    assert!(world.jobs[0].is_cut);
}
