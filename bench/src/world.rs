//! A mesh's state in this process, for timing the I/O-free code.

use std::time::{Duration, Instant};

use statemachine::{
    self as sm, ApplyOutcome, ClusterId, Command, Conditions, CreateNamespace, Entry, InitMesh, MeshId, NamespaceId,
    NodeId, OperationId, Origin, Outcome, PeerId, Proposal, RegisterPeer, Stamp, State, TimelineId,
    record::{Attributes, Namespace, NamespacePolicy, NamespaceSpec, Overrides, PeerSpec, StrategyKind},
};

use crate::{Error, Result};

/// Maximum number of shards per command, as in the controllers.
pub const BATCH: usize = 200;
/// The mesh time of every command.
pub const START_MS: u64 = 1_700_000_000_000;

/// A state without Raft or storage.
#[derive(Default)]
pub struct World {
    pub state: State,
}

impl World {
    /// Returns a new mesh with registered peers in three zones.
    pub fn with_peers(peers: usize) -> Result<Self> {
        let mut world = Self::default();
        world.apply(init()?)?;
        for number in 0..peers {
            world.apply(register(number)?)?;
        }
        Ok(world)
    }

    /// Creates a namespace, and returns it with the operation that has to place its shards.
    pub fn create_namespace(&mut self, number: usize, shards: u32, replicas: u32) -> Result<(Namespace, OperationId)> {
        let id = NamespaceId::new(&format!("space-{number:03}")).map_err(state_error)?;
        let spec = NamespaceSpec {
            strategy: StrategyKind::Rendezvous,
            region: String::new(),
            peers: String::new(),
            shards,
            replicas,
            policy: NamespacePolicy::default(),
        };
        let create = CreateNamespace { id: id.clone(), spec };
        self.apply(create.into())?;
        let mesh = &self.state.mesh;
        let namespace = mesh
            .namespace(&id)
            .ok_or_else(|| state_error("the namespace was not created"))?;
        let operation = namespace
            .operation
            .clone()
            .ok_or_else(|| state_error("the namespace has no operation"))?;
        Ok((namespace.clone(), operation))
    }

    /// Applies a command, and returns the time that this took.
    pub fn apply(&mut self, command: Command) -> Result<Duration> {
        let proposal = Proposal {
            stamp: Stamp {
                mesh_time_ms: START_MS,
                wall_ms: START_MS,
            },
            origin: Origin {
                actor: "bench".into(),
                node: NodeId(1),
                ..Origin::default()
            },
            conditions: Conditions::default(),
            command,
        };
        let entry = Entry::Command(Box::new(proposal));
        let start = Instant::now();
        let applied = sm::apply(&mut self.state, &entry);
        let elapsed = start.elapsed();
        match applied.outcome {
            ApplyOutcome::Recorded(recorded) if matches!(recorded.unit.outcome, Outcome::Applied { .. }) => Ok(elapsed),
            other => Err(state_error(format!("{other:?}"))),
        }
    }
}

fn state_error(why: impl ToString) -> Error {
    Error::Invalid(format!("cannot build the state: {}", why.to_string()))
}

fn init() -> Result<Command> {
    let init = InitMesh {
        mesh: MeshId::new("bench").map_err(state_error)?,
        cluster: ClusterId::new("c1").map_err(state_error)?,
        timeline: TimelineId(1),
        settings: Overrides::new(),
        feature_level: sm::FEATURE_LEVEL,
    };
    Ok(init.into())
}

pub fn peer(number: usize) -> Result<PeerId> {
    PeerId::new(&format!("peer-{number:05}")).map_err(state_error)
}

fn register(number: usize) -> Result<Command> {
    let spec = PeerSpec {
        cluster: ClusterId::new("c1").map_err(state_error)?,
        role: "worker".into(),
        region: "eu".into(),
        zone: format!("zone-{}", number % 3),
        endpoints: vec!["127.0.0.1:9000".into()],
        labels: Attributes::new(),
        metadata: Attributes::new(),
        weight: 100,
    };
    Ok(RegisterPeer {
        id: peer(number)?,
        spec,
    }
    .into())
}
