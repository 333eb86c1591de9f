//! Splits and merges: effects, tokens, leases, approvals and rejections.

use statemachine::{
    Command, DrainPeer, HoldAction, HoldShard, LimitedChange, Record, preview,
    record::{Approvers, Scope},
};

use super::*;
use crate::approvals::{approve, decide, stage};

#[test]
fn split_adds_children_with_the_holders_and_removes_the_parent_in_one_unit() {
    let world = &mut running_with(3, create(1));
    settle(world);
    run(world, set_readers(world, 3, &[2]));
    let (parent, whole) = (shard(world, 3), range(world, 3));
    let cuts = [whole.first + 1, whole.last];
    let recorded = world.run(split(world, 3, &cuts).into()).unwrap();
    let ids = |record: &Option<Record>| record.as_ref().map(Record::id).unwrap_or_default();
    let changes = recorded.unit.changes().iter();
    let changes: Vec<_> = changes
        .map(|one| format!("{}>{}", ids(&one.before), ids(&one.after)))
        .collect();
    assert_eq!(changes, [">orders/16", ">orders/17", ">orders/18", "orders/3>"]);
    let bounds = [16, 17, 18].map(|index| (range(world, index).first, range(world, index).last));
    assert_eq!(
        bounds,
        [
            (whole.first, whole.first),
            (cuts[0], cuts[1] - 1),
            (whole.last, whole.last)
        ]
    );
    assert_eq!(parent.replicas.len(), 1);
    for child in [16, 17, 18].map(|index| shard(world, index)) {
        assert_eq!(
            (&child.owner, &child.replicas, &child.readers),
            (&parent.owner, &parent.replicas, &parent.readers)
        );
    }
    assert!(
        world
            .reload()
            .mesh
            .shards_by_range(&orders())
            .eq(world.state.mesh.shards_by_range(&orders()))
    );
}

#[test]
fn split_raises_the_token_of_every_hash() {
    let world = &mut running(2);
    move_shard(world, 0, 1);
    let before = shard(world, 0).epoch;
    run(world, halve(world, 0));
    assert!(shard(world, 16).epoch > before && shard(world, 17).epoch > before);
}

#[test]
fn merge_raises_the_token_of_every_hash() {
    let world = &mut running(2);
    move_shard(world, 1, 1);
    move_shard(world, 1, 0);
    let before = shard(world, 0).epoch.max(shard(world, 1).epoch);
    run(world, merge(world, 1, 0));
    assert!(shard(world, 16).epoch > before);
    assert_eq!(Some(range(world, 16)), HashRange::of_fixed(0, 8));
}

#[test]
fn cuts_at_both_ends_of_the_hashes_leave_no_gap() {
    let world = &mut running(1);
    run(world, split(world, 0, &[1]));
    run(world, split(world, 15, &[u64::MAX]));
    for hash in [0, u64::MAX] {
        assert_eq!(shard_at(world, hash).range, Some(HashRange::bucket_of(hash, 64)));
    }
    run(world, halve(world, 17));
    run(world, merge(world, 0, 18));
    run(world, halve(world, shard_at(world, u64::MAX).id.index));
    scrub(world);
}

#[test]
fn merged_shard_keeps_the_replicas_of_the_wider_parent() {
    let world = &mut running_with(3, create(1));
    run(world, halve(world, 0));
    let copies = [(17, 1), (1, 2)].map(|(index, peer)| (shard_id(index), 1, vec![peer_id(peer)]));
    run(world, statemachine::PlaceCopies { copies: copies.into() });
    run(world, merge(world, 17, 1));
    assert_eq!(shard(world, 0).replicas, [peer_id(2)]);
}

#[test]
fn numbers_are_reused_lowest_first_and_a_duplicate_matches_no_successor() {
    let world = &mut running(1);
    let first = halve(world, 2);
    run(world, first.clone());
    assert_eq!(refusal(world, first.clone()), "not_found");
    let joined = merge(world, 16, 17);
    run(world, joined.clone());
    assert_eq!(Some(range(world, 2)), HashRange::of_fixed(2, 16));
    assert_eq!(refusal(world, first), "shards_changed");
    run(world, halve(world, 2));
    assert_eq!(refusal(world, joined), "shards_changed");
}

#[test]
fn bad_cuts_are_refused_and_no_cuts_change_nothing() {
    let mut create = create(0);
    create.elastic.cut_bits = 16;
    let world = &mut running_with(1, create);
    let at = |bucket: u64| (0x1000 + bucket) << 48;
    let too_many: Vec<u64> = (1..=8).map(at).collect();
    let bad: [&[u64]; 7] = [
        &[0],
        &[at(0)],
        &[at(0x1000)],
        &[at(2), at(1)],
        &[at(1), at(1)],
        &[at(1) + 1],
        &too_many,
    ];
    for cuts in bad {
        assert_eq!(refusal(world, split(world, 1, cuts)), "invalid_argument", "{cuts:x?}");
    }
    assert_eq!(run(world, split(world, 1, &[])), 0);
    assert_eq!(run(world, split(world, 1, &too_many[..7])), 9);
}

#[test]
fn merge_across_owners_is_refused() {
    let world = &mut running(2);
    move_shard(world, 1, 1);
    assert_eq!(refusal(world, merge(world, 0, 1)), "owners_differ");
}

#[test]
fn merge_needs_neighbours_without_readers() {
    let world = &mut running(2);
    for (left, right) in [(0, 2), (0, 0), (15, 0)] {
        assert_eq!(refusal(world, merge(world, left, right)), "shards_not_adjacent");
    }
    run(world, set_readers(world, 1, &[1]));
    for (left, right) in [(0, 1), (1, 2)] {
        assert_eq!(refusal(world, merge(world, left, right)), "shard_has_readers");
    }
}

#[test]
fn resize_needs_active_shards_of_a_live_owner_that_stays() {
    let hold = |hold| HoldShard { id: shard_id(1), hold }.into();
    let silence = |to| crate::shards::observe(&peer_id(0), Health::Alive, to);
    let obstacles: [(Command, &str); 7] = [
        (move_to(1, &peer_id(1)), "shard_transition"),
        (hold(HoldAction::Pause), "shard_transition"),
        (hold(HoldAction::Disable), "shard_transition"),
        (silence(Health::Suspect), "owner_not_ready"),
        (leave(0, 1).into(), "owner_not_ready"),
        (DrainPeer { id: peer_id(0) }.into(), "owner_not_ready"),
        (
            statemachine::DeleteNamespace {
                id: orders(),
                forced: true,
            }
            .into(),
            "namespace_busy",
        ),
    ];
    for (obstacle, code) in obstacles {
        let world = &mut running(2);
        run(world, obstacle);
        let commands: [Command; 3] = [
            halve(world, 1).into(),
            merge(world, 0, 1).into(),
            merge(world, 1, 2).into(),
        ];
        for command in commands {
            let checks = preview(&world.state, &world.proposal(command.clone())).checks;
            let last = checks.last().unwrap();
            assert_eq!(
                (refusal(world, command), last.rule.code, last.passed),
                (code, code, false)
            );
        }
    }
}

#[test]
fn fixed_namespace_refuses_every_elastic_command() {
    let world = &mut crate::joining::shop(4, 0);
    let commands: [Command; 4] = [
        split(world, 0, &[1]).into(),
        merge(world, 0, 1).into(),
        set_readers(world, 0, &[]).into(),
        limit_readers(1).into(),
    ];
    for command in commands {
        assert_eq!(refusal(world, command), "namespace_not_elastic");
    }
}

#[test]
fn limit_of_shards_counts_splits_and_never_stops_a_merge() {
    let world = &mut running(1);
    set(world, "limits.shards", 17);
    run(world, halve(world, 0));
    assert_eq!(refusal(world, halve(world, 1)), "resource_exhausted");
    set(world, "limits.shards", 1);
    run(world, merge(world, 1, 2));
    set(world, "limits.shards", 16);
    let mut other = crate::joining::create(1, 0);
    other.create.id = "carts".parse().unwrap();
    assert_eq!(refusal(world, other), "resource_exhausted");
}

#[test]
fn namespace_without_free_numbers_refuses_splits_and_still_merges() {
    let world = &mut running(1);
    set(world, "limits.shards", 100_000);
    let mut next = 0;
    while world.state.mesh.shard_count() < 65_535 {
        let cuts = (65_535 - world.state.mesh.shard_count()).min(7);
        let cuts: Vec<u64> = (next + 1..=next + cuts).collect();
        run(world, split(world, shard_at(world, next).id.index, &cuts));
        next += cuts.len() as u64;
    }
    assert_eq!(refusal(world, halve(world, 15)), "resource_exhausted");
    run(world, merge(world, 14, 15));
    run(world, halve(world, 13));
    assert_eq!(world.state.mesh.shard_number_end(namespace(world)), 65_536);
    scrub(world);
}

#[test]
fn resize_costs_no_lease_and_the_move_of_a_child_outdates_a_view_of_the_parent() {
    let world = &mut running(2);
    let seen = world.state.mesh.position().revision;
    run(world, halve(world, 0));
    run(world, merge(world, 1, 2));
    assert_eq!(world.state.mesh.first_loss_after(&peer_id(0), seen), None);
    assert_eq!(world.state.mesh.first_unilateral_loss_since(&peer_id(0), 0), None);
    world.now_ms += 1_000;
    run(world, move_to(17, &peer_id(1)));
    run(world, end(world, 17, StepEnd::Acknowledged));
    assert_eq!(world.state.mesh.first_loss_after(&peer_id(0), seen), Some(world.now_ms));
}

#[test]
fn approved_split_takes_its_token_from_the_approval_and_costs_no_lease() {
    let world = &mut running(1);
    set(world, "approvals.shards.move", 1);
    stage(world, "alice", merge(world, 4, 5).into());
    let id = stage(world, "alice", halve(world, 0).into());
    let seen = world.state.mesh.position().revision;
    decide(world, "bob", approve(&id, Scope::Operate)).unwrap();
    assert_eq!(shard(world, 17).epoch, seen.0 + 1);
    assert_eq!(world.state.mesh.first_loss_after(&peer_id(0), seen), None);
}

#[test]
fn staged_split_is_stale_only_if_its_own_shard_changes() {
    let world = &mut running(2);
    set(world, "approvals.shards.move", 1);
    let [first, second, third] = [0, 1, 2].map(|index| stage(world, "alice", halve(world, index).into()));
    run(world, set_readers(world, 2, &[1]));
    for id in [second, first] {
        decide(world, "bob", approve(&id, Scope::Operate)).unwrap();
    }
    assert_eq!(world.state.mesh.shard_count(), 18);
    let refused = decide(world, "bob", approve(&third, Scope::Operate));
    assert_eq!(crate::approvals::code(refused), "approval_stale");
    scrub(world);
}

#[test]
fn limited_caller_needs_the_approvals_of_the_namespace() {
    let mut create = create(0);
    create.create.rebalance.approvals = Approvers::Admin;
    let world = &mut running_with(1, create);
    stage(world, "alice", LimitedChange::Split(halve(world, 0)).into());
    stage(world, "alice", LimitedChange::Merge(merge(world, 1, 2)).into());
    assert_eq!(run(world, halve(world, 3)), 3);
}
