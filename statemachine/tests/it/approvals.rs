//! Staged requests: permitted approvers, staleness and expiry.

use std::sync::Arc;

use meshkit_statemachine::{
    ApprovalId, ApproveStaged, Command, Conditions, CordonPeer, DeregisterPeer, DrainPeer, EndStaged, Event,
    HoldAction, HoldShard, NodeId, Origin, Outcome, PatchPeer, Proposal, Record, RecordedUnit, RejectStaged, Rejection,
    Revision, RollbackConfig, SetConfig, UndrainPeer, dry_run, preview,
    record::{Approval, ApprovalState, Approvers, HandOff, PeerStatus, Scope},
    staging,
};

use crate::{
    shards,
    world::{World, key, peer_id, register},
};

const DAY_MS: u64 = 86_400_000;

pub fn set(name: &str, value: u64) -> Command {
    SetConfig {
        set: [(name.to_owned(), value)].into(),
        reset: vec![],
    }
    .into()
}

fn drain(n: u8) -> Command {
    DrainPeer { id: peer_id(n) }.into()
}

pub fn approve(id: &ApprovalId, scope: Scope) -> Command {
    ApproveStaged { id: id.clone(), scope }.into()
}

fn reject(id: &ApprovalId, scope: Scope) -> Command {
    RejectStaged { id: id.clone(), scope }.into()
}

fn label(n: u8, value: &str) -> Command {
    PatchPeer {
        id: peer_id(n),
        labels: [("rack".to_owned(), value.to_owned())].into(),
        metadata: Default::default(),
        remove_labels: vec![],
        remove_metadata: vec![],
    }
    .into()
}

/// Returns a mesh with peers 1 to 3, and an approval rule for drains.
fn world(rule: Approvers) -> World {
    let mut world = World::new();
    for n in 1..=3 {
        world.run(register(n)).unwrap();
    }
    if rule != Approvers::None {
        world.run(set("approvals.peers.drain", rule as u64)).unwrap();
    }
    world
}

pub fn by(world: &World, actor: &str, command: Command) -> Proposal {
    let mut proposal = world.proposal(command);
    proposal.origin.actor = actor.to_owned();
    proposal.origin.reason = format!("{actor} says so");
    proposal
}

pub fn ask(world: &mut World, actor: &str, command: Command) -> Arc<RecordedUnit> {
    let proposal = by(world, actor, command);
    world.propose(proposal)
}

/// Stages a request and returns its id.
pub fn stage(world: &mut World, actor: &str, command: Command) -> ApprovalId {
    match &ask(world, actor, command).unit.outcome {
        Outcome::Staged { approval, .. } => approval.clone(),
        other => panic!("{other:?}"),
    }
}

pub fn decide(world: &mut World, actor: &str, command: Command) -> Result<Approval, Rejection> {
    let recorded = ask(world, actor, command);
    match &recorded.unit.outcome {
        Outcome::Applied { .. } => Ok(recorded.unit.approval().unwrap().clone()),
        Outcome::Rejected(rejection) => Err(rejection.clone()),
        other => panic!("{other:?}"),
    }
}

pub fn code(answer: Result<Approval, Rejection>) -> &'static str {
    answer.unwrap_err().code()
}

fn status(world: &World, n: u8) -> PeerStatus {
    world.state.mesh.peer(&peer_id(n)).unwrap().status
}

#[test]
fn request_without_a_rule_applies_at_once() {
    let mut world = world(Approvers::None);
    let recorded = ask(&mut world, "alice", drain(1));
    std::assert_matches!(recorded.unit.outcome, Outcome::Applied { .. });
    assert_eq!(world.state.mesh.approval_count(), 0);
}

#[test]
fn staged_request_executes_in_the_commit_of_its_approval() {
    let mut world = world(Approvers::Operator);
    let recorded = ask(&mut world, "alice", drain(1));
    assert_eq!(
        (recorded.unit.action.as_str(), recorded.unit.target.as_str()),
        ("peers.drain", "peer/p1")
    );
    let Outcome::Staged {
        approval: id, events, ..
    } = &recorded.unit.outcome
    else {
        panic!("{recorded:?}")
    };
    assert_eq!(events, &[Event::ApprovalRequested(id.clone())]);
    assert_eq!(status(&world, 1), PeerStatus::Active, "nothing has taken effect");
    let staged = world.state.mesh.approval(id).unwrap().clone();
    assert_eq!((staged.requester(), staged.state), ("alice", ApprovalState::Pending));
    assert_eq!(staged.expires_ms, world.now_ms + DAY_MS);
    assert_eq!(world.state.mesh.pending_approval_count(), 1);

    let recorded = ask(&mut world, "bob", approve(id, Scope::Operate));
    assert_eq!(status(&world, 1), PeerStatus::Draining);
    assert_eq!(
        (recorded.unit.origin.actor.as_str(), recorded.unit.action.as_str()),
        ("bob", "approvals.approve")
    );
    let approved = recorded.unit.approval().unwrap();
    assert_eq!(approved.state, ApprovalState::Approved);
    assert_eq!(approved.decisions[0].actor, "bob");
    assert_eq!(
        approved.meta.changed, recorded.unit.position,
        "in one commit with the effects"
    );
    let operation = world.state.mesh.running_operations().next().unwrap();
    assert_eq!(operation.meta.created, recorded.unit.position);
    assert_eq!(
        (operation.actor.as_str(), operation.reason.as_str()),
        ("alice", "alice says so"),
        "in the requester's name"
    );
    assert_eq!(world.state.mesh.pending_approval_count(), 0);
    assert_eq!(world.reload().head_row(), world.state.head_row());
}

#[test]
fn invalid_request_is_rejected_and_not_staged() {
    let mut world = world(Approvers::Operator);
    let recorded = ask(&mut world, "alice", drain(9));
    std::assert_matches!(
        &recorded.unit.outcome,
        Outcome::Rejected(Rejection::NotFound { .. }),
        "{recorded:?}"
    );
    let mut proposal = by(&world, "alice", drain(1));
    proposal.conditions.if_match = Some("e-1".into());
    std::assert_matches!(
        world.propose(proposal).unit.outcome,
        Outcome::Rejected(Rejection::EtagMismatch { .. })
    );
    assert_eq!(world.state.mesh.approval_count(), 0);
}

#[test]
fn no_op_request_needs_no_approval() {
    let mut world = world(Approvers::None);
    world.run(drain(1)).unwrap();
    world.run(set("approvals.peers.drain", 2)).unwrap();
    let recorded = ask(&mut world, "alice", drain(1));
    std::assert_matches!(&recorded.unit.outcome, Outcome::Applied { changes, .. } if changes.is_empty());
}

#[test]
fn requester_cannot_approve_but_can_withdraw() {
    let mut world = world(Approvers::Operator);
    let id = stage(&mut world, "alice", drain(1));
    assert_eq!(
        code(decide(&mut world, "alice", approve(&id, Scope::Admin))),
        "approval_own"
    );
    let mut proposal = by(&world, "alice", reject(&id, Scope::Operate));
    proposal.origin.reason.clear();
    let recorded = world.propose(proposal);
    let ended = recorded.unit.approval().unwrap();
    assert_eq!(
        (ended.state, ended.detail.as_str()),
        (ApprovalState::Rejected, "taken back by alice")
    );
    assert_eq!(
        code(decide(&mut world, "bob", approve(&id, Scope::Admin))),
        "approval_finished"
    );
    assert_eq!(status(&world, 1), PeerStatus::Active);
}

#[test]
fn rejecting_another_persons_request_requires_a_reason() {
    let mut world = world(Approvers::Operator);
    let id = stage(&mut world, "alice", drain(1));
    let mut proposal = by(&world, "bob", reject(&id, Scope::Operate));
    proposal.origin.reason.clear();
    let recorded = world.propose(proposal);
    std::assert_matches!(&recorded.unit.outcome, Outcome::Rejected(Rejection::InvalidArgument { field, .. }) if field == "reason");
    let ended = decide(&mut world, "bob", reject(&id, Scope::Operate)).unwrap();
    assert_eq!(
        (ended.state, ended.detail.as_str()),
        (ApprovalState::Rejected, "rejected by bob: bob says so")
    );
}

#[test]
fn deciding_requires_the_scope_of_the_rule() {
    let mut world = world(Approvers::Admin);
    let id = stage(&mut world, "alice", drain(1));
    assert_eq!(
        code(decide(&mut world, "bob", approve(&id, Scope::Operate))),
        "scope_missing"
    );
    assert_eq!(
        code(decide(&mut world, "bob", reject(&id, Scope::Operate))),
        "scope_missing"
    );
    decide(&mut world, "bob", approve(&id, Scope::Admin)).unwrap();
    assert_eq!(status(&world, 1), PeerStatus::Draining);
}

#[test]
fn two_admins_rule_requires_distinct_approvers() {
    let mut world = world(Approvers::TwoAdmins);
    let id = stage(&mut world, "alice", drain(1));
    let first = decide(&mut world, "bob", approve(&id, Scope::Admin)).unwrap();
    assert_eq!((first.state, first.approval_count()), (ApprovalState::Pending, 1));
    assert_eq!(status(&world, 1), PeerStatus::Active);
    assert_eq!(
        code(decide(&mut world, "bob", approve(&id, Scope::Admin))),
        "approval_given"
    );
    assert_eq!(
        code(decide(&mut world, "alice", approve(&id, Scope::Admin))),
        "approval_own"
    );
    assert_eq!(
        code(decide(&mut world, "carol", approve(&id, Scope::Operate))),
        "scope_missing"
    );
    let second = decide(&mut world, "carol", approve(&id, Scope::Admin)).unwrap();
    assert_eq!((second.state, second.decisions.len()), (ApprovalState::Approved, 2));
    assert_eq!(status(&world, 1), PeerStatus::Draining);
}

#[test]
fn admin_can_reject_after_approving() {
    let mut world = world(Approvers::TwoAdmins);
    let id = stage(&mut world, "alice", drain(1));
    decide(&mut world, "bob", approve(&id, Scope::Admin)).unwrap();
    let ended = decide(&mut world, "bob", reject(&id, Scope::Admin)).unwrap();
    assert_eq!(ended.state, ApprovalState::Rejected);
}

#[test]
fn tightened_rule_applies_to_pending_requests() {
    let mut world = world(Approvers::Operator);
    let id = stage(&mut world, "alice", drain(1));
    world.run(set("approvals.peers.drain", 3)).unwrap();
    assert_eq!(
        code(decide(&mut world, "bob", approve(&id, Scope::Operate))),
        "scope_missing"
    );
    let first = decide(&mut world, "bob", approve(&id, Scope::Admin)).unwrap();
    assert_eq!(
        (first.approvers, first.state),
        (Approvers::TwoAdmins, ApprovalState::Pending)
    );
    decide(&mut world, "carol", approve(&id, Scope::Admin)).unwrap();
    assert_eq!(status(&world, 1), PeerStatus::Draining);
}

#[test]
fn relaxed_rule_does_not_apply_to_pending_requests() {
    let mut world = world(Approvers::Admin);
    let id = stage(&mut world, "alice", drain(1));
    let laxer = stage(&mut world, "alice", set("approvals.peers.drain", 0));
    decide(&mut world, "bob", approve(&laxer, Scope::Admin)).unwrap();
    assert_eq!(
        code(decide(&mut world, "bob", approve(&id, Scope::Operate))),
        "scope_missing"
    );
    assert_eq!(status(&world, 1), PeerStatus::Active);
}

#[test]
fn only_changes_to_its_own_records_make_a_request_stale() {
    let mut world = world(Approvers::Operator);
    let (one, two) = (
        stage(&mut world, "alice", drain(1)),
        stage(&mut world, "alice", drain(2)),
    );
    // Unrelated records, operations, time and the revisions that ids derive from all advance.
    world.run(label(3, "r3")).unwrap();
    world.run(CordonPeer { id: peer_id(1) }.into()).unwrap();
    world.now_ms += 60_000;
    let stale = decide(&mut world, "bob", approve(&one, Scope::Operate)).unwrap_err();
    assert_eq!(stale.code(), "approval_stale");
    assert!(stale.detail().contains("peer/p1 has changed"), "{}", stale.detail());
    assert_eq!(status(&world, 1), PeerStatus::Cordoned);
    decide(&mut world, "bob", approve(&two, Scope::Operate)).unwrap();
    assert_eq!(status(&world, 2), PeerStatus::Draining);
}

/// A drain's progress text is not part of its effects.
#[test]
fn changed_drain_detail_does_not_make_a_request_stale() {
    let mut world = shards::world(3, 12, 0, HandOff::Exclusive);
    world
        .run(set("approvals.peers.drain", Approvers::Operator as u64))
        .unwrap();
    let held = |hold| {
        let id = shards::shard_id(0);
        HoldShard { id, hold }.into()
    };
    let owner = shards::shard(&world, 0).owner.unwrap();
    world.run(held(HoldAction::Pause)).unwrap();
    let id = stage(&mut world, "alice", DrainPeer { id: owner.clone() }.into());
    world.run(held(HoldAction::Resume)).unwrap();
    decide(&mut world, "bob", approve(&id, Scope::Operate)).unwrap();
    assert_eq!(world.state.mesh.peer(&owner).unwrap().status, PeerStatus::Draining);
}

#[test]
fn reverted_change_still_makes_a_request_stale() {
    let mut world = world(Approvers::Operator);
    let id = stage(&mut world, "alice", drain(1));
    world.run(label(1, "a")).unwrap();
    world
        .run(
            PatchPeer {
                id: peer_id(1),
                labels: Default::default(),
                metadata: Default::default(),
                remove_labels: vec!["rack".into()],
                remove_metadata: vec![],
            }
            .into(),
        )
        .unwrap();
    assert_eq!(
        code(decide(&mut world, "bob", approve(&id, Scope::Operate))),
        "approval_stale"
    );
}

#[test]
fn reregistered_peer_makes_a_request_stale() {
    let mut world = world(Approvers::None);
    world.run(set("approvals.peers.deregister", 1)).unwrap();
    let remove: Command = DeregisterPeer { id: peer_id(1) }.into();
    let id = stage(&mut world, "alice", remove.clone());
    let other = stage(&mut world, "carol", remove.clone());
    decide(&mut world, "bob", approve(&other, Scope::Operate)).unwrap();
    let gone = decide(&mut world, "bob", approve(&id, Scope::Operate)).unwrap_err();
    assert!(gone.detail().contains("peer/p1 is gone"), "{}", gone.detail());
    world.run(register(1)).unwrap();
    assert_eq!(
        code(decide(&mut world, "bob", approve(&id, Scope::Operate))),
        "approval_stale"
    );
    assert_eq!(status(&world, 1), PeerStatus::Active);
}

#[test]
fn pruning_operations_does_not_make_a_request_stale() {
    let mut world = world(Approvers::None);
    world.run(set("limits.operations", 2)).unwrap();
    for n in [1, 2] {
        world.run(drain(n)).unwrap();
        world.run(UndrainPeer { id: peer_id(n) }.into()).unwrap();
    }
    world.run(set("approvals.peers.drain", 1)).unwrap();
    let id = stage(&mut world, "alice", drain(3));
    let other = stage(&mut world, "alice", drain(2));
    decide(&mut world, "bob", approve(&other, Scope::Operate)).unwrap();
    decide(&mut world, "bob", approve(&id, Scope::Operate)).unwrap();
    assert_eq!(status(&world, 3), PeerStatus::Draining);
}

#[test]
fn request_expires_by_mesh_time() {
    let mut world = world(Approvers::Operator);
    let id = stage(&mut world, "alice", drain(1));
    world.now_ms += DAY_MS - 1;
    let early = world.clone();
    world.now_ms += 1;
    assert_eq!(
        code(decide(&mut world, "bob", approve(&id, Scope::Operate))),
        "approval_expired"
    );
    assert_eq!(world.state.mesh.approvals_to_end(world.now_ms).count(), 1);
    world.run(EndStaged {}.into()).unwrap();
    let ended = world.state.mesh.approval(&id).unwrap();
    assert_eq!(ended.state, ApprovalState::Expired);
    assert_eq!(
        code(decide(&mut world, "bob", approve(&id, Scope::Operate))),
        "approval_expired"
    );
    let mut world = early;
    decide(&mut world, "bob", approve(&id, Scope::Operate)).unwrap();
}

#[test]
fn expired_and_stale_requests_are_ended() {
    let mut world = world(Approvers::Operator);
    let (one, two) = (
        stage(&mut world, "alice", drain(1)),
        stage(&mut world, "alice", drain(2)),
    );
    assert!(world.run(EndStaged {}.into()).unwrap().unit.changes().is_empty());
    world.run(label(1, "x")).unwrap();
    world.run(EndStaged {}.into()).unwrap();
    let mesh = &world.state.mesh;
    assert_eq!(mesh.approval(&one).unwrap().state, ApprovalState::Stale);
    assert_eq!(mesh.approval(&two).unwrap().state, ApprovalState::Pending);
    assert_eq!(
        code(decide(&mut world, "bob", approve(&one, Scope::Operate))),
        "approval_stale",
        "as before it was ended"
    );
}

#[test]
fn request_that_would_be_refused_stores_the_message_at_level_6_and_the_code_from_level_7() {
    let message = "it would be refused: cluster `c1` would be left with 0 active peers; at least 9 have to stay";
    let code = "it would be refused with the error `active_peers_low`";
    // With two approvers, the first approval only checks the request. With one, it executes the request.
    for rule in [Approvers::Admin, Approvers::TwoAdmins] {
        for (level, stored) in [(6, message), (7, code)] {
            let mut world = World::at_level(level);
            world.run(register(1)).unwrap();
            world.run(set("approvals.peers.drain", rule as u64)).unwrap();
            let id = stage(&mut world, "alice", drain(1));
            world.run(set("policy.peers_active_min", 9)).unwrap();

            let rejection = decide(&mut world, "bob", approve(&id, Scope::Admin)).unwrap_err();
            let (approval, why) = (id.clone(), stored.to_owned());
            assert_eq!(rejection, Rejection::ApprovalStale { approval, why });

            // The hint leads to the request, which shows the whole message at every level.
            assert!(rejection.hint().contains(&format!("`mesh approvals get {id}`")));
            let mesh = &world.state.mesh;
            let shown = staging::replan(mesh, mesh.approval(&id).unwrap()).unwrap_err();
            assert_eq!(shown.to_string(), message);
        }
    }
}

#[test]
fn relaxing_a_rule_requires_its_approvers() {
    let mut world = world(Approvers::TwoAdmins);
    // No rule covers settings yet, so tightening a rule or changing another setting applies at once.
    world.run(set("limits.peers", 50)).unwrap();
    world.run(set("approvals.peers.deregister", 1)).unwrap();
    // Relaxing rules needs the approvers of the strictest rule that is relaxed.
    let weaker = SetConfig {
        set: [("approvals.peers.deregister".to_owned(), 0)].into(),
        reset: vec!["approvals.peers.drain".to_owned()],
    };
    let id = stage(&mut world, "alice", weaker.into());
    assert_eq!(world.state.mesh.approval(&id).unwrap().approvers, Approvers::TwoAdmins);
    let id = stage(&mut world, "alice", set("approvals.peers.deregister", 0));
    assert_eq!(world.state.mesh.approval(&id).unwrap().approvers, Approvers::Operator);
    let id = stage(&mut world, "alice", set("approvals.peers.drain", 2));
    assert_eq!(world.state.mesh.approval(&id).unwrap().approvers, Approvers::TwoAdmins);
    // So does a rollback to laxer settings, or to all defaults.
    let rollback = RollbackConfig {
        to: Revision(1),
        overrides: Default::default(),
    };
    let id = stage(&mut world, "alice", rollback.into());
    assert_eq!(world.state.mesh.approval(&id).unwrap().approvers, Approvers::TwoAdmins);
    assert_eq!(world.state.mesh.settings().approve_peers_drain, 3);
    decide(&mut world, "bob", approve(&id, Scope::Admin)).unwrap();
    decide(&mut world, "carol", approve(&id, Scope::Admin)).unwrap();
    assert_eq!(world.state.mesh.settings().approve_peers_drain, 0);
}

#[test]
fn rule_for_settings_protects_itself() {
    let mut world = world(Approvers::None);
    world.run(set("approvals.config.set", 2)).unwrap();
    let id = stage(&mut world, "alice", set("approvals.config.set", 0));
    assert_eq!(
        code(decide(&mut world, "alice", approve(&id, Scope::Admin))),
        "approval_own"
    );
    let other = stage(&mut world, "alice", set("limits.peers", 5));
    decide(&mut world, "bob", approve(&other, Scope::Admin)).unwrap();
    assert_eq!(world.state.mesh.settings().peers_max, 5);
    assert_eq!(
        code(decide(&mut world, "bob", approve(&id, Scope::Admin))),
        "approval_stale",
        "the settings have changed"
    );
}

#[test]
fn internal_commands_need_no_approval() {
    let mut world = world(Approvers::TwoAdmins);
    let mut proposal = world.proposal(drain(1));
    proposal.origin = Origin::system("drain", NodeId(1), 0);
    std::assert_matches!(world.propose(proposal).unit.outcome, Outcome::Applied { .. });
}

#[test]
fn retried_request_and_approval_are_replayed() {
    let mut world = world(Approvers::Operator);
    let mut request = by(&world, "alice", drain(1));
    request.origin.idempotency = key("k", 1);
    let first = world.propose(request.clone());
    let Outcome::Staged { approval: id, .. } = &first.unit.outcome else {
        panic!("{first:?}")
    };
    let replayed = Outcome::Replayed {
        of: first.unit.position.revision,
    };
    assert_eq!(world.propose(request.clone()).unit.outcome, replayed);
    let mut decision = by(&world, "bob", approve(id, Scope::Operate));
    decision.origin.idempotency = key("d", 2);
    let decided = world.propose(decision.clone());
    std::assert_matches!(decided.unit.outcome, Outcome::Applied { .. });
    let replayed_decision = Outcome::Replayed {
        of: decided.unit.position.revision,
    };
    assert_eq!(world.propose(decision).unit.outcome, replayed_decision);
    assert_eq!(
        world.propose(request).unit.outcome,
        replayed,
        "also after it was carried out"
    );
    assert_eq!(
        code(decide(&mut world, "bob", approve(id, Scope::Operate))),
        "approval_finished",
        "without the key"
    );
    assert_eq!(world.state.mesh.operation_count(), 1);
}

#[test]
fn duplicate_request_is_staged_once() {
    let mut world = world(Approvers::Operator);
    let id = stage(&mut world, "alice", drain(1));
    let again = ask(&mut world, "alice", drain(1));
    assert_eq!(
        again.unit.outcome,
        Outcome::Staged {
            approval: id.clone(),
            changes: vec![],
            events: vec![]
        }
    );
    assert_ne!(
        stage(&mut world, "carol", drain(1)),
        id,
        "another requester gets a separate request"
    );
    world.run(label(1, "x")).unwrap();
    assert_ne!(
        stage(&mut world, "alice", drain(1)),
        id,
        "a stale request is not reused"
    );
}

#[test]
fn pending_requests_of_one_principal_leave_room_for_another() {
    let mut world = world(Approvers::Operator);
    world.run(set("limits.approvals_pending", 2)).unwrap();
    stage(&mut world, "alice", drain(1));
    stage(&mut world, "alice", drain(2));
    stage(&mut world, "bob", drain(3));
    let full = ask(&mut world, "bob", drain(1));
    std::assert_matches!(
        full.unit.outcome,
        Outcome::Rejected(Rejection::ResourceExhausted { .. }),
        "{full:?}"
    );
}

#[test]
fn pending_and_retained_requests_are_limited() {
    let mut world = world(Approvers::Operator);
    world.run(set("limits.approvals_pending", 2)).unwrap();
    world.run(set("limits.approvals", 2)).unwrap();
    let one = stage(&mut world, "alice", drain(1));
    stage(&mut world, "alice", drain(2));
    let full = ask(&mut world, "alice", drain(3));
    std::assert_matches!(
        &full.unit.outcome,
        Outcome::Rejected(Rejection::ResourceExhausted {
            measured: 2,
            limit: 2,
            ..
        }),
        "{full:?}"
    );
    decide(&mut world, "alice", reject(&one, Scope::Operate)).unwrap();
    stage(&mut world, "alice", drain(3));
    assert!(world.state.mesh.approval(&one).is_none(), "ended ones make room");
    assert_eq!(world.state.mesh.approval_count(), 2);
    assert_eq!(world.reload().head_row(), world.state.head_row());
}

#[test]
fn dry_run_reports_required_approvers() {
    let world = world(Approvers::Admin);
    let proposal = by(&world, "alice", drain(1));
    let shown = preview(&world.state, &proposal);
    assert_eq!(shown.approvers, Approvers::Admin);
    let meshkit_statemachine::ApplyOutcome::Recorded(recorded) = dry_run(&world.state, &proposal) else {
        panic!()
    };
    assert!(
        recorded
            .unit
            .changes()
            .iter()
            .any(|change| matches!(&change.after, Some(Record::Peer(_))))
    );
    let other = preview(&world.state, &by(&world, "alice", label(1, "x")));
    assert_eq!(other.approvers, Approvers::None);
}

#[test]
fn previewed_effects_match_executed_effects() {
    let mut world = world(Approvers::Operator);
    let id = stage(&mut world, "alice", drain(1));
    let approval = world.state.mesh.approval(&id).unwrap().clone();
    let shown = staging::replan(&world.state.mesh, &approval).unwrap();
    let recorded = ask(&mut world, "bob", approve(&id, Scope::Operate));
    for put in &shown.puts {
        let done = recorded
            .unit
            .changes()
            .iter()
            .filter_map(|change| change.after.as_ref());
        assert!(done.clone().any(|after| after.kind() == put.kind()), "{put:?}");
    }
    assert_eq!(recorded.unit.changes().len(), shown.puts.len() + 1);
}

#[test]
fn revision_precondition_is_checked_only_at_staging() {
    let mut world = world(Approvers::Operator);
    let mut request = by(&world, "alice", drain(1));
    request.conditions = Conditions {
        if_revision: Some(world.state.mesh.position().revision),
        ..Conditions::default()
    };
    let Outcome::Staged { approval: id, .. } = &world.propose(request).unit.outcome else {
        panic!()
    };
    world.run(label(2, "x")).unwrap();
    decide(&mut world, "bob", approve(id, Scope::Operate)).unwrap();
    assert_eq!(status(&world, 1), PeerStatus::Draining);
}

#[test]
fn new_reason_of_a_repeated_request_voids_the_approvals_so_far() {
    let mut world = world(Approvers::TwoAdmins);
    let id = stage(&mut world, "alice", drain(1));
    decide(&mut world, "bob", approve(&id, Scope::Admin)).unwrap();
    let mut repeated = by(&world, "alice", drain(1));
    repeated.origin.reason = "another cause".to_owned();
    world.propose(repeated);
    assert!(
        decide(&mut world, "carol", approve(&id, Scope::Admin))
            .unwrap()
            .is_pending()
    );
    let approved = decide(&mut world, "bob", approve(&id, Scope::Admin)).unwrap();
    assert_eq!(
        (approved.state, approved.origin.reason.as_str()),
        (ApprovalState::Approved, "another cause")
    );
}

#[test]
fn repeated_request_changes_nothing_at_feature_level_3() {
    let mut world = World::at_level(3);
    world.run(set("approvals.config.set", 1)).unwrap();
    stage(&mut world, "alice", set("limits.peers", 7));
    let mut repeated = by(&world, "alice", set("limits.peers", 7));
    repeated.origin.reason = "another cause".to_owned();
    assert!(world.propose(repeated).unit.changes().is_empty());
}
