//! Peers, drains, clusters, settings and approvals.

use meshkit_statemachine::{
    AdvanceDrain, AdvanceDrainPeers, ApplyCluster, ApprovalId, ApproveStaged, BeginSession, CancelOperation,
    CheckpointAudit, ClusterId, Command, CompactHistory, Conditions, CordonPeer, DemoteCluster, DeregisterPeer,
    DrainPeer, DrainPeerWithTerms, DrainPeers, EndStaged, ExpireDrain, FinalizeUpgrade, Hash, Idempotency, MeshId,
    NodeAction, NodeId, ObservePeers, OperationId, Outcome, PatchPeer, PeerId, PromoteCluster, RecordChange,
    RecordRefusals, Refusal, RegisterPeer, RejectStaged, RestoreMesh, Revision, RollbackConfig, SetConfig, TimelineId,
    UncordonPeer, UndrainPeer,
    record::{Attributes, ClusterPhase, ClusterSpec, Fencing, Health, Overrides, PeerSpec, Scope, SessionScope},
};

use super::Script;
use crate::world::{peer_id, register};

fn attributes(pairs: &[(&str, &str)]) -> Attributes {
    pairs
        .iter()
        .map(|(key, value)| ((*key).to_owned(), (*value).to_owned()))
        .collect()
}

/// Returns `count` attributes.
fn many(count: usize) -> Attributes {
    (0..count).map(|n| (format!("k{n}"), "v".to_owned())).collect()
}

fn peer_spec() -> PeerSpec {
    let Command::RegisterPeer(RegisterPeer { spec, .. }) = register(1) else {
        panic!("it registers a peer")
    };
    spec
}

pub(super) fn set(script: &mut Script, pairs: &[(&str, u64)]) {
    let set = pairs.iter().map(|(name, value)| ((*name).to_owned(), *value)).collect();
    let reset = Vec::new();
    script.run(SetConfig { set, reset });
}

fn reset(names: &[&str]) -> SetConfig {
    SetConfig {
        set: Overrides::new(),
        reset: names.iter().map(|name| (*name).to_owned()).collect(),
    }
}

fn patch(labels: Attributes, remove: &[&str]) -> PatchPeer {
    PatchPeer {
        id: peer_id(1),
        labels,
        metadata: Attributes::new(),
        remove_labels: remove.iter().map(|key| (*key).to_owned()).collect(),
        remove_metadata: Vec::new(),
    }
}

/// Returns the operation that drains a peer.
pub(super) fn drain_of(script: &Script, peer: u8) -> OperationId {
    script
        .world
        .state
        .mesh
        .peer(&peer_id(peer))
        .unwrap()
        .operation
        .clone()
        .unwrap()
}

fn newest(script: &Script) -> OperationId {
    let mut operations = script.world.state.mesh.operations_before(None);
    operations.next().unwrap().id.clone()
}

/// Runs the commands that every level supports.
pub(super) fn every_level(script: &mut Script) {
    peers(script);
    conditions(script);
    drains_of_one(script);
    clusters(script);
    settings(script);
    trail(script);
}

fn peers(script: &mut Script) {
    script.title("peers");
    let endpoints = |endpoint: &str| PeerSpec {
        endpoints: vec![endpoint.to_owned()],
        ..peer_spec()
    };
    let labels = |labels: Attributes| PeerSpec { labels, ..peer_spec() };
    for spec in [
        PeerSpec {
            role: "a b".into(),
            ..peer_spec()
        },
        PeerSpec {
            endpoints: Vec::new(),
            ..peer_spec()
        },
        PeerSpec {
            endpoints: vec!["h:1".into(); 17],
            ..peer_spec()
        },
        endpoints(&"h".repeat(300)),
        endpoints("host"),
        endpoints("host:0"),
        endpoints("ho st:1"),
        labels(many(65)),
        labels(attributes(&[("k", "a\nb")])),
        labels(attributes(&[("-k", "v")])),
        PeerSpec {
            weight: 0,
            ..peer_spec()
        },
    ] {
        script.run(RegisterPeer { id: peer_id(1), spec });
    }
    script.run(register(1));
    script.run(register(1));
    script.run(patch(attributes(&[("a", "b")]), &["a"]));
    script.run(patch(Attributes::new(), &["-a"]));
    script.run(DeregisterPeer { id: peer_id(9) });
    script.run(CordonPeer { id: peer_id(1) });
    script.run(UncordonPeer { id: peer_id(1) });
}

fn conditions(script: &mut Script) {
    script.title("conditions and requests");
    let cordon = |id: u8| Command::from(CordonPeer { id: peer_id(id) });
    for (id, if_match, if_absent, if_revision) in [
        (1, Some("e-1"), false, None),
        (9, Some("e-1"), false, None),
        (1, None, true, None),
        (1, None, false, Some(Revision(1))),
    ] {
        let mut proposal = script.world.proposal(cordon(id));
        proposal.conditions = Conditions {
            if_match: if_match.map(str::to_owned),
            if_absent,
            if_revision,
        };
        script.propose(proposal);
    }
    for (reason, ticket, key) in [
        ("r".repeat(1_025), "", None),
        (String::new(), &*"t".repeat(129), None),
        (String::new(), "", Some("")),
        (String::new(), "", Some("one")),
        (String::new(), "", Some("01HF7TWYC00000000000000000")),
    ] {
        let mut proposal = script.world.proposal(cordon(1));
        proposal.origin.reason = reason;
        proposal.origin.ticket = ticket.to_owned();
        proposal.origin.idempotency = key.map(|key| Idempotency {
            key: key.to_owned(),
            request: Hash([1; 32]),
        });
        script.propose(proposal);
    }
    for request in [1, 2] {
        let mut proposal = script.world.proposal(cordon(1));
        let (key, request) = ("one".to_owned(), Hash([request; 32]));
        proposal.origin.idempotency = Some(Idempotency { key, request });
        script.propose(proposal);
    }
    script.run(UncordonPeer { id: peer_id(1) });
}

fn drains_of_one(script: &mut Script) {
    script.title("the drain of a peer");
    script.run_as("alice", "kernel", DrainPeer { id: peer_id(1) });
    let operation = drain_of(script, 1);
    script.run(CordonPeer { id: peer_id(1) });
    script.run(DeregisterPeer { id: peer_id(1) });
    for step in [5, 1, 2, 2] {
        let operation = operation.clone();
        script.run(AdvanceDrain { operation, step });
    }
    script.run(CancelOperation { id: operation });
    let id = OperationId::nth(script.world.state.mesh.position(), 1);
    script.run(CancelOperation { id });
    script.run(UndrainPeer { id: peer_id(1) });
    script.run(DrainPeer { id: peer_id(1) });
    script.run_as("bob", "", UndrainPeer { id: peer_id(1) });
}

fn cluster_spec() -> ClusterSpec {
    ClusterSpec {
        region: "eu".into(),
        priority: 10,
        fencing: Fencing::Manual,
        replication_endpoints: Vec::new(),
        owners: vec!["sre".into()],
        annotations: Attributes::new(),
    }
}

fn clusters(script: &mut Script) {
    script.title("clusters");
    let id = |id: &str| ClusterId::new(id).unwrap();
    let owners = |owners: Vec<String>| ClusterSpec {
        owners,
        ..cluster_spec()
    };
    let endpoints = |replication_endpoints: Vec<String>| ClusterSpec {
        replication_endpoints,
        ..cluster_spec()
    };
    for spec in [
        ClusterSpec {
            priority: 1_001,
            ..cluster_spec()
        },
        owners(Vec::new()),
        owners(vec!["o".into(); 17]),
        owners(vec![" ".into()]),
        endpoints(vec!["h:1".into(); 17]),
        endpoints(vec!["h".into()]),
        cluster_spec(),
    ] {
        let (id, state) = (id("eu"), None);
        script.run(ApplyCluster { id, spec, state });
    }
    for (name, state) in [("c1", ClusterPhase::Passive), ("eu", ClusterPhase::Active)] {
        let (id, spec, state) = (id(name), cluster_spec(), Some(state));
        script.run(ApplyCluster { id, spec, state });
    }
    script.run(PromoteCluster { id: id("eu") });
    script.run(PromoteCluster { id: id("us") });
    script.run(DemoteCluster { id: id("c1") });
}

fn settings(script: &mut Script) {
    script.title("settings");
    for (name, value) in [
        ("limits.nothing\n", 1),
        ("limits.peers", 0),
        ("retention.idempotency_key", 1),
        ("approvals.peers.drain", 9),
        ("presence.silent_percent", 101),
    ] {
        set(script, &[(name, value)]);
    }
    script.run(reset(&["limits.nothing"]));
    script.run(SetConfig {
        set: [("limits.peers".to_owned(), 5)].into(),
        reset: vec!["limits.peers".into()],
    });
    script.run(RollbackConfig {
        to: Revision(1),
        overrides: [("limits.nothing".to_owned(), 1)].into(),
    });
    set(
        script,
        &[
            ("limits.peers", 1),
            ("limits.clusters", 1),
            ("limits.operations_running", 1),
        ],
    );
    script.run(register(2));
    script.run(ApplyCluster {
        id: ClusterId::new("us").unwrap(),
        spec: cluster_spec(),
        state: None,
    });
    set(script, &[("limits.peers", 100)]);
    script.run(register(2));
    script.run(DrainPeer { id: peer_id(1) });
    script.run(DrainPeer { id: peer_id(2) });
    script.run(UndrainPeer { id: peer_id(1) });
    script.run(reset(&["limits.operations_running"]));
}

fn trail(script: &mut Script) {
    script.title("trail, levels and timelines");
    let signed = |revision, bytes| CheckpointAudit {
        revision: Revision(revision),
        hash: Hash([1; 32]),
        node: NodeId(1),
        certificate: vec![1; bytes],
        signature: vec![2],
    };
    script.run(signed(2, 5_000));
    script.run(signed(2, 1));
    let refusal = Refusal {
        actor: "bob".into(),
        action: "peers.drain".into(),
        target: "peer/p1".into(),
        code: "scope_missing".into(),
        request_id: String::new(),
        transport: "h2".into(),
        node: NodeId(1),
        refused_wall_ms: 0,
    };
    script.run(RecordRefusals {
        refusals: vec![refusal; 257],
        suppressed: 0,
    });
    let mesh = || MeshId::new("m1").unwrap();
    script.run(FinalizeUpgrade { mesh: mesh(), to: 0 });
    script.run(crate::world::init());
    script.run(CompactHistory {
        mesh: mesh(),
        to: Revision(9_000),
        to_mesh_time_ms: 0,
    });
    let used = script.world.state.mesh.position().timeline;
    for (mesh, cluster, timeline) in [
        ("m2", "c9", TimelineId(9)),
        ("m1", "c1", TimelineId(9)),
        ("m1", "c9", used),
    ] {
        script.run(RestoreMesh {
            mesh: MeshId::new(mesh).unwrap(),
            cluster: ClusterId::new(cluster).unwrap(),
            timeline,
        });
    }
}

fn drain_many(selector: &str, at_once: u32, forced: bool) -> DrainPeers {
    DrainPeers {
        selector: selector.to_owned(),
        at_once,
        deadline_ms: None,
        forced,
        expected: Vec::new(),
    }
}

pub(super) fn drains(script: &mut Script) {
    script.title("drains on terms, and of several peers");
    for peer in 1..=5 {
        script.run(register(peer));
    }
    let on_terms = |peer, deadline_ms, forced| DrainPeerWithTerms {
        id: peer_id(peer),
        deadline_ms,
        forced,
    };
    script.run(on_terms(1, Some(1), false));
    set(script, &[("policy.peers_active_min", 5)]);
    script.run(on_terms(1, None, false));
    script.run(reset(&["policy.peers_active_min"]));
    script.run(on_terms(1, Some(5_000), false));
    script.run(on_terms(1, None, true));
    script.run(on_terms(2, Some(5_000), false));
    let early = drain_of(script, 2);
    script.run(ExpireDrain { operation: early });
    script.world.now_ms += 5_000;
    for peer in [1, 2] {
        let operation = drain_of(script, peer);
        script.run(ExpireDrain { operation });
    }
    for selector in [
        "",
        &"x".repeat(513),
        "zone=a,,",
        "zone=a=b",
        "zone)",
        "zone within (a)",
        &vec!["a"; 33].join(","),
        "zone=b",
    ] {
        script.run(drain_many(selector, 1, false));
    }
    script.run(drain_many("zone=a", 0, false));
    set(script, &[("limits.drain_peers", 4)]);
    script.run(drain_many("zone=a", 2, false));
    script.run(reset(&["limits.drain_peers"]));
    script.run(DrainPeers {
        expected: vec![peer_id(1)],
        ..drain_many("zone=a", 2, false)
    });
    script.run(drain_many("zone=a", 2, false));
    let forced = DrainPeers {
        deadline_ms: Some(10_000),
        ..drain_many("zone=a", 4, true)
    };
    script.run(forced.clone());
    let operation = newest(script);
    script.run(AdvanceDrainPeers {
        operation: operation.clone(),
        round: 0,
    });
    script.run(drain_many("zone=a", 4, true));
    script.run(CancelOperation { id: operation.clone() });
    script.run(AdvanceDrainPeers { operation, round: 1 });
    // One drain leaves a cluster its last peer, which comes back, and one drain misses its deadline.
    script.run(register(6));
    script.run(drain_many("zone=a", 5, true));
    let operation = newest(script);
    for round in 0..3 {
        let operation = operation.clone();
        script.run(AdvanceDrainPeers { operation, round });
        script.run(UndrainPeer { id: peer_id(1) });
    }
    script.run(CancelOperation { id: operation });
    script.run(forced);
    let operation = newest(script);
    script.world.now_ms += 10_000;
    script.run(ExpireDrain { operation });
    set(script, &[("limits.operations_running", 1)]);
    script.run(drain_many("zone=a", 5, true));
    let operation = newest(script);
    script.run(AdvanceDrainPeers { operation, round: 0 });
}

pub(super) fn unfinished_drains(script: &mut Script) {
    script.title("drains of several peers that end otherwise than was asked");
    for peer in 1..=4 {
        script.run(register(peer));
    }
    for peer in 1..=3 {
        let labels = attributes(&[("batch", "x")]);
        script.run(PatchPeer {
            id: peer_id(peer),
            ..patch(labels, &[])
        });
    }
    let advance = |script: &mut Script, operation: &OperationId, round| {
        let operation = operation.clone();
        script.run(AdvanceDrainPeers { operation, round });
    };
    let complete = |script: &mut Script, peer| {
        let operation = drain_of(script, peer);
        for step in [1, 2] {
            let operation = operation.clone();
            script.run(AdvanceDrain { operation, step });
        }
    };
    // One peer is undrained, one is drained, and one misses a deadline that another request set.
    script.run(drain_many("batch=x", 2, true));
    let operation = newest(script);
    advance(script, &operation, 0);
    script.run(UndrainPeer { id: peer_id(1) });
    complete(script, 2);
    script.run(DrainPeerWithTerms {
        id: peer_id(3),
        deadline_ms: Some(5_000),
        forced: false,
    });
    advance(script, &operation, 1);
    script.world.now_ms += 5_000;
    let late = drain_of(script, 3);
    script.run(ExpireDrain { operation: late });
    advance(script, &operation, 2);
    // The remaining peers must stay active.
    script.run(UndrainPeer { id: peer_id(2) });
    script.run(drain_many("batch=x", 1, false));
    let operation = newest(script);
    advance(script, &operation, 0);
    set(script, &[("policy.peers_active_min", 3)]);
    complete(script, 1);
    advance(script, &operation, 1);
}

fn staged(outcome: Outcome) -> ApprovalId {
    match outcome {
        Outcome::Staged { approval, .. } => approval,
        other => panic!("{other:?}"),
    }
}

pub(super) fn approvals(script: &mut Script) {
    script.title("approvals");
    for peer in 1..=4 {
        script.run(register(peer));
    }
    set(
        script,
        &[("approvals.peers.deregister", 3), ("approvals.clusters.apply", 2)],
    );
    let deregister = |peer| DeregisterPeer { id: peer_id(peer) };
    let approve = |id: &ApprovalId, scope| ApproveStaged { id: id.clone(), scope };
    let reject = |id: &ApprovalId| RejectStaged {
        id: id.clone(),
        scope: Scope::Admin,
    };
    let one = staged(script.run_as("bob", "old", deregister(1)));
    script.run_as("bob", "", approve(&one, Scope::Admin));
    script.run_as("carol", "", approve(&one, Scope::Operate));
    script.run_as("carol", "", approve(&one, Scope::Admin));
    script.run_as("carol", "", approve(&one, Scope::Admin));
    script.run_as("dave", "", approve(&one, Scope::Admin));
    script.run_as("dave", "", approve(&one, Scope::Admin));
    let two = staged(script.run_as("bob", "old", deregister(2)));
    script.run_as("carol", "", reject(&two));
    script.run_as("carol", "in use", reject(&two));
    let three = staged(script.run_as("bob", "old", deregister(2)));
    script.run_as("bob", "", reject(&three));
    // Causes of staleness: the record changes, appears or disappears, the effects differ, or the request would be
    // rejected.
    let changed = staged(script.run_as("bob", "", deregister(2)));
    script.run(CordonPeer { id: peer_id(2) });
    script.run_as("carol", "", approve(&changed, Scope::Admin));
    let eu = ClusterId::new("eu").unwrap();
    let describe = |state| ApplyCluster {
        id: eu.clone(),
        spec: cluster_spec(),
        state,
    };
    let (there, again) = (
        staged(script.run_as("bob", "", describe(None))),
        staged(script.run_as("erin", "", describe(None))),
    );
    script.run_as("carol", "", approve(&there, Scope::Admin));
    script.run_as("carol", "", approve(&again, Scope::Admin));
    set(script, &[("approvals.peers.drain", 1)]);
    let refused = staged(script.run_as("bob", "", DrainPeer { id: peer_id(3) }));
    set(script, &[("policy.peers_active_min", 9)]);
    script.run_as("carol", "", approve(&refused, Scope::Operate));
    script.run(EndStaged {});
    script.run_as("carol", "", approve(&changed, Scope::Admin));
    let late = staged(script.run_as("bob", "", deregister(4)));
    script.world.now_ms += 90_000_000;
    script.run_as("carol", "", approve(&late, Scope::Admin));
    script.run(EndStaged {});
    set(script, &[("limits.approvals_pending", 1)]);
    staged(script.run_as("bob", "", deregister(4)));
    script.run_as("bob", "", deregister(3));
    set(script, &[("approvals.config.set", 1)]);
    let long = SetConfig {
        set: [("limits.clusters".to_owned(), 7)].into(),
        reset: vec!["limits.peers".to_owned(); 6_000],
    };
    script.run(long);
}

pub(super) fn others(script: &mut Script) {
    script.title("sessions, nodes and limits of one command");
    let session = |n, expires_ms| BeginSession {
        id: Hash([n; 32]),
        held: SessionScope::Observe,
        expires_ms,
    };
    let now_ms = script.world.now_ms;
    script.run(session(1, now_ms + 90_000_001));
    script.run(session(1, now_ms + 60_000));
    script.run(session(1, now_ms + 60_000));
    script.run(RecordChange {
        action: NodeAction::Add,
        subject: "m".repeat(129),
    });
    let seen = |count: u8, from, to| ObservePeers {
        seen: (0..count).map(|peer| (peer_id(peer), from, to)).collect(),
    };
    let too_many = ObservePeers {
        seen: vec![(peer_id(1), Health::Unknown, Health::Alive); 501],
    };
    script.run(too_many);
    // The records before and after together exceed the unit's size limit.
    let fat: Attributes = (0..64).map(|n| (format!("k{n}"), "v".repeat(256))).collect();
    for peer in 0..20 {
        let (labels, metadata) = (fat.clone(), fat.clone());
        let spec = PeerSpec {
            labels,
            metadata,
            ..peer_spec()
        };
        let id = PeerId::new(&format!("p{peer}")).unwrap();
        script.run(RegisterPeer { id, spec });
    }
    script.run(seen(20, Health::Unknown, Health::Alive));
    // Exceed the limits on idempotency keys, per principal and in total.
    let keyed = |script: &Script, n: u32| {
        let mut proposal = script.world.proposal(CordonPeer { id: peer_id(1) }.into());
        let (key, request) = (format!("key-{n}"), Hash([1; 32]));
        proposal.origin.idempotency = Some(Idempotency { key, request });
        proposal
    };
    set(script, &[("limits.idempotency_keys_per_principal", 100)]);
    for n in 0..100 {
        let proposal = keyed(script, n);
        script.world.propose(proposal);
    }
    script.propose(keyed(script, 100));
    script.run(reset(&["limits.idempotency_keys_per_principal"]));
    set(script, &[("limits.idempotency_keys", 100)]);
    script.propose(keyed(script, 100));
    let mesh = MeshId::new("m1").unwrap();
    let to_mesh_time_ms = now_ms;
    script.run(CompactHistory {
        mesh,
        to: Revision(5),
        to_mesh_time_ms,
    });
}
