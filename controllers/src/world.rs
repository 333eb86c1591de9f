//! An in-memory mesh for testing the controllers' plans.

use statemachine::{
    ApplyOutcome, ClusterId, Command, Conditions, CreateNamespace, Entry, FEATURE_LEVEL, InitMesh, MeshId, MeshState,
    NamespaceId, Origin, Outcome, PeerId, Proposal, RegisterPeer, Stamp, State, TimelineId, apply,
    record::{Attributes, NamespacePolicy, NamespaceSpec, PeerSpec, Settings, StrategyKind},
};

/// The mesh's start time.
const START_MS: u64 = 1_700_000_000_000;

/// A mesh without nodes.
pub(crate) struct World(State);

/// Returns the id of peer `n`.
pub(crate) fn peer(n: u8) -> PeerId {
    PeerId::new(&format!("p{n}")).expect("an id")
}

/// Returns the id of namespace `n`.
pub(crate) fn namespace(n: u8) -> NamespaceId {
    NamespaceId::new(&format!("n{n}")).expect("an id")
}

/// Returns a namespace spec.
pub(crate) fn spec(shards: u32, replicas: u32) -> NamespaceSpec {
    NamespaceSpec {
        strategy: StrategyKind::Rendezvous,
        region: String::new(),
        peers: String::new(),
        shards,
        replicas,
        policy: NamespacePolicy::default(),
    }
}

impl World {
    /// Creates a mesh with this many peers.
    pub fn with_peers(peers: u8) -> Self {
        let mut world = Self(State::default());
        let init = InitMesh {
            mesh: MeshId::new("m1").expect("an id"),
            cluster: ClusterId::new("c1").expect("an id"),
            timeline: TimelineId(7),
            settings: Settings::default().overrides(),
            feature_level: FEATURE_LEVEL,
        };
        assert!(world.run(init.into()));
        for n in 0..peers {
            world.register(n);
        }
        world
    }

    /// Returns the current mesh state.
    pub fn mesh(&self) -> &MeshState {
        &self.0.mesh
    }

    /// Runs a command, and returns true if it was applied.
    pub fn run(&mut self, command: Command) -> bool {
        let stamp = Stamp {
            mesh_time_ms: START_MS,
            wall_ms: START_MS,
        };
        let proposal = Proposal {
            stamp,
            origin: Origin::default(),
            conditions: Conditions::default(),
            command,
        };
        match apply(&mut self.0, &Entry::Command(Box::new(proposal))).outcome {
            ApplyOutcome::Recorded(recorded) => matches!(recorded.unit.outcome, Outcome::Applied { .. }),
            _ => false,
        }
    }

    /// Registers peer `n`.
    pub fn register(&mut self, n: u8) {
        let spec = PeerSpec {
            cluster: ClusterId::new("c1").expect("an id"),
            role: String::new(),
            region: String::new(),
            zone: String::new(),
            endpoints: vec!["127.0.0.1:9000".to_owned()],
            labels: Attributes::new(),
            metadata: Attributes::new(),
            weight: 100,
        };
        assert!(self.run(RegisterPeer { id: peer(n), spec }.into()));
    }

    /// Starts creating a namespace.
    pub fn create(&mut self, n: u8, shards: u32, replicas: u32) {
        let (id, spec) = (namespace(n), spec(shards, replicas));
        let create = CreateNamespace { id, spec }.into();
        assert!(self.run(create));
    }
}
