//! The commands of callers with limited scopes.

use std::fmt::Write as _;

use statemachine::{
    BeginLimitedSession, BeginSession, CancelOperation, CordonPeer, DrainPeer, DrainPeerWithTerms, DrainPeers,
    HoldAction, HoldShard, LIMITED_SCOPES_MAX, LimitedChange, MoveShard, PatchPeer, SetRebalancePolicy, UndrainPeer,
    codec::{self, Format},
    record::{Approvers, SessionScope, ShardId},
};

use super::*;
use crate::encodings::{golden, hex};

fn session(scopes: usize) -> BeginLimitedSession {
    BeginLimitedSession {
        begin: BeginSession {
            id: Hash([7; 32]),
            held: SessionScope::Read,
            expires_ms: 1,
        },
        limited: vec!["mesh.operate:service/shop".to_owned(); scopes],
    }
}

fn drain_all(services: &[&str]) -> LimitedChange {
    let drain = DrainPeers {
        selector: "!spare".to_owned(),
        at_once: 1,
        deadline_ms: None,
        forced: false,
        expected: Vec::new(),
    };
    LimitedChange::DrainMany(drain, services.iter().map(|id| id.parse().unwrap()).collect())
}

fn changes() -> [LimitedChange; 4] {
    let (id, deadline_ms, forced) = (peer_id(0), Some(60_000), false);
    let shard = ShardId {
        namespace: orders(),
        index: 0,
    };
    [
        LimitedChange::Move(MoveShard {
            id: shard,
            to: peer_id(1),
        }),
        LimitedChange::Drain(DrainPeer { id: id.clone() }),
        LimitedChange::DrainWithTerms(DrainPeerWithTerms {
            id,
            deadline_ms,
            forced,
        }),
        drain_all(&["shop"]),
    ]
}

#[test]
fn limited_moves_and_drains_need_the_approvals_of_their_namespaces() {
    let world = &mut shop(1, 0);
    start(world, 0);
    let approvers =
        |world: &World| changes().map(|change| Command::from(change).handler().approvers(&world.state.mesh));
    assert_eq!(approvers(world), [Approvers::None; 4]);
    let rebalance = RebalancePolicy {
        approvals: Approvers::Admin,
        ..RebalancePolicy::default()
    };
    run(
        world,
        SetRebalancePolicy {
            id: orders(),
            policy: None,
            rebalance,
        },
    );
    assert_eq!(approvers(world), [Approvers::Admin; 4]);
    let unlimited = Command::from(DrainPeer { id: peer_id(0) });
    assert_eq!(unlimited.handler().approvers(&world.state.mesh), Approvers::None);
}

#[test]
fn limited_selector_matches_only_the_peers_of_its_services() {
    let world = &mut shop(1, 0);
    create_carts(world);
    start(world, 0);
    run(world, join_service(1, "carts"));
    run(world, register(2));
    assert_eq!(refusal(world, drain_all(&[])), "nothing_selected");
    run(world, drain_all(&["shop"]));
    assert_eq!(Vec::from_iter(world.state.mesh.peers_queued_for_drain()), [&peer_id(0)]);
}

#[test]
fn session_keeps_its_limited_scopes_across_a_restart() {
    let world = &mut World::new();
    assert_eq!(refusal(world, session(LIMITED_SCOPES_MAX + 1)), "invalid_argument");
    run(world, session(1));
    assert_eq!(
        world.reload().mesh.session(Hash([7; 32])).unwrap().limited,
        session(1).limited
    );
}

#[test]
fn encodings_of_limited_scopes() {
    let (mut world, mut text) = (World::at_level(4), String::new());
    for command in changes().map(Command::from).into_iter().chain([session(1).into()]) {
        assert_eq!(
            refusal(&mut World::at_level(3), command.clone()),
            "feature_level_too_low"
        );
        let encoded = hex(&codec::encode(Format::Entry, &command));
        let recorded = world.propose(world.proposal(command));
        writeln!(text, "{} {encoded} {}", recorded.unit.action, hex(&recorded.bytes)).unwrap();
    }
    golden("level-4-limited-scopes.txt", &text);
}

#[test]
fn encodings_of_limited_changes_at_level_5() {
    let patch = PatchPeer {
        id: peer_id(0),
        labels: [("rack".into(), "1".into())].into(),
        metadata: [].into(),
        remove_labels: Vec::new(),
        remove_metadata: Vec::new(),
    };
    let (id, hold) = ("orders/0".parse().unwrap(), HoldAction::Disable);
    let mut text = String::new();
    for change in [
        LimitedChange::Hold(HoldShard { id, hold }),
        LimitedChange::Patch(patch),
        LimitedChange::Cancel(CancelOperation {
            id: "op-1".parse().unwrap(),
        }),
        LimitedChange::Undrain(UndrainPeer { id: peer_id(0) }),
        LimitedChange::Cordon(CordonPeer { id: peer_id(0) }),
    ] {
        let command = Command::from(change);
        writeln!(
            text,
            "{} {}",
            command.handler().action(),
            hex(&codec::encode(Format::Entry, &command))
        )
        .unwrap();
        assert_eq!(refusal(&mut World::at_level(4), command), "feature_level_too_low");
    }
    golden("level-5-limited-scopes.txt", &text);
}
