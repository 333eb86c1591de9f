//! The mesh reaches a later epoch, after a promotion or after a restore that resets its revisions.

use super::*;
use crate::shards::Known;

fn of(mesh_epoch: u64, shard_epoch: u64) -> Token {
    Token {
        mesh_epoch,
        shard_epoch,
    }
}

/// Returns the shard of peer `a` at a mesh epoch.
fn at(mesh_epoch: u64) -> v1::Shard {
    v1::Shard {
        token: Some(of(mesh_epoch, 1).into()),
        ..shard("a", 1)
    }
}

fn start(mesh_epoch: u64) -> Action {
    Action::Start {
        shard: key(),
        token: of(mesh_epoch, 1),
    }
}

fn stop(why: Why) -> Action {
    Action::Stop {
        shard: key(),
        token: token(1),
        why,
    }
}

fn beat(seen_revision: u64) -> Action {
    Action::Beat {
        seen_revision,
        leaving: false,
    }
}

#[test]
fn peer_serves_at_lower_revisions_after_a_restore() {
    let mut core = serving();
    core.on(s(10), Event::Tick);
    core.on(s(10), Event::Stopped { shard: key() });
    // The lease expires at a high revision, which the view must then reach.
    core.on(s(20), answered(s(20), LEASE, 5_000));
    assert_eq!(core.on(s(20), is(5_000, shard("a", 1))), [start(1)]);
    assert_eq!(core.on(s(30), Event::Tick), [beat(5_000), stop(Why::Lease)]);
    core.on(s(30), Event::Stopped { shard: key() });
    core.on(s(31), Event::Unanswered);
    // The mesh that was restored is at revision 3,001.
    core.on(s(40), begun(2));
    assert_eq!(core.on(s(40), whole(3_001, vec![at(2)])), [], "not without a lease");
    let actions = core.on(s(40), answered_at(2, s(40), LEASE, 3_001));
    assert_eq!(actions, [start(2)]);
}

#[test]
fn later_epoch_in_a_heartbeat_replaces_the_watch() {
    let mut core = serving();
    let known = Known {
        mesh: "mesh".to_owned(),
        epoch: 2,
    };
    let actions = core.on(s(2), answered_at(2, s(2), LEASE, 6));
    assert_eq!(actions, [Action::Follow(known)]);
    assert_eq!(core.on(s(2), begun(2)), []);
    assert_eq!(
        core.on(s(2), whole(5, vec![at(2)])),
        [],
        "not before the view reaches the lease's revision"
    );
    let reached = Event::View(Update::Reached { revision: 6 });
    assert_eq!(core.on(s(2), reached), [stop(Why::Token)]);
    assert_eq!(core.on(s(2), Event::Stopped { shard: key() }), [start(2)]);
}

#[test]
fn lease_of_an_earlier_epoch_starts_nothing() {
    let mut core = serving();
    core.on(s(1), Event::Unanswered);
    assert_eq!(core.on(s(1), begun(2)), [beat(5)]);
    assert_eq!(core.on(s(1), whole(6, vec![at(2)])), []);
    assert_eq!(
        core.on(s(1), answered(s(1), LEASE, 900)),
        [],
        "the lease is from a deposed leader"
    );
    assert_eq!(
        core.on(s(2), answered_at(2, s(1), LEASE, 6)),
        [beat(6), stop(Why::Token)]
    );
}

#[test]
fn watch_resumed_in_a_later_epoch_needs_no_snapshot() {
    let mut core = serving();
    core.on(s(2), begun(2));
    assert_eq!(
        core.on(s(2), answered_at(2, s(2), LEASE, 5)),
        [],
        "it may yet begin with a snapshot"
    );
    // The shard is unchanged, but its token has the new epoch.
    let reached = Event::View(Update::Reached { revision: 5 });
    assert_eq!(core.on(s(2), reached), [stop(Why::Token)]);
    assert_eq!(core.on(s(2), Event::Stopped { shard: key() }), [start(2)]);
}

#[test]
fn acknowledgement_uses_the_current_token() {
    let mut core = serving();
    core.on(s(2), is(6, moving("a", 1, "b", Step::Stopping, 6)));
    core.on(s(2), answered_at(2, s(2), LEASE, 7));
    assert_eq!(
        core.on(s(2), Event::Stopped { shard: key() }),
        [],
        "it would be refused"
    );
    core.on(s(2), begun(2));
    let actions = core.on(s(2), Event::View(Update::Reached { revision: 7 }));
    let [Action::Acknowledge(ack)] = &actions[..] else {
        panic!("{actions:?}");
    };
    assert_eq!(ack.token, of(2, 1));
}

#[test]
fn no_state_carries_over_to_another_mesh() {
    let mut core = serving();
    core.on(s(2), begun(7));
    let another = Event::Begun {
        mesh: "another".to_owned(),
        epoch: 1,
    };
    assert!(core.on(s(3), another).contains(&stop(Why::Epoch)));
    core.on(s(3), Event::Stopped { shard: key() });
    assert_eq!(
        core.on(s(3), answered_at(7, s(2), LEASE, 900)),
        [],
        "the response is from the previous mesh"
    );
    assert_eq!(core.on(s(3), whole(4, vec![shard("a", 1)])), []);
    assert_eq!(core.on(s(3), answered(s(3), LEASE, 4)), [start(1)]);
}
