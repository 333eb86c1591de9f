//! An in-memory mesh with the service `shop` and its namespace `orders`.

use statemachine::{
    ApplyOutcome, Command, Conditions, CreateElasticNamespace, CreateNamespace, CreateServiceNamespace, EndMoveStep,
    Entry, Hash, InitMesh, JoinPeer, JoinPeerWithRanges, LeavePeer, MergeShards, MeshState, MoveShard, NamespaceId,
    NodeId, ObservePeers, Origin, Outcome, PeerId, PlaceCopies, Placement, Proposal, RegisterPeer, ShapeNamespace,
    SplitShard, Stamp, State, StepEnd, TimelineId,
    load::Loads,
    plan::{
        move_backoff::MoveBackoff,
        reconcile,
        shards::{LayoutGoal, PlacementPeers, compute_layout},
    },
    record::{
        Attributes, Elastic, HandOff, Health, NamespacePolicy, NamespaceSpec, Ownership, PeerSpec, RebalancePolicy,
        Shard, ShardId, StrategyKind,
    },
};

#[derive(Default, Clone)]
pub struct World {
    state: State,
    /// The mesh time and the wall time of the next command.
    pub now_ms: u64,
}

pub fn peer_id(number: u8) -> PeerId {
    format!("p{number}").parse().unwrap()
}

pub fn orders() -> NamespaceId {
    "orders".parse().unwrap()
}

pub fn shard_id(index: u32) -> ShardId {
    ShardId {
        namespace: orders(),
        index,
    }
}

fn peer_spec() -> PeerSpec {
    PeerSpec {
        cluster: "c1".parse().unwrap(),
        role: "worker".into(),
        region: "eu".into(),
        zone: "a".into(),
        endpoints: vec!["127.0.0.1:9000".into()],
        labels: Attributes::new(),
        metadata: Attributes::new(),
        weight: 100,
    }
}

pub fn join(peer: u8, service: &str) -> JoinPeerWithRanges {
    JoinPeerWithRanges {
        join: JoinPeer {
            id: peer_id(peer),
            service: service.parse().unwrap(),
            spec: peer_spec(),
            secret_hash: Hash([1; 32]),
            credential_issued_s: Some(100),
            expired_since_ms: None,
        },
        lease_ms: None,
    }
}

pub fn leave(peer: u8) -> LeavePeer {
    LeavePeer {
        id: peer_id(peer),
        secret_hash: Hash([1; 32]),
    }
}

pub fn create(shards: u32, ownership: Ownership) -> CreateServiceNamespace {
    let spec = NamespaceSpec {
        strategy: StrategyKind::Rendezvous,
        region: String::new(),
        peers: String::new(),
        shards,
        replicas: 0,
        policy: NamespacePolicy {
            hand_off: HandOff::Exclusive,
            ..NamespacePolicy::default()
        },
    };
    CreateServiceNamespace {
        create: CreateNamespace { id: orders(), spec },
        rebalance: RebalancePolicy::default(),
        service: Some("shop".parse().unwrap()),
        ownership,
    }
}

impl World {
    fn empty() -> Self {
        let mut world = Self {
            state: State::default(),
            now_ms: 1_700_000_000_000,
        };
        world.run(InitMesh {
            mesh: "m1".parse().unwrap(),
            cluster: "c1".parse().unwrap(),
            timeline: TimelineId(1),
            settings: statemachine::record::Settings::default().overrides(),
            feature_level: statemachine::FEATURE_LEVEL,
        });
        world
    }

    /// Returns a mesh in which live peers own all shards.
    pub fn with_service(peers: u8, shards: u32, ownership: Ownership) -> Self {
        let mut world = Self::empty();
        world.create_namespace(create(shards, ownership));
        (0..peers).for_each(|peer| world.start(peer));
        world.repair();
        world
    }

    /// Returns a mesh whose owners were registered by an operator, and send no heartbeats.
    pub fn with_registered_peers(peers: u8, shards: u32) -> Self {
        let mut world = Self::empty();
        for peer in 0..peers {
            world.run(RegisterPeer {
                id: peer_id(peer),
                spec: peer_spec(),
            });
        }
        world.run(create(shards, Ownership::Exclusive).create);
        world.finish_creation(&orders());
        world
    }

    /// Returns a mesh in which `p0` owns all 16 shards of an elastic namespace.
    pub fn with_elastic_namespace() -> Self {
        let mut world = Self::empty();
        world.run(CreateElasticNamespace {
            create: create(0, Ownership::Affinity),
            elastic: Elastic::default(),
        });
        world.start(0);
        world.finish_creation(&orders());
        world
    }

    pub fn mesh(&self) -> &MeshState {
        &self.state.mesh
    }

    pub fn shard(&self, index: u32) -> &Shard {
        self.mesh().shard(&shard_id(index)).unwrap()
    }

    /// Applies a command, which must succeed.
    #[track_caller]
    pub fn run(&mut self, command: impl Into<Command>) {
        let proposal = Proposal {
            stamp: Stamp {
                mesh_time_ms: self.now_ms,
                wall_ms: self.now_ms,
            },
            origin: Origin {
                actor: "test".into(),
                node: NodeId(1),
                ..Origin::default()
            },
            conditions: Conditions::default(),
            command: command.into(),
        };

        let applied = statemachine::apply(&mut self.state, &Entry::Command(Box::new(proposal)));
        match applied.outcome {
            ApplyOutcome::Recorded(one) if matches!(one.unit.outcome, Outcome::Applied { .. }) => {}
            other => panic!("{other:?}"),
        }
    }

    pub fn set_health(&mut self, peer: u8, health: Health) {
        let before = self.mesh().peer(&peer_id(peer)).unwrap().health;
        self.run(ObservePeers {
            seen: vec![(peer_id(peer), before, health)],
        });
    }

    /// Joins a process, and makes it alive.
    pub fn start(&mut self, peer: u8) {
        self.run(join(peer, "shop"));
        self.set_health(peer, Health::Alive);
    }

    /// Runs one round of the repair loop.
    pub fn repair(&mut self) {
        let round = reconcile::round(self.mesh(), self.now_ms, &MoveBackoff::default(), &Loads::default());
        for moves in round.move_commands(self.mesh(), usize::MAX) {
            self.run(moves);
        }
        for end in round.end {
            self.run(end);
        }
        if !round.copies.is_empty() {
            self.run(PlaceCopies { copies: round.copies });
        }
    }

    pub fn begin_move(&mut self, index: u32, to: u8) {
        self.run(MoveShard {
            id: shard_id(index),
            to: peer_id(to),
        });
    }

    /// Ends the present step of a shard's move.
    pub fn acknowledge(&mut self, index: u32) {
        let moving = self.shard(index).moving.clone().unwrap();
        self.run(EndMoveStep {
            id: shard_id(index),
            begun: moving.begun,
            step: moving.step,
            end: StepEnd::Acknowledged,
            by: None,
        });
    }

    pub fn halve(&mut self, index: u32) {
        let shard = self.shard(index);
        self.run(SplitShard {
            id: shard_id(index),
            epoch: shard.epoch,
            cuts: vec![shard.range.unwrap().middle_cut(64).unwrap()],
        });
    }

    pub fn merge(&mut self, left: u32, right: u32) {
        self.run(MergeShards {
            left: shard_id(left),
            right: shard_id(right),
            epochs: (self.shard(left).epoch, self.shard(right).epoch),
        });
    }

    /// Returns the number of the shard that has a hash.
    pub fn index_at(&self, hash: u64) -> u32 {
        let namespace = self.mesh().namespace(&orders()).unwrap();
        self.mesh().shard_at(namespace, hash).unwrap().id.index
    }

    pub fn create_namespace(&mut self, create: CreateServiceNamespace) {
        let id = create.create.id.clone();
        self.run(create);
        self.finish_creation(&id);
    }

    fn finish_creation(&mut self, id: &NamespaceId) {
        let mesh = self.mesh();
        let namespace = mesh.namespace(id).unwrap();
        let peers = PlacementPeers::of(mesh, namespace);
        let layout = compute_layout(mesh, &namespace.id, &namespace.spec, peers, LayoutGoal::Balance);
        let placements = (0..namespace.first_shard_count() as usize).map(|shard| Placement {
            owner: layout.owner(shard).cloned(),
            replicas: Vec::new(),
        });

        self.run(ShapeNamespace {
            operation: namespace.operation.clone().unwrap(),
            done: 0,
            placements: placements.collect(),
        });
    }
}
