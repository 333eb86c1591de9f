//! Namespaces, shards, moves, and the drains that wait for them. Placements are hard-coded, so that planner changes do
//! not affect these texts.

use meshkit_statemachine::{
    AdvanceDrain, AdvanceReshape, ApproveStaged, BeginMoves, CancelOperation, CordonPeer, CreateNamespace,
    DeleteNamespace, DeregisterPeer, DrainPeer, DrainPeerWithTerms, EndMoveStep, ExpireDrain, HoldAction, HoldShard,
    MoveShard, NamespaceId, ObservePeers, OperationId, Outcome, PatchPeer, PeerId, PlaceCopies, Placement,
    ReshapeNamespace, Revision, SetNamespacePolicy, ShapeNamespace, StepEnd, UncordonPeer, UndrainPeer,
    record::{
        Attributes, FencingToken, Health, MoveCause, MoveStep, NamespacePolicy, NamespaceSpec, ReshapeTarget, Scope,
        Shard, ShardId, StrategyKind,
    },
};

use super::{
    Script,
    mesh::{drain_of, set},
};
use crate::world::{peer_id, register};

fn id(name: &str) -> NamespaceId {
    NamespaceId::new(name).unwrap()
}

fn shard_id(index: u32) -> ShardId {
    let namespace = id("orders");
    ShardId { namespace, index }
}

fn spec(shards: u32, replicas: u32) -> NamespaceSpec {
    NamespaceSpec {
        strategy: StrategyKind::Rendezvous,
        region: String::new(),
        peers: String::new(),
        shards,
        replicas,
        policy: NamespacePolicy::default(),
    }
}

fn create(script: &mut Script, name: &str, spec: NamespaceSpec) {
    script.run(CreateNamespace { id: id(name), spec });
}

fn operation(script: &Script, name: &str) -> OperationId {
    let namespace = script.world.state.mesh.namespace(&id(name)).unwrap();
    namespace.operation.clone().unwrap()
}

/// Runs one batch of a namespace's operation, with the owner and the replica of each new shard.
fn shape(script: &mut Script, name: &str, placements: &[(u8, Option<u8>)]) {
    let operation = operation(script, name);
    let done = script.world.state.mesh.operation(&operation).unwrap().done;
    let placements = placements.iter().map(|(owner, copy)| Placement {
        owner: Some(peer_id(*owner)),
        replicas: copy.iter().map(|copy| peer_id(*copy)).collect(),
    });
    script.run(ShapeNamespace {
        operation,
        done,
        placements: placements.collect(),
    });
}

/// Registers peers 1 to 4, and creates `orders` with owners on the first two and replicas on the third.
fn orders(script: &mut Script) {
    for peer in 1..=4 {
        script.run(register(peer));
    }
    create(script, "orders", spec(4, 1));
    shape(
        script,
        "orders",
        &[(1, Some(3)), (1, Some(3)), (2, Some(3)), (2, Some(1))],
    );
}

fn observe(script: &mut Script, peers: &[u8], from: Health, to: Health) {
    let seen = peers.iter().map(|peer| (peer_id(*peer), from, to)).collect();
    script.run(ObservePeers { seen });
}

fn shard(script: &Script, index: u32) -> Shard {
    script.world.state.mesh.shard(&shard_id(index)).unwrap().clone()
}

fn send(script: &mut Script, index: u32, to: u8) -> Outcome {
    script.run(MoveShard {
        id: shard_id(index),
        to: peer_id(to),
    })
}

fn hold(script: &mut Script, index: u32, hold: HoldAction) {
    let id = shard_id(index);
    script.run(HoldShard { id, hold });
}

/// Ends the current step of a shard's move.
fn end(script: &mut Script, index: u32, end: StepEnd, by: Option<(PeerId, FencingToken)>) {
    let moving = shard(script, index).moving.unwrap();
    let (begun, step) = (moving.begun, moving.step);
    let id = shard_id(index);
    script.run(EndMoveStep {
        id,
        begun,
        step,
        end,
        by,
    });
}

pub(super) fn namespaces(script: &mut Script) {
    script.title("namespaces");
    let policy = |policy| NamespaceSpec { policy, ..spec(4, 0) };
    let default = NamespacePolicy::default();
    for spec in [
        spec(0, 0),
        spec(4, 7),
        policy(NamespacePolicy {
            moves_max: 0,
            ..default
        }),
        policy(NamespacePolicy { step_ms: 0, ..default }),
        policy(NamespacePolicy {
            moved_permille_max: 1_001,
            ..default
        }),
        NamespaceSpec {
            region: "a b".into(),
            ..spec(4, 0)
        },
        NamespaceSpec {
            peers: "x".repeat(513),
            ..spec(4, 0)
        },
        NamespaceSpec {
            peers: "a=b=c".into(),
            ..spec(4, 0)
        },
    ] {
        create(script, "orders", spec);
    }
    orders(script);
    create(script, "orders", spec(4, 1));
    set(script, &[("limits.shards", 5)]);
    create(script, "carts", spec(4, 0));
    set(script, &[("limits.shards", 50), ("limits.namespaces", 1)]);
    create(script, "carts", spec(4, 0));
    set(script, &[("limits.namespaces", 10)]);
    create(script, "carts", spec(4, 0));
    shape(script, "carts", &[(1, None)]);
    shape(script, "carts", &[(1, Some(2))]);
    let delete = |name, forced| DeleteNamespace { id: id(name), forced };
    script.run(delete("carts", true));
    let making = operation(script, "carts");
    script.run(CancelOperation { id: making.clone() });
    script.run(CancelOperation { id: making });
    shape(script, "carts", &[]);
    script.run(delete("orders", false));
    let policy = NamespacePolicy {
        moves_max: 0,
        ..default
    };
    script.run(SetNamespacePolicy {
        id: id("orders"),
        policy,
    });
    script.run(SetNamespacePolicy { id: id("none"), policy });
    observe(script, &[1, 2], Health::Unknown, Health::Alive);
    script.run(delete("orders", true));
    // The namespace keeps its name until all leases have expired.
    shape(script, "orders", &[]);
    shape(script, "orders", &[]);
    script.world.now_ms += 600_000;
    shape(script, "orders", &[]);
}

pub(super) fn moves(script: &mut Script) {
    script.title("shards and moves");
    orders(script);
    hold(script, 0, HoldAction::Disable);
    for refused in [HoldAction::Pause, HoldAction::Resume] {
        hold(script, 0, refused);
    }
    send(script, 0, 4);
    hold(script, 0, HoldAction::Enable);
    hold(script, 0, HoldAction::Pause);
    hold(script, 0, HoldAction::Enable);
    hold(script, 0, HoldAction::Resume);
    hold(script, 9, HoldAction::Pause);
    send(script, 0, 1);
    script.run(CordonPeer { id: peer_id(4) });
    send(script, 0, 4);
    script.run(UncordonPeer { id: peer_id(4) });
    observe(script, &[4], Health::Unknown, Health::Dead);
    send(script, 0, 4);
    observe(script, &[4], Health::Dead, Health::Alive);
    observe(script, &[1, 2, 3], Health::Unknown, Health::Alive);
    for setting in ["limits.moves", "limits.moves_per_peer"] {
        set(script, &[(setting, 1)]);
        send(script, 0, 4);
        send(script, 1, 4);
        end(script, 0, StepEnd::Cancelled, None);
        set(script, &[(setting, 100)]);
    }
    let policy = NamespacePolicy {
        moves_max: 1,
        ..NamespacePolicy::default()
    };
    script.run(SetNamespacePolicy {
        id: id("orders"),
        policy,
    });
    send(script, 0, 4);
    send(script, 1, 4);
    let token = script.world.state.mesh.token(&shard(script, 0));
    let stale = FencingToken { shard: 0, ..token };
    end(script, 0, StepEnd::Acknowledged, Some((peer_id(1), token)));
    end(script, 0, StepEnd::Acknowledged, Some((peer_id(4), stale)));
    hold(script, 0, HoldAction::Pause);
    for (index, begun) in [(0, 1), (1, 0)] {
        script.run(EndMoveStep {
            id: shard_id(index),
            begun: Revision(begun),
            step: MoveStep::Stopping,
            end: StepEnd::TimedOut,
            by: None,
        });
    }
    let epoch = shard(script, 1).epoch;
    script.run(BeginMoves {
        moves: vec![(shard_id(1), epoch, peer_id(4), MoveCause::Died); 501],
        operation: None,
    });
    script.run(PlaceCopies {
        copies: vec![(shard_id(1), 1, Vec::new()); 501],
    });
    // Peers that the namespace does not select.
    let peers = "tier=front".to_owned();
    create(script, "carts", NamespaceSpec { peers, ..spec(1, 0) });
    let labels: Attributes = [("tier".to_owned(), "front".to_owned())].into();
    script.run(PatchPeer {
        id: peer_id(1),
        labels,
        metadata: Attributes::new(),
        remove_labels: Vec::new(),
        remove_metadata: Vec::new(),
    });
    shape(script, "carts", &[(1, None)]);
    let namespace = id("carts");
    script.run(MoveShard {
        id: ShardId { namespace, index: 0 },
        to: peer_id(2),
    });
}

pub(super) fn reshapes(script: &mut Script) {
    script.title("namespaces that are described anew");
    orders(script);
    let owners = |owners: &[u16]| ReshapeTarget {
        before: spec(4, 1),
        peers: vec![peer_id(1), peer_id(2), peer_id(4)],
        owners: owners.to_vec(),
    };
    let reshape = |spec, target, moved_permille_max| ReshapeNamespace {
        id: id("orders"),
        spec,
        target,
        moved_permille_max,
    };
    let ring = || NamespaceSpec {
        strategy: StrategyKind::Ring,
        ..spec(4, 1)
    };
    script.run(reshape(spec(5, 1), owners(&[0; 5]), None));
    script.run(reshape(ring(), owners(&[0; 3]), None));
    script.run(reshape(ring(), owners(&[9; 4]), None));
    script.run(reshape(ring(), owners(&[ReshapeTarget::NO_OWNER; 4]), None));
    script.run(reshape(ring(), owners(&[1, 1, 0, 0]), Some(10)));
    script.run(CordonPeer { id: peer_id(4) });
    script.run(reshape(ring(), owners(&[2; 4]), Some(1_000)));
    script.run(reshape(ring(), owners(&[1, 0, 1, 1]), Some(1_000)));
    let operation = operation(script, "orders");
    for (step, done, over) in [(1, 0, false), (0, 1, false)] {
        script.run(AdvanceReshape {
            operation: operation.clone(),
            step,
            before: 0,
            done,
            over,
        });
    }
    script.run(DeleteNamespace {
        id: id("orders"),
        forced: true,
    });
    script.run(CancelOperation { id: operation });
}

pub(super) fn drains(script: &mut Script) {
    script.title("drains that wait for shards");
    orders(script);
    observe(script, &[1, 2, 3, 4], Health::Unknown, Health::Alive);
    let drain = |peer, deadline_ms, forced| DrainPeerWithTerms {
        id: peer_id(peer),
        deadline_ms,
        forced,
    };
    script.run(DeregisterPeer { id: peer_id(1) });
    hold(script, 0, HoldAction::Pause);
    script.run(drain(1, Some(900_000), false));
    let first = drain_of(script, 1);
    let advance = |operation: &OperationId, step| AdvanceDrain {
        operation: operation.clone(),
        step,
    };
    script.run(advance(&first, 1));
    send(script, 1, 4);
    end(script, 1, StepEnd::Acknowledged, None);
    end(script, 1, StepEnd::Acknowledged, None);
    hold(script, 0, HoldAction::Resume);
    send(script, 0, 4);
    end(script, 0, StepEnd::TimedOut, None);
    // Remove the last peers that could take shards.
    for peer in [2, 4] {
        script.run(CordonPeer { id: peer_id(peer) });
    }
    script.run(drain(3, None, false));
    script.run(drain(3, None, true));
    let third = drain_of(script, 3);
    for step in [1, 2] {
        script.run(advance(&third, step));
    }
    script.run(UndrainPeer { id: peer_id(3) });
    for peer in [2, 4] {
        script.run(UncordonPeer { id: peer_id(peer) });
    }
    for index in [0, 1] {
        send(script, index, 2);
        end(script, index, StepEnd::Acknowledged, None);
        end(script, index, StepEnd::Acknowledged, None);
    }
    // Only a replica remains.
    script.run(advance(&first, 1));
    script.world.now_ms += 900_000;
    script.run(ExpireDrain { operation: first });
    script.run(drain(1, Some(900_000), false));
    let version = shard(script, 3).meta.version;
    script.run(PlaceCopies {
        copies: vec![(shard_id(3), version, vec![peer_id(4)])],
    });
    let again = drain_of(script, 1);
    for step in [1, 2] {
        script.run(advance(&again, step));
    }
    // This request's effects change, because its peer's shards change after staging.
    set(script, &[("approvals.peers.drain", 1)]);
    let Outcome::Staged { approval, .. } = script.run_as("bob", "", DrainPeer { id: peer_id(4) }) else {
        panic!("the request was not staged")
    };
    send(script, 2, 4);
    end(script, 2, StepEnd::Acknowledged, None);
    end(script, 2, StepEnd::Acknowledged, None);
    let scope = Scope::Operate;
    script.run_as("carol", "", ApproveStaged { id: approval, scope });
}

pub(super) fn moves_that_drains_wait_for(script: &mut Script) {
    script.title("moves that drains wait for");
    script.run(register(5));
    orders(script);
    observe(script, &[1, 2, 3, 4, 5], Health::Unknown, Health::Alive);
    send(script, 0, 4);
    for peer in [1, 3, 4] {
        script.run(DrainPeerWithTerms {
            id: peer_id(peer),
            deadline_ms: None,
            forced: false,
        });
    }
    end(script, 0, StepEnd::Acknowledged, None);
    end(script, 0, StepEnd::Acknowledged, None);
}
