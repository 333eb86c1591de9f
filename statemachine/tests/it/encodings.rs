//! Golden bytes of everything that is stored. Data written at any feature level must stay readable forever. The files
//! of released levels are never regenerated.

use std::{fmt::Write as _, fs, path::PathBuf};

use meshkit_statemachine::{
    ApplyCluster, ClusterId, Command, DrainPeer, Entry, Idempotency, NodeId, Outcome, PatchPeer, Proposal, Revision,
    RollbackConfig, SetConfig, Stamp, cluster,
    codec::{self, Format},
    record::{ClusterSpec, Fencing, Overrides},
    rows::Table,
};

use crate::world::{World, key, peer_id, register};

pub fn hex(bytes: &[u8]) -> String {
    bytes.iter().fold(String::new(), |mut text, byte| {
        write!(text, "{byte:02x}").unwrap();
        text
    })
}

/// Golden files that a release has frozen.
const RELEASED: [&str; 24] = [
    "level-2.txt",
    "level-3.txt",
    "level-3-joining.txt",
    "level-3-regions.txt",
    "level-3-revocations.txt",
    "level-4-elastic.txt",
    "level-4-limited-scopes.txt",
    "level-4-read-only.txt",
    "level-4-recovery.txt",
    "level-5-limited-scopes.txt",
    "level-5-serving.txt",
    "level-6.txt",
    "texts-level-2.txt",
    "texts-level-3.txt",
    "texts-level-3-rejections.txt",
    "texts-level-4.txt",
    "texts-level-4-rejections.txt",
    "texts-level-5.txt",
    "texts-level-5-rejections.txt",
    "texts-level-5-services.txt",
    "texts-level-6.txt",
    "texts-level-6-rejections.txt",
    "texts-level-6-request-rules.txt",
    "texts-rejections.txt",
];

/// Compares with the golden file. `MESHKIT_BLESS=1` rewrites it, unless a release has frozen it.
pub fn golden(name: &str, text: &str) {
    let path = PathBuf::from(env!("CARGO_MANIFEST_DIR"))
        .join("tests/golden")
        .join(name);
    if std::env::var_os("MESHKIT_BLESS").is_some() && !RELEASED.contains(&name) {
        fs::write(&path, text).unwrap();
    }
    let expected = fs::read_to_string(&path).unwrap_or_default();
    assert!(
        expected == text,
        "{} differs; an encoding or a text changed:\n{text}",
        path.display()
    );
}

/// Records every proposed entry, and then the resulting rows.
struct Transcript {
    world: World,
    text: String,
}

impl Transcript {
    fn at_level(level: u32) -> Self {
        Self {
            world: World::at_level(level),
            text: String::new(),
        }
    }

    fn propose(&mut self, command: Command, reason: &str, key: Option<Idempotency>) {
        let proposal = self.world.proposal(command);
        let outcome = self.propose_as(proposal, reason, key);
        std::assert_matches!(outcome, Outcome::Applied { .. });
    }

    fn propose_as(&mut self, mut proposal: Proposal, reason: &str, key: Option<Idempotency>) -> Outcome {
        proposal.origin.reason = reason.into();
        proposal.origin.ticket = "OPS-1".into();
        proposal.origin.idempotency = key;
        let entry = Entry::Command(Box::new(proposal.clone()));
        let bytes = codec::encode(Format::Entry, &entry);
        writeln!(self.text, "entry {}", hex(&bytes)).unwrap();
        assert_eq!(codec::decode::<Entry>(Format::Entry, &bytes), Ok(entry));
        self.world.propose(proposal).unit.outcome.clone()
    }

    /// Runs the commands that every level supports.
    fn basics(&mut self) {
        self.propose(register(1), "", None);
        let patch = PatchPeer {
            id: peer_id(1),
            labels: [("tier".to_owned(), "front".to_owned())].into(),
            metadata: [("rack".to_owned(), "7".to_owned())].into(),
            remove_labels: vec!["zone".into()],
            remove_metadata: vec!["gone".into()],
        };
        self.propose(patch.into(), "", None);
        let spec = ClusterSpec {
            region: "eu".into(),
            priority: 7,
            fencing: Fencing::Lease,
            replication_endpoints: vec!["eu.example:7500".into()],
            owners: vec!["sre".into()],
            annotations: [("tier".to_owned(), "1".to_owned())].into(),
        };
        let apply = ApplyCluster {
            id: ClusterId::new("c2").unwrap(),
            spec,
            state: None,
        };
        self.propose(apply.into(), "", None);
        let set = SetConfig {
            set: [("limits.peers".to_owned(), 7)].into(),
            reset: vec!["limits.clusters".into()],
        };
        self.propose(set.into(), "", None);
        let rollback = RollbackConfig {
            to: Revision(1),
            overrides: Overrides::new(),
        };
        self.propose(rollback.into(), "", None);
        let checkpoint = self.world.checkpoint(Revision(4));
        self.propose(checkpoint, "", None);
        self.propose(DrainPeer { id: peer_id(1) }.into(), "kernel", key("key-1", 7));
    }

    fn golden(mut self, name: &str) {
        for table in Table::ALL {
            for (key, value) in self.world.rows.get(&table).into_iter().flatten() {
                writeln!(self.text, "{table:?} {} {}", hex(key), hex(value)).unwrap();
            }
        }
        writeln!(self.text, "head {}", hex(&self.world.state.head_row())).unwrap();
        assert_eq!(self.world.reload().mesh.digest(), self.world.state.mesh.digest());
        golden(name, &self.text);
    }
}

#[test]
fn read_only_role_is_stored_at_level_4_until_the_node_is_removed() {
    let mut transcript = Transcript::at_level(4);
    let (stamp, actor, reason) = (Stamp::default(), "alice", "routers");
    let mark = |node| cluster::Command::MarkReadOnly {
        stamp,
        node: NodeId(node),
        actor: actor.into(),
        reason: reason.into(),
    };
    let remove = cluster::Command::RemoveNode {
        stamp,
        node: NodeId(5),
        actor: actor.into(),
        reason: reason.into(),
    };
    assert_eq!(Entry::Cluster(mark(4)).level(), 4);
    for command in [mark(4), mark(4), mark(5), remove, mark(5)] {
        let entry = Entry::Cluster(command);
        writeln!(transcript.text, "entry {}", hex(&codec::encode(Format::Entry, &entry))).unwrap();
        transcript.world.apply(&entry);
    }
    let stored = transcript.world.reload().cluster;
    assert_eq!(
        [3, 4, 5].map(|node| stored.is_read_only(NodeId(node))),
        [false, true, false]
    );
    for (key, value) in &transcript.world.rows[&Table::Cluster] {
        writeln!(transcript.text, "Cluster {} {}", hex(key), hex(value)).unwrap();
    }
    golden("level-4-read-only.txt", &transcript.text);
}

mod level_2 {
    use meshkit_statemachine::{
        AdvanceDrainPeers, AdvanceReshape, ApproveStaged, BeginMoves, BeginSession, CompactHistory, CreateNamespace,
        DeleteNamespace, DeregisterPeer, DrainPeerWithTerms, DrainPeers, EndMoveStep, EndSessions, EndStaged,
        ExpireDrain, FEATURE_LEVEL, FinalizeUpgrade, Hash, HoldAction, HoldShard, MeshId, MoveShard, NamespaceId,
        NodeAction, ObservePeers, PatchPeerSpec, PlaceCopies, Placement, RecordChange, RejectStaged, ReshapeNamespace,
        SetNamespacePolicy, ShapeNamespace, StepEnd, UndrainPeer,
        load::Loads,
        plan::reshape,
        record::{
            HandOff, Health, MoveCause, NamespacePolicy, NamespaceSpec, Scope, SessionScope, ShardId, StrategyKind,
        },
    };

    use super::*;

    fn compact(world: &World, to: Revision) -> Command {
        CompactHistory {
            mesh: MeshId::new("m1").unwrap(),
            to,
            to_mesh_time_ms: world.unit(to).unwrap().unit.stamp.mesh_time_ms,
        }
        .into()
    }

    #[test]
    fn encodings() {
        let mut transcript = Transcript::at_level(2);
        transcript.basics();
        let peer = transcript.world.state.mesh.peer(&peer_id(1)).unwrap();
        assert_eq!(peer.status_reason, "kernel");
        transcript.world.now_ms += 900_000;
        let command = compact(&transcript.world, Revision(5));
        transcript.propose(command, "room", None);
        assert_eq!(transcript.world.state.mesh.floor(), Revision(5));
        approvals(&mut transcript);
        drains(&mut transcript);
        sessions(&mut transcript);
        for action in NodeAction::ALL {
            let subject = "member/4".to_owned();
            transcript.propose(RecordChange { action, subject }.into(), "grow", None);
        }
        shards(&mut transcript);
        transcript.golden("level-2.txt");
    }

    /// Covers shards in every status, moves at every step, a reshape and a deletion of a namespace.
    fn shards(transcript: &mut Transcript) {
        for peer in 5..=7 {
            transcript.propose(register(peer), "", None);
        }
        let id = NamespaceId::new("orders").unwrap();
        let policy = NamespacePolicy::default();
        let spec = NamespaceSpec {
            strategy: StrategyKind::Locality,
            region: "eu".into(),
            peers: String::new(),
            shards: 5,
            replicas: 1,
            policy,
        };
        let create = CreateNamespace { id: id.clone(), spec };
        transcript.propose(create.into(), "", None);
        let namespace = |transcript: &Transcript| transcript.world.state.mesh.namespace(&id).unwrap().clone();
        let placement = |owner, copy| Placement {
            owner: Some(peer_id(owner)),
            replicas: vec![peer_id(copy)],
        };
        let operation = namespace(transcript).operation.unwrap();
        for (done, placements) in [(0, vec![placement(5, 6); 3]), (3, vec![placement(6, 7); 2])] {
            let operation = operation.clone();
            let shape = ShapeNamespace {
                operation,
                done,
                placements,
            };
            transcript.propose(shape.into(), "", None);
        }
        let shard = |index| ShardId {
            namespace: id.clone(),
            index,
        };
        for hold in [
            HoldAction::Pause,
            HoldAction::Resume,
            HoldAction::Disable,
            HoldAction::Enable,
            HoldAction::Disable,
        ] {
            transcript.propose(HoldShard { id: shard(0), hold }.into(), "", None);
        }
        let seen = vec![
            (peer_id(5), Health::Unknown, Health::Alive),
            (peer_id(7), Health::Unknown, Health::Alive),
        ];
        transcript.propose(ObservePeers { seen }.into(), "", None);
        let to = peer_id(7);
        transcript.propose(MoveShard { id: shard(1), to }.into(), "room", None);
        let epoch = transcript.world.state.mesh.shard(&shard(2)).unwrap().epoch;
        let moves = vec![(shard(2), epoch, peer_id(7), MoveCause::Drained)];
        let operation = None;
        transcript.propose(BeginMoves { moves, operation }.into(), "", None);
        for (index, end, by) in [
            (1, StepEnd::Acknowledged, Some(7)),
            (1, StepEnd::Acknowledged, Some(5)),
            (2, StepEnd::Acknowledged, None),
            (2, StepEnd::TimedOut, None),
        ] {
            let before = transcript.world.state.mesh.shard(&shard(index)).unwrap().clone();
            let moving = before.moving.clone().unwrap();
            let token = transcript.world.state.mesh.token(&before);
            let (begun, step, by) = (moving.begun, moving.step, by.map(|peer| (peer_id(peer), token)));
            let id = shard(index);
            let step = EndMoveStep {
                id,
                begun,
                step,
                end,
                by,
            };
            transcript.propose(step.into(), "", None);
        }
        let version = transcript.world.state.mesh.shard(&shard(3)).unwrap().meta.version;
        let copies = vec![(shard(3), version, vec![peer_id(5)])];
        transcript.propose(PlaceCopies { copies }.into(), "", None);
        let attributes = PatchPeer {
            id: peer_id(5),
            labels: [("tier".to_owned(), "front".to_owned())].into(),
            metadata: Default::default(),
            remove_labels: Vec::new(),
            remove_metadata: Vec::new(),
        };
        let spec = PatchPeerSpec {
            attributes,
            role: Some("gateway".into()),
            region: None,
            zone: Some("b".into()),
            endpoints: vec!["127.0.0.1:9001".into()],
            weight: Some(150),
        };
        transcript.propose(spec.into(), "", None);
        let policy = NamespacePolicy {
            hand_off: HandOff::Overlap,
            ..policy
        };
        let set = SetNamespacePolicy { id: id.clone(), policy };
        transcript.propose(set.into(), "", None);
        let spec = NamespaceSpec {
            strategy: StrategyKind::Ring,
            ..namespace(transcript).spec
        };
        let mut target = reshape::target(
            &transcript.world.state.mesh,
            &namespace(transcript),
            &spec,
            &Loads::default(),
            &|| true,
        )
        .unwrap();
        // The owners are hard-coded, so that a change of the planner does not change the encoding test.
        target.owners = vec![2, 4, 0, 3, 1];
        let moved_permille_max = Some(1_000);
        let reshaping = ReshapeNamespace {
            id: id.clone(),
            spec,
            target,
            moved_permille_max,
        };
        transcript.propose(reshaping.into(), "", None);
        let operation = namespace(transcript).operation.unwrap();
        for step in 0..2 {
            let operation = operation.clone();
            let (before, done, over) = (0, 0, true);
            let advance = AdvanceReshape {
                operation,
                step,
                before,
                done,
                over,
            };
            transcript.propose(advance.into(), "", None);
        }
        let (id, forced) = (id.clone(), true);
        transcript.propose(DeleteNamespace { id, forced }.into(), "old", None);
    }

    /// Begins three sessions, ends one, and then ends all others of their subject.
    fn sessions(transcript: &mut Transcript) {
        let expires_ms = transcript.world.now_ms + 60_000;
        let begin = |n| BeginSession {
            id: Hash([n; 32]),
            held: SessionScope::Observe,
            expires_ms,
        };
        for n in 1..=3 {
            transcript.propose(begin(n).into(), "", None);
        }
        let subject = || "alice".to_owned();
        let one = EndSessions {
            subject: subject(),
            id: Some(Hash([2; 32])),
        };
        transcript.propose(one.into(), "", None);
        let all = EndSessions {
            subject: subject(),
            id: None,
        };
        transcript.propose(all.into(), "lost", None);
        transcript.propose(begin(4).into(), "", None);
    }

    /// Covers a drain with terms, a running multi-peer drain, and a drain that misses its deadline.
    fn drains(transcript: &mut Transcript) {
        transcript.propose(register(3), "", None);
        transcript.propose(register(4), "", None);
        let id = peer_id(3);
        let (deadline_ms, forced) = (Some(5_000), true);
        transcript.propose(
            DrainPeerWithTerms {
                id,
                deadline_ms,
                forced,
            }
            .into(),
            "rack",
            None,
        );
        let several = DrainPeers {
            selector: "zone=a".into(),
            at_once: 1,
            deadline_ms,
            forced,
            expected: vec![peer_id(2), peer_id(4)],
        };
        transcript.propose(several.into(), "rack", None);
        let newest = |transcript: &Transcript| {
            let mut operations = transcript.world.state.mesh.operations_before(None);
            operations.next().unwrap().id.clone()
        };
        let operation = newest(transcript);
        let round = 0;
        transcript.propose(
            AdvanceDrainPeers {
                operation: operation.clone(),
                round,
            }
            .into(),
            "",
            None,
        );
        transcript.world.now_ms += 5_000;
        transcript.propose(ExpireDrain { operation }.into(), "", None);
    }

    /// Covers an approved, a rejected, an ended and a pending request.
    fn approvals(transcript: &mut Transcript) {
        transcript.propose(register(2), "", None);
        let rule = SetConfig {
            set: [("approvals.peers.deregister".to_owned(), 1)].into(),
            reset: vec![],
        };
        transcript.propose(rule.into(), "", None);
        let stage = |transcript: &mut Transcript, actor: &str| {
            let mut proposal = transcript.world.proposal(DeregisterPeer { id: peer_id(2) }.into());
            proposal.origin.actor = actor.into();
            match transcript.propose_as(proposal, "old", None) {
                Outcome::Staged { approval, .. } => approval,
                outcome => panic!("{outcome:?}"),
            }
        };
        let (one, two) = (stage(transcript, "bob"), stage(transcript, "carol"));
        let scope = Scope::Operate;
        transcript.propose(RejectStaged { id: two, scope }.into(), "not now", None);
        let proposal = transcript.world.proposal(DrainPeer { id: peer_id(2) }.into());
        drop(transcript.propose_as(proposal, "", None));
        transcript.propose(EndStaged {}.into(), "", None);
        assert_eq!(
            transcript.world.state.mesh.pending_approval_count(),
            0,
            "{one} is stale"
        );
        transcript.propose(UndrainPeer { id: peer_id(2) }.into(), "", None);
        let three = stage(transcript, "bob");
        transcript.propose(ApproveStaged { id: three, scope }.into(), "yes", None);
        transcript.propose(register(2), "", None);
        stage(transcript, "bob");
    }

    #[test]
    fn every_released_level_is_raised_to_the_newest() {
        for level in 2..FEATURE_LEVEL {
            let mut world = World::at_level(level);
            world.run(register(1)).unwrap();
            let (mesh, to) = (MeshId::new("m1").unwrap(), FEATURE_LEVEL);
            world.run(FinalizeUpgrade { mesh, to }.into()).unwrap();
            assert_eq!(world.state.mesh.feature_level(), FEATURE_LEVEL);
            assert_eq!(world.reload().head_row(), world.state.head_row());
        }
    }

    /// Quotes are selector syntax from level 3 on.
    #[test]
    fn namespace_selects_the_same_peers_after_the_level_is_raised() {
        let mut world = World::at_level(2);
        let id = NamespaceId::new("orders").unwrap();
        let spec = NamespaceSpec {
            strategy: StrategyKind::Ring,
            region: String::new(),
            peers: r#"team="web",zone in (a, "b" )"#.to_owned(),
            shards: 1,
            replicas: 0,
            policy: NamespacePolicy::default(),
        };
        world.run(CreateNamespace { id: id.clone(), spec }.into()).unwrap();
        let before = world.state.mesh.selector(&id).unwrap();
        let (mesh, to) = (MeshId::new("m1").unwrap(), 3);
        world.run(FinalizeUpgrade { mesh, to }.into()).unwrap();
        let stored = &world.state.mesh.namespace(&id).unwrap().spec.peers;
        assert_eq!(stored, r#"team="\"web\"",zone in (a,"\"b\"")"#);
        assert_eq!(world.state.mesh.selector(&id), Some(before));
        assert_eq!(world.reload().head_row(), world.state.head_row());
    }

    /// A released build, which may run beside this one, names its own level. Both hash the rejection.
    #[test]
    fn lowering_a_released_level_is_rejected_in_the_released_words() {
        for level in 2..FEATURE_LEVEL {
            let mut world = World::at_level(level);
            let (mesh, to) = (MeshId::new("m1").unwrap(), 1);
            let rejected = world.run(FinalizeUpgrade { mesh, to }.into()).unwrap_err();
            let (asked, current, known) = (1, level, level);
            assert_eq!(
                rejected,
                meshkit_statemachine::Rejection::FeatureLevelUnknown { asked, current, known }
            );
        }
    }

    #[test]
    fn rows_of_a_higher_level_are_refused() {
        let world = World::at_level(FEATURE_LEVEL + 1);
        let refused = world.try_reload().unwrap_err().to_string();
        assert!(refused.contains("run a newer one"), "{refused}");
    }
}
