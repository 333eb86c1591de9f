//! Planned failover, and a crash at each of its steps.

use statemachine::{AbortFailover, CancelOperation, FAILOVER_DEADLINE_MS, FREEZE_MS};

use super::*;

fn abort(world: &World) -> AbortFailover {
    AbortFailover {
        operation: running(world),
        why: "west is silent".to_owned(),
    }
}

#[test]
fn hand_over_swaps_roles_in_one_unit_and_keeps_the_epoch() {
    let (mut a, mut b) = pair();
    let operation = freeze(&mut a, &mut b);
    applied(&mut a, hand_over(&b));
    // The link is down: neither cluster writes.
    assert_eq!(refused(&a, register(1)).code(), "not_active");
    assert_eq!(refused(&b, register(1)).code(), "not_active");
    assert_eq!(refused(&a, abort(&a)).code(), "not_active");
    catch_up(&mut b, &a);
    b.state = b.reload();
    assert_eq!((a.state.role(), b.state.role()), (Role::Passive, Role::Active));
    let mesh = &b.state.mesh;
    assert_eq!(
        (mesh.term(), mesh.last_cut(), mesh.previous_active()),
        (term(1, 1), None, Some(&id("c1")))
    );
    assert_eq!(
        ["c1", "west"].map(|name| mesh.cluster(&id(name)).unwrap().state),
        [ClusterPhase::Passive, ClusterPhase::Active]
    );
    assert_eq!(
        mesh.version_vector().collect::<Vec<_>>(),
        [(&id("c1"), Epoch(1), head(&a).0)]
    );
    assert_eq!(mesh.oldest_hold(b.now_ms).unwrap().1, &id("c1"));
    assert_eq!(rejected(&b, abort(&b)), "failover_in_progress");
    assert_eq!(
        rejected(&b, CancelOperation { id: running(&b) }),
        "failover_in_progress"
    );
    applied(
        &mut b,
        FinishFailover {
            operation: operation.clone(),
        },
    );
    let ended = b.state.mesh.operation(&operation).unwrap();
    assert_eq!(
        (ended.state, ended.done, ended.active_step()),
        (OperationState::Succeeded, ended.total, None)
    );
}

#[test]
fn freeze_survives_a_restart_and_admits_only_a_matching_hand_over() {
    let (mut a, mut b) = pair();
    freeze(&mut a, &mut b);
    a.state = a.reload();
    for command in [register(1), progress(None).into(), a.checkpoint(Revision(1))] {
        assert_eq!(refused(&a, command).code(), "handing_over");
    }
    for wrong in [
        HandOver {
            digest: Hash([1; 32]),
            ..hand_over(&b)
        },
        HandOver {
            revision: Revision(1),
            ..hand_over(&b)
        },
        HandOver {
            operation: "op-1".parse().unwrap(),
            ..hand_over(&b)
        },
    ] {
        assert_eq!(refused(&a, wrong).code(), "topology_changed");
    }
    a.now_ms += FREEZE_MS - 1;
    assert_eq!(applied(&mut a, hand_over(&b)).unit.position.revision, head(&b).next());
}

#[test]
fn expired_freeze_is_lifted_and_a_late_hand_over_is_rejected() {
    let (mut a, mut b) = pair();
    let operation = freeze(&mut a, &mut b);
    let mut late = a.clone();
    late.now_ms += FREEZE_MS;
    assert!(refused(&late, hand_over(&b)).detail().contains("past its deadline"));
    for mut a in [a, late] {
        applied(&mut a, abort(&b));
        assert_eq!(a.run(hand_over(&b).into()).unwrap_err().code(), "topology_changed");
        assert_eq!(state_of(&a, &operation), OperationState::Failed);
        assert_eq!(a.state.mesh.operation(&operation).unwrap().detail, "west is silent");
        applied(&mut a, register(1));
        fail_over(&mut a, &mut b.clone());
    }
}

#[test]
fn either_cluster_can_seize_if_the_hand_over_is_not_delivered() {
    let (mut a, mut b) = pair();
    let operation = freeze(&mut a, &mut b);
    applied(&mut a, hand_over(&b));
    for (mut survivor, epoch) in [(a, 1025), (b, 1026)] {
        survivor.run(seize(&survivor).into()).unwrap();
        assert_eq!(survivor.state.mesh.term(), term(epoch, 0));
        assert_eq!(state_of(&survivor, &operation), OperationState::Failed);
        applied(&mut survivor, register(1));
    }
}

#[test]
fn failover_needs_a_seeded_passive_successor() {
    let (mut a, _) = pair();
    assert_eq!(rejected(&a, begin(&a, "c1")), "already_active");
    assert_eq!(rejected(&a, begin(&a, "north")), "not_found");
    describe(&mut a, "north", Fencing::Manual, None);
    assert_eq!(rejected(&a, begin(&a, "north")), "replication_not_configured");
    applied(&mut a, enroll("north"));
    assert_eq!(rejected(&a, begin(&a, "north")), "cluster_not_ready");
    assert_eq!(
        rejected(
            &a,
            BeginFailover {
                from: id("north"),
                ..begin(&a, "west")
            }
        ),
        "topology_changed"
    );
    a.run(begin(&a, "west").into()).unwrap();
    assert_eq!(rejected(&a, begin(&a, "west")), "failover_in_progress");
    describe(&mut a, "west", Fencing::Manual, Some(ClusterPhase::Maintenance));
    assert_eq!(rejected(&a, Freeze { operation: running(&a) }), "cluster_transition");
}

#[test]
fn failover_in_preflight_skips_no_step_and_can_be_cancelled() {
    let (mut a, mut b) = pair();
    a.run(begin(&a, "west").into()).unwrap();
    let operation = running(&a);
    assert_eq!(rejected(&a, hand_over(&a)), "topology_changed");
    assert_eq!(
        rejected(&a, FinishFailover { operation: running(&a) }),
        "topology_changed"
    );
    a.now_ms += FAILOVER_DEADLINE_MS;
    assert_eq!(rejected(&a, Freeze { operation: running(&a) }), "topology_changed");
    applied(&mut a, CancelOperation { id: operation.clone() });
    assert_eq!(state_of(&a, &operation), OperationState::Cancelled);
    fail_over(&mut a, &mut b);
}

#[test]
fn every_cause_needs_approval_under_either_rule_and_progress_keeps_it_fresh() {
    for rule in ["approvals.clusters.promote", "approvals.clusters.demote"] {
        for cause in [FailoverCause::Promote, FailoverCause::Demote, FailoverCause::Failback] {
            let (mut a, b) = pair();
            applied(&mut a, set(rule, 2));
            let approval = stage(
                &mut a,
                BeginFailover {
                    cause,
                    ..begin(&b, "west")
                },
            );
            applied(&mut a, progress(Some(Revision(3))));
            approve_as_bob(&mut a, &approval);
            assert_eq!(state_of(&a, &running(&a)), OperationState::Running);
            assert_eq!(a.state.mesh.oldest_hold(a.now_ms).unwrap().0, Revision(3));
        }
    }
}

#[test]
fn retry_after_a_hand_over_is_replayed_by_the_successor() {
    let (mut a, mut b) = pair();
    let mut proposal = a.proposal(register(1));
    proposal.origin.idempotency = key("k", 1);
    let of = a.propose(proposal.clone()).unit.position.revision;
    fail_over(&mut a, &mut b);
    assert_eq!(b.propose(proposal).unit.outcome, Outcome::Replayed { of });
}

/// Pads the list of timelines, which saves thousands of failovers.
fn pad_timelines(world: &mut World, count: usize) {
    let mut unit = applied(&mut world.clone(), reclaim(world)).unit.clone();
    let Outcome::Applied { changes, .. } = &mut unit.outcome else {
        panic!("{unit:?}")
    };
    let Some(statemachine::Record::Mesh(mesh)) = &mut changes[0].before else {
        panic!("{changes:?}")
    };
    let timelines = &mut Arc::make_mut(mesh).timelines;
    timelines.resize(count, timelines[0].clone());
    // Reverting installs the padded record.
    world.state.mesh.revert(&unit);
}

#[test]
fn full_list_of_timelines_refuses_planned_failovers_but_not_emergencies() {
    let (mut a, _) = pair();
    pad_timelines(&mut a, statemachine::PLANNED_TIMELINES_MAX as usize);
    assert_eq!(rejected(&a, begin(&a, "west")), "resource_exhausted");
    a.run(seize(&a).into()).unwrap();
}

#[test]
fn mesh_warns_before_the_limit_of_failovers() {
    let (mut a, _) = pair();
    pad_timelines(&mut a, 1_800);
    assert_eq!(a.state.mesh.failovers_warning(), None);
    pad_timelines(&mut a, 1_801);
    let warning = a.state.mesh.failovers_warning().unwrap();
    assert!(warning.contains("199 of its 2000 planned failovers left"), "{warning}");
}

#[test]
fn restored_cluster_is_promoted_at_the_limit_of_timelines() {
    let (mut a, _) = pair();
    pad_timelines(&mut a, 3_000);
    assert_eq!(rejected(&a, seize(&a)), "resource_exhausted");
    let mut restored = replica(&a, "south");
    restored.state.mesh = a.state.mesh.clone();
    fence(&mut restored, a.state.mesh.term(), FenceCause::Recovered);
    restored.run(seize(&restored).into()).unwrap();
    assert_eq!(restored.state.mesh.active_cluster(), Some(&id("south")));
}
