//! Samples of every rejection. The tests of `api/server` include this file too.

use statemachine::{
    ApprovalId, ClusterId, Epoch, Etag, Inactivity, NamespaceId, OperationId, PeerId, PlanId, Position, Rejection,
    Revision, TimelineId,
    record::{
        ApprovalState, Approvers, ClusterPhase, FencingToken, MoveStep, NamespacePhase, OperationState, PlanState,
        PlanVerb, Scope, ShardId, ShardStatus, Staleness,
    },
};

/// Returns at least one sample of every rejection. Add samples of new rejections here.
pub fn all() -> Vec<Rejection> {
    [of_level_5(), added_in_level_6(), added_in_level_7()].concat()
}

fn added_in_level_7() -> Vec<Rejection> {
    vec![
        Rejection::StoreInUse {
            namespace: NamespaceId::new("orders").unwrap(),
            peer: PeerId::new("p1").unwrap(),
            peers: 3,
        },
        Rejection::KeyRulesDifferFromPeer {
            namespace: NamespaceId::new("orders").unwrap(),
            own: vec!["path:1".to_owned()],
            peer: PeerId::new("p1").unwrap(),
            keys: vec!["path:2".to_owned()],
            peers: 3,
        },
    ]
}

/// Returns the samples that feature level 6 has added, in the order of `texts-level-6-rejections.txt`.
pub fn added_in_level_6() -> Vec<Rejection> {
    let namespace = NamespaceId::new("orders").unwrap();
    let peer = PeerId::new("p1").unwrap();
    vec![
        Rejection::RulesContradicted {
            namespace: namespace.clone(),
            flag: "--key".to_owned(),
            own: vec!["path:1".to_owned()],
            declared: vec!["path:2".to_owned(), "header:tenant".to_owned()],
        },
        Rejection::KeyRulesOutdated {
            namespace: namespace.clone(),
        },
        Rejection::KeyRulesInUse {
            namespace: namespace.clone(),
            peer: peer.clone(),
            keys: vec!["path:2".to_owned()],
            peers: 3,
        },
        Rejection::KeyRulesUnknown {
            namespace,
            peer,
            peers: 3,
        },
        Rejection::TicketRequired {
            action: "peers.drain".to_owned(),
            ticket: "later".to_owned(),
            pattern: "CHG-{number}".to_owned(),
            example: "CHG-1".to_owned(),
        },
    ]
}

/// Returns the samples of feature level 5, in the order of `texts-level-5-rejections.txt`.
pub fn of_level_5() -> Vec<Rejection> {
    let added = [Rejection::ServicePeersLow {
        service: "shop".parse().unwrap(),
        cluster: ClusterId::new("c1").unwrap(),
        left: 1,
        needed: 2,
    }];
    of_level_4().into_iter().chain(added).collect()
}

/// Returns the samples of feature level 4, in the order of `texts-level-4-rejections.txt`.
pub fn of_level_4() -> Vec<Rejection> {
    let namespace = NamespaceId::new("orders").unwrap();
    let peer = PeerId::new("p1").unwrap();
    let shard = |index| ShardId {
        namespace: namespace.clone(),
        index,
    };
    let added = [
        Rejection::ClientTooOld {
            service: "shop".parse().unwrap(),
        },
        Rejection::NameHoldsRanges { peer: peer.clone() },
        Rejection::NamespaceNotElastic {
            namespace: namespace.clone(),
        },
        Rejection::ShardsChanged {
            namespace: namespace.clone(),
        },
        Rejection::OwnerNotReady {
            shard: shard(1),
            peer,
            why: "suspect".to_owned(),
        },
        Rejection::ShardsNotAdjacent {
            left: shard(1),
            right: shard(3),
        },
        Rejection::OwnersDiffer {
            left: shard(1),
            right: shard(2),
        },
        Rejection::ShardHasReaders { shard: shard(1) },
    ];
    of_level_3().into_iter().chain(added).collect()
}

/// Returns the samples of feature level 3, in the order of `texts-level-3-rejections.txt`.
pub fn of_level_3() -> Vec<Rejection> {
    let position = Position {
        timeline: TimelineId(7),
        revision: Revision(3),
    };
    let mut all = released();
    all.extend(of_regions(&OperationId::at(position)));
    all.extend([
        Rejection::ClusterTransition {
            cluster: ClusterId::new("c1").unwrap(),
            from: ClusterPhase::Draining,
            to: ClusterPhase::Active,
        },
        Rejection::ApproverAmbiguous {
            approval: ApprovalId::at(position),
            certificate: "alice-laptop".to_owned(),
            subject: "alice".to_owned(),
        },
        Rejection::PlanStale {
            plan: PlanId::at(position),
            why: Staleness::MovesInvalid { invalid: 3, total: 20 },
        },
        Rejection::PlanTransition {
            plan: PlanId::at(position),
            state: PlanState::Cancelled,
            verb: PlanVerb::Approve,
        },
        Rejection::ServiceUnknown {
            service: "orders".parse().unwrap(),
        },
        Rejection::NameInUse {
            peer: "p1".parse().unwrap(),
        },
        Rejection::JoinLimit {
            service: "orders".parse().unwrap(),
            measured: 5,
            limit: 5,
        },
        Rejection::SecretInvalid {
            peer: "p1".parse().unwrap(),
        },
        Rejection::PlanRunning {
            plan: PlanId::at(position),
        },
        Rejection::NothingToRollBack {
            plan: PlanId::at(position),
            obstacle: None,
        },
    ]);
    all
}

/// Returns one sample for each sentence of feature level 2, in the order of `texts-rejections.txt`.
pub fn released() -> Vec<Rejection> {
    let position = Position {
        timeline: TimelineId(7),
        revision: Revision(3),
    };
    let etag = Etag(position);
    let text = str::to_owned;
    let (peer, operation) = (PeerId::new("p1").unwrap(), OperationId::at(position));
    let (cluster, namespace) = (ClusterId::new("c1").unwrap(), NamespaceId::new("orders").unwrap());
    let (approval, revision) = (ApprovalId::at(position), Revision(3));
    let shard = ShardId {
        namespace: namespace.clone(),
        index: 4,
    };
    let token = |shard| FencingToken { mesh: Epoch(1), shard };
    let (field, why, kind, id) = (
        text("weight"),
        text("0 is not within 1 to 10000"),
        text("peer"),
        text("p1"),
    );
    let mut all = vec![
        Rejection::InvalidArgument { field, why },
        Rejection::NotFound {
            kind: kind.clone(),
            id: id.clone(),
        },
        Rejection::AlreadyExists {
            kind,
            id,
            current: etag,
        },
        Rejection::EtagMismatch {
            given: text("e-1"),
            current: Some(etag),
        },
        Rejection::EtagMismatch {
            given: text("e-1"),
            current: None,
        },
        Rejection::RevisionMismatch {
            given: Revision(2),
            current: revision,
        },
        Rejection::IdempotencyKeyReused { revision },
        Rejection::IdempotencyKeyExpired {
            age_ms: 70_000,
            ttl_ms: 60_000,
        },
        Rejection::ResourceExhausted {
            what: text("peers"),
            measured: 5,
            limit: 5,
        },
        Rejection::PeerDraining {
            peer: peer.clone(),
            operation: Some(operation.clone()),
        },
        Rejection::PeerDraining {
            peer: peer.clone(),
            operation: None,
        },
        Rejection::PeerOwnsShards {
            peer: peer.clone(),
            shards: 2,
        },
        Rejection::OperationMoved {
            operation: operation.clone(),
            step: 1,
        },
        Rejection::CheckpointStale { revision },
        Rejection::MeshInitialized,
        Rejection::MeshNotInitialized,
        Rejection::LastActiveCluster {
            cluster: cluster.clone(),
        },
        Rejection::ReplicationNotConfigured {
            cluster: cluster.clone(),
        },
        Rejection::FeatureLevelTooLow { needed: 2, current: 1 },
        Rejection::FeatureLevelUnknown {
            asked: 1,
            current: 2,
            known: 2,
        },
        Rejection::HistoryInUse {
            to: revision,
            age_ms: 5,
            needed_ms: 900_000,
        },
        Rejection::ApprovalStale {
            approval: approval.clone(),
            why: text("peer/p1 is gone"),
        },
        Rejection::ApprovalOwn {
            approval: approval.clone(),
        },
        Rejection::ApprovalGiven {
            approval: approval.clone(),
            actor: text("bob"),
        },
        Rejection::ApprovalExpired {
            approval: approval.clone(),
            for_ms: 5,
        },
        Rejection::ActivePeersLow {
            cluster: cluster.clone(),
            left: 1,
            needed: 2,
        },
        Rejection::NothingSelected {
            selector: text("zone=a"),
            set_aside: 0,
        },
        Rejection::NothingSelected {
            selector: text("zone=a"),
            set_aside: 2,
        },
        Rejection::SelectionTooLarge {
            selected: 300,
            limit: 200,
        },
        Rejection::SelectionChanged {
            selected: 2,
            expected: 1,
            first: text("p2"),
        },
        Rejection::NoEligiblePeer {
            peer: Some(peer.clone()),
            namespace: namespace.clone(),
        },
        Rejection::NoEligiblePeer {
            peer: None,
            namespace: namespace.clone(),
        },
        Rejection::NamespaceBusy {
            namespace: namespace.clone(),
            phase: NamespacePhase::Creating,
            operation: None,
        },
        Rejection::NamespaceInUse {
            namespace: namespace.clone(),
            served: 5,
        },
        Rejection::ShardThere {
            shard: shard.clone(),
            peer: peer.clone(),
        },
        Rejection::TargetUnfit {
            peer: peer.clone(),
            why: text("cordoned"),
        },
        Rejection::MoveOver {
            shard: shard.clone(),
            begun: Revision(0),
            step: MoveStep::Preparing,
        },
        Rejection::NotWaitedFor {
            shard: shard.clone(),
            peer,
            waits_for: text("p2"),
        },
        Rejection::StaleToken {
            shard: shard.clone(),
            token: token(3),
            current: token(4),
        },
        Rejection::ShardCountFixed {
            namespace: namespace.clone(),
            shards: 5,
            asked: 6,
        },
        Rejection::MovesTooMany {
            namespace: namespace.clone(),
            measured: 205,
            limit: 100,
        },
    ];
    for state in [
        OperationState::Running,
        OperationState::Succeeded,
        OperationState::Cancelled,
        OperationState::Failed,
    ] {
        let operation = operation.clone();
        all.push(Rejection::OperationFinished { operation, state });
    }
    for (from, to) in [
        (ClusterPhase::Active, ClusterPhase::Passive),
        (ClusterPhase::Draining, ClusterPhase::Maintenance),
    ] {
        let cluster = cluster.clone();
        all.push(Rejection::ClusterTransition { cluster, from, to });
    }
    for state in [
        ApprovalState::Pending,
        ApprovalState::Approved,
        ApprovalState::Rejected,
        ApprovalState::Expired,
        ApprovalState::Stale,
    ] {
        let approval = approval.clone();
        all.push(Rejection::ApprovalFinished { approval, state });
    }
    for (needed, approvers) in [
        (Scope::Operate, Approvers::None),
        (Scope::Operate, Approvers::Operator),
        (Scope::Admin, Approvers::Admin),
        (Scope::Admin, Approvers::TwoAdmins),
    ] {
        all.push(Rejection::ScopeMissing { needed, approvers });
    }
    for phase in [
        NamespacePhase::Active,
        NamespacePhase::Deleting,
        NamespacePhase::Reshaping,
    ] {
        let (namespace, operation) = (namespace.clone(), Some(operation.clone()));
        all.push(Rejection::NamespaceBusy {
            namespace,
            phase,
            operation,
        });
    }
    for status in ShardStatus::ALL {
        let (shard, action) = (shard.clone(), text("shards.move"));
        all.push(Rejection::ShardTransition { shard, status, action });
    }
    for step in [MoveStep::Preparing, MoveStep::Stopping] {
        let (shard, begun) = (shard.clone(), revision);
        all.push(Rejection::MoveOver { shard, begun, step });
    }
    all
}

fn of_regions(operation: &OperationId) -> Vec<Rejection> {
    let (east, west) = (|| ClusterId::new("east").unwrap(), || ClusterId::new("west").unwrap());
    let (revision, text) = (Revision(3), str::to_owned);
    vec![
        Rejection::NotActive {
            cluster: Some(west()),
            why: Inactivity::Passive,
            active: Some(east()),
            endpoints: vec![text("https://east.example:7443")],
            epoch: Epoch(1),
        },
        Rejection::HandingOver {
            operation: operation.clone(),
            to: west(),
        },
        Rejection::AlreadyActive { cluster: east() },
        Rejection::ClusterLagging {
            cluster: west(),
            lag_revisions: 90,
            lag_ms: 7_000,
            limit_ms: 5_000,
        },
        Rejection::ClusterNotReady {
            cluster: west(),
            rule: "no alarms".into(),
            measured: text("1"),
            limit: text("0"),
            next: text("`mesh alarms list`"),
        },
        Rejection::FailoverInProgress {
            operation: operation.clone(),
            to: west(),
        },
        Rejection::ActiveStillAlive {
            cluster: west(),
            active: east(),
            silent_ms: 300,
            needed_ms: 6_000,
        },
        Rejection::NoTakeoverQuorum {
            cluster: west(),
            votes: 1,
            needed: 2,
            why: text("the witness does not answer"),
        },
        Rejection::DataLossNotAllowed {
            cluster: west(),
            revision,
        },
        Rejection::SecondPersonNeeded {
            action: text("clusters.promote"),
            endorsers: vec![text("alice")],
            needed: 2,
        },
        Rejection::TailAlreadyImported {
            tail: text("t1"),
            revision,
        },
        Rejection::TopologyChanged {
            what: text("the active cluster"),
            found: text("west"),
            expected: text("east"),
        },
        Rejection::HistoryHeld {
            cluster: west(),
            to: Revision(9),
            held: revision,
        },
    ]
}
