//! Stories in which the leader changes or stalls, or does not hear an owner.

use serving::{
    State::{Uncertain, Unserved},
    Watch,
};

use super::*;
use crate::world::create;

#[test]
fn election_costs_two_commits_however_many_namespaces_have_trouble() {
    let mut leader = service(2);
    for number in 0..20 {
        let mut other = create(2, Ownership::Exclusive);
        other.create.id = format!("other-{number}").parse().unwrap();
        leader.world.create_namespace(other);
    }
    leader.report(0).obstacles = vec![obstacle(ObstacleKind::Failing)];
    leader.wait(30_000);
    let before = leader.world.mesh().position().revision;

    let peers = mem::take(&mut leader.peers);
    leader.elect(0);
    leader.wait(2_000);
    leader.peers = peers;
    leader.report(0).obstacles[0].age_ms += 2_000;
    leader.wait(60_000);
    assert_eq!(leader.world.mesh().position().revision.0 - before.0, 2);
}

#[test]
fn period_lasts_until_every_owner_is_confirmed_and_no_outage_is_young() {
    for (has_outage, length_ms) in [(false, 4_000), (true, 9_000)] {
        let mut leader = service(2);
        let lost_ms = leader.wall_ms();
        leader.elect(1_000);
        leader.hears_retries = true;
        leader.wait(2_500);
        assert_eq!((leader.live.watch, leader.sees(0)), (Watch::AwaitsOwners, None));
        assert_eq!(leader.period(), (lost_ms - 20_000, None));

        leader.hears_retries = false;
        leader.report(0).obstacles = Vec::from_iter(has_outage.then(|| obstacle(ObstacleKind::Starting)));
        leader.wait(20_000);
        assert_eq!(leader.live.watch, Watch::Complete);
        assert_eq!(leader.period(), (lost_ms - 20_000, Some(lost_ms + length_ms)));
    }
}

#[test]
fn open_period_keeps_its_start_through_short_lived_leaders() {
    let mut leader = service(1);
    let lost_ms = leader.wall_ms();
    leader.peers.clear();
    for _ in 0..3 {
        leader.elect(30_000);
        leader.wait(1_000);
    }
    leader.report(0);

    // The outage of the control plane ended with the last leader's first pass, so the period lasts 5 s from then.
    let resumed_ms = leader.wall_ms() - 1_000 + PASS_MS;
    leader.wait(10_000);
    assert_eq!(leader.period(), (lost_ms - 20_000, Some(resumed_ms + 5_000)));
}

#[test]
fn period_is_not_stored_without_heartbeats() {
    let mut leader = Leader::of(World::with_registered_peers(2, 4), 0);
    leader.elect(1_000);
    leader.wait(10_000);
    assert_eq!(
        (leader.live.watch, leader.world.mesh().unwatched()),
        (Watch::Complete, None)
    );
}

#[test]
fn silent_owner_is_uncertain_although_presence_has_not_suspected_it() {
    let mut leader = service(2);
    let index = leader.shard_of(0);
    leader.peers.remove(&0);
    leader.wait(4_500);
    assert_eq!(leader.sees(index), None);
    leader.wait(20_000);
    assert_eq!(leader.follower_sees(index), Some((Uncertain, Cause::OwnerSilent, 24)));

    leader.hears_retries = true;
    leader.report(0);
    leader.wait(1_000);
    assert_eq!(leader.sees(index), Some((Uncertain, Cause::OwnerSilent, 25)));
    leader.hears_retries = false;
    leader.wait(3_000);
    assert_eq!((leader.sees(index), leader.last_outage()), (None, None));
}

#[test]
fn owner_that_a_new_leader_never_hears_gets_its_own_entry_after_the_usual_timeout() {
    let mut leader = service(2);
    let index = leader.shard_of(0);
    leader.peers.remove(&0);
    leader.elect(1_000);
    leader.wait(5_000);
    assert_eq!((leader.live.watch, leader.sees(index)), (Watch::AwaitsOwners, None));
    leader.wait(PASS_MS);
    assert_eq!(leader.sees(index), Some((Uncertain, Cause::OwnerSilent, 5)));
}

#[test]
fn inherited_outage_ends_with_the_last_leader_unless_its_owner_repeats_it() {
    for (lasts, cause) in [(true, Some(Cause::RequestsFail)), (false, None)] {
        let mut leader = Leader::new(1, Ownership::Affinity);
        leader.report(0).obstacles = vec![obstacle(ObstacleKind::Failing)];
        leader.wait(20_000);
        let lost_ms = leader.wall_ms();

        leader.elect(60_000);
        leader.report(0).obstacles[0].age_ms += 60_000;
        leader.report(0).obstacles.truncate(lasts.into());
        leader.wait(10_000);
        let replayed = [lost_ms - 1, lost_ms].map(|at_ms| leader.replay(0, at_ms));
        assert_eq!(replayed, [Some(Cause::RequestsFail), cause]);
        assert_eq!(leader.sees(0), cause.map(|cause| (Unserved, cause, 90)));
    }
}

#[test]
fn outage_of_the_control_plane_is_recorded_afterwards() {
    for (peers, do_report) in [(2, true), (100, true), (2, false)] {
        let mut leader = service(peers);
        let lost_ms = leader.wall_ms();
        leader.elect(60_000);
        if do_report {
            let lost = Obstacle {
                age_ms: 50_000,
                lasted_ms: Some(50_000),
                ..obstacle(ObstacleKind::NoLease)
            };
            (0..peers).for_each(|peer| leader.report(peer).obstacles = vec![lost.clone()]);
            // Nodes that have restarted do not know for how long they were down.
            leader.interruption.as_mut().unwrap().leases_ended_ms = None;
        }

        leader.wait(10_000);
        let replayed = [9_000, 11_000, 59_000, 61_000].map(|after_ms| leader.replay(0, lost_ms + after_ms));
        let down = Cause::ControlPlaneDown;
        assert_eq!(replayed, [None, Some(down), Some(down), None]);
        assert_eq!((leader.last_outage(), leader.versions.len()), (Some((down, 50)), 1));
    }
}

#[test]
fn uncertainty_keeps_a_later_outage_notable_but_does_not_make_it_critical() {
    let mut leader = service(2);
    let index = leader.shard_of(0);
    leader.report(0).obstacles = vec![obstacle(ObstacleKind::Stalled)];
    leader.wait(60_000);
    assert_eq!(leader.sees(index), Some((Uncertain, Cause::ServiceStalled, 60)));

    leader.crash(0);
    assert_eq!(
        (leader.sees(index), leader.overdue()),
        (Some((Unserved, Cause::OwnerCrashed, 5)), 0)
    );
    leader.wait(9_000);
    assert_eq!(leader.overdue(), 0);
    leader.wait(1_000);
    assert_eq!(leader.overdue(), 2);
}

#[test]
fn shards_that_their_owner_has_not_seen_are_uncertain() {
    let mut leader = service(2);
    let index = leader.shard_of(0);
    leader.report(1).seen_revision = leader.world.mesh().position().revision;
    leader.world.begin_move(index, 1);
    (0..2).for_each(|_| leader.world.acknowledge(index));
    leader.wait(10_000);
    assert_eq!(leader.follower_sees(index), Some((Uncertain, Cause::Starting, 10)));
    assert_eq!(leader.sees(leader.shard_of(0)), None);
}

#[test]
fn shard_that_its_owner_has_not_seen_stays_uncertain_when_it_begins_to_move() {
    let mut leader = service(2);
    let index = leader.shard_of(0);
    leader.report(1).seen_revision = leader.world.mesh().position().revision;
    leader.world.begin_move(index, 1);
    (0..2).for_each(|_| leader.world.acknowledge(index));
    leader.wait(2_000);

    // The target never confirms that it is prepared, so the move itself stops no request.
    leader.world.begin_move(index, 0);
    leader.wait(10_000);
    assert_eq!(leader.follower_sees(index), Some((Uncertain, Cause::Starting, 10)));
}
