//! Seeding: a cluster that is not active replaces its mesh state with a copy of the active cluster's.
//!
//! The copy passes through the cluster's own log, so every node stages the same rows and switches at the same entry.
//! This module holds the entries and their rules. The state store stages the rows and makes the switch.

mod progress;

use serde::{Deserialize, Serialize};

pub use self::progress::Progress;
use crate::{
    ClusterId, Hash, MeshState, Position, Revision, Role, State, Term,
    backup::{Header, Row},
};

/// The feature level that introduced seeding.
pub const LEVEL: u32 = 3;
/// Maximum number of tails that a cluster keeps. A further one evicts the oldest.
pub const TAILS_MAX: usize = 32;

/// A log entry of a seeding.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Seed {
    /// The feature level of the copy; at least [`LEVEL`].
    pub level: u32,
    /// The step.
    pub step: Step,
}

/// A step of a seeding. A seeding is identified by the log index of its [`Step::Begin`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Step {
    /// Starts a seeding, and discards the staged rows of an earlier one.
    Begin(Box<Header>),
    /// Stages the next rows.
    Chunk {
        /// The seeding.
        id: u64,
        /// The rows, in the order of a backup.
        rows: Vec<Row>,
    },
    /// Verifies the staged rows, stores the tail, and switches to the new state.
    Finish {
        /// The seeding.
        id: u64,
        /// The leader's wall clock, ms since 1970.
        wall_ms: u64,
    },
}

/// The result of an accepted step.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Outcome {
    /// The step was staged, and the seeding continues.
    Staged,
    /// The seed is the cluster's state now.
    Switched(Box<SeedSummary>),
}

/// The result of a finished seeding.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SeedSummary {
    /// The position of the new state.
    pub position: Position,
    /// The units that the new history lacks, if any.
    pub tail: Option<Tail>,
    /// The oldest tail, if it was removed to stay within [`TAILS_MAX`].
    pub evicted: Option<Tail>,
}

/// The reason why a step was refused. The mesh state is unchanged.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Refused {
    /// An active cluster's history is never replaced.
    #[error("this cluster is active")]
    Active,
    /// The cluster could not derive its role from the seed.
    #[error("no node of this cluster has reported the cluster's id yet")]
    Unnamed,
    /// The step belongs to a seeding that has ended.
    #[error("the seeding was superseded by another one or by new revisions")]
    Superseded,
    /// A node of this cluster does not support the seed's feature level.
    #[error("the seed needs feature level {needed}, but a node of this cluster supports only {known}; upgrade it")]
    Level {
        /// The seed's level.
        needed: u32,
        /// The highest level that all nodes support.
        known: u32,
    },
    /// The seed shares no history with this cluster.
    #[error("the seed belongs to another mesh: its name or first timeline differs")]
    OtherMesh,
    /// The seed has a lower term, or a lower revision in the same term.
    #[error("the seed at {seed} is older than this cluster's history at {own}")]
    Older {
        /// The seed's position.
        seed: Position,
        /// This cluster's position.
        own: Position,
    },
    /// The seed would make this cluster active, though it may lack writes that this cluster once acknowledged.
    #[error("the seed names this cluster as the active one; promote another cluster first")]
    NamesThisCluster,
    /// The seed fails a checksum, the audit chain or the digest.
    #[error("the seed is damaged: {0}")]
    Damaged(String),
}

/// A run of units that a seeding cut off from a cluster's history.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Tail {
    /// The audit chain's hash after the last unit. Clusters that lost the same units have the same id.
    pub id: Hash,
    /// The cluster that keeps the tail.
    pub cluster: ClusterId,
    /// The term of the last unit.
    pub term: Term,
    /// The last revision that both histories share.
    pub fork: Revision,
    /// The first unit. It follows `fork`, unless the units between were compacted before the seeding.
    pub first: Revision,
    /// The last unit.
    pub last: Position,
    /// The leader's wall clock at the switch, ms since 1970.
    pub cut_wall_ms: u64,
}

impl Tail {
    /// Returns the tail that `own` loses if its history is cut after `fork`.
    #[must_use]
    pub fn after(fork: Revision, own: &State, cut_wall_ms: u64) -> Option<Self> {
        let (mesh, cluster) = (&own.mesh, own.cluster.cluster()?);
        (fork < mesh.position().revision).then(|| Self {
            id: mesh.chain(),
            cluster: cluster.clone(),
            term: mesh.term(),
            fork,
            first: fork.next().max(mesh.floor()),
            last: mesh.position(),
            cut_wall_ms,
        })
    }

    /// Returns the number of units.
    #[must_use]
    pub fn unit_count(&self) -> u64 {
        self.last.revision.next().0.saturating_sub(self.first.0)
    }
}

/// Checks that a cluster may take a step of a seeding.
pub(crate) fn check_accepts_seed(state: &State) -> Result<Outcome, Refused> {
    if state.role() == Role::Active {
        return Err(Refused::Active);
    }
    state.cluster.cluster().map(|_| Outcome::Staged).ok_or(Refused::Unnamed)
}

/// Checks that `seed` may replace the mesh state of `own`.
///
/// # Errors
/// The seed is of another mesh, is older, or would make this cluster active.
pub fn check_replaces(own: &State, seed: &MeshState) -> Result<(), Refused> {
    if let Some(root) = own.mesh.root_timeline() {
        if seed.root_timeline() != Some(root) {
            return Err(Refused::OtherMesh);
        }
        let age = |mesh: &MeshState| (mesh.term(), mesh.position().revision);
        if age(seed) < age(&own.mesh) {
            return Err(Refused::Older {
                seed: seed.position(),
                own: own.mesh.position(),
            });
        }
    }
    if seed.active_cluster() == own.cluster.cluster() {
        return Err(Refused::NamesThisCluster);
    }
    Ok(())
}

/// Returns the last revision that two histories share according to their timelines.
#[must_use]
pub fn last_shared_revision(one: &MeshState, other: &MeshState) -> Revision {
    let pairs = one.timelines().iter().zip(other.timelines());
    let common = pairs.take_while(|(one, other)| one == other).count();
    let end = |mesh: &MeshState| {
        let next = mesh.timelines().get(common);
        next.map_or(mesh.position().revision, |timeline| timeline.fork)
    };
    end(one).min(end(other))
}
