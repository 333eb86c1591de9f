//! Commands for the mesh as a whole: its start, settings, upgrades, backups and history.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::{
    ClusterId, Hash, MeshId, NodeId, Refusal, Revision, TimelineId,
    model::kinds::{MeshSecret, Overrides, UnwatchedPeriod},
};

/// Initializes a mesh: its first timeline at epoch 1, with this cluster active.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct InitMesh {
    /// The mesh.
    pub mesh: MeshId,
    /// The cluster that is active.
    pub cluster: ClusterId,
    /// The first timeline's id, drawn at random.
    pub timeline: TimelineId,
    /// Settings that differ from their defaults.
    pub settings: Overrides,
    /// The initial feature level: the proposer's [`FEATURE_LEVEL`](crate::FEATURE_LEVEL). It is part of the command because a newer build may
    /// replay the entry.
    pub feature_level: u32,
}

/// Raises the feature level. The proposer has checked that every node of the cluster supports the new level.
/// Afterwards, older releases can no longer apply the log.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FinalizeUpgrade {
    /// The mesh.
    pub mesh: MeshId,
    /// The level to raise to.
    pub to: u32,
}

/// Changes some settings and resets others to their defaults. Other settings are kept.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SetConfig {
    /// Settings to set.
    pub set: Overrides,
    /// Settings to reset to their defaults.
    pub reset: Vec<String>,
}

/// Sets or removes the witness, together with other settings.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SetConfigWithWitness {
    /// The other settings; may be empty.
    pub settings: SetConfig,
    /// The witness, as `host:port`. `None` removes it.
    pub witness: Option<String>,
}

/// Restores an earlier version of the settings, which the proposer read from the history.
///
/// The witness stays, because an earlier address may belong to a replaced witness with outdated votes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RollbackConfig {
    /// The revision that created that version.
    pub to: Revision,
    /// That version's overrides.
    pub overrides: Overrides,
}

/// Changes the ticket rule, together with other settings.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SetConfigWithTickets {
    /// The change of the other settings; may be empty.
    pub others: ConfigChange,
    /// The new `tickets.actions`. `None` keeps them.
    pub actions: Option<BTreeSet<String>>,
    /// The new `tickets.pattern`. `None` keeps it.
    pub pattern: Option<String>,
}

/// A change of settings that leaves the ticket rule as it is.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ConfigChange {
    /// See [`SetConfig`].
    Set(SetConfig),
    /// See [`SetConfigWithWitness`].
    SetWithWitness(SetConfigWithWitness),
    /// See [`RollbackConfig`].
    Rollback(RollbackConfig),
}

/// Records in the audit trail that a client takes a backup. Changes no records.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordBackup {
    /// The mesh.
    pub mesh: MeshId,
    /// The node that serves the backup.
    pub node: NodeId,
}

/// Begins a new timeline on the state from a backup, with a new active cluster. It is the first command after the
/// restore, and is applied before the cluster serves requests.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestoreMesh {
    /// The mesh.
    pub mesh: MeshId,
    /// The cluster to restore into. Its id must be new to the mesh.
    pub cluster: ClusterId,
    /// The new timeline's id, drawn at random.
    pub timeline: TimelineId,
}

/// Begins a new timeline in the same cluster after a majority of its nodes was lost. Writes that they acknowledged and
/// this node never received are lost, and clients that saw them must be able to detect that.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecoverMesh {
    /// The mesh.
    pub mesh: MeshId,
    /// The cluster.
    pub cluster: ClusterId,
    /// The new timeline's id, drawn at random.
    pub timeline: TimelineId,
}

/// Discards history and audit records below a revision. The new floor is directly above a signed checkpoint, at or
/// below the requested revision. The remaining history can therefore still be verified from a signature.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CompactHistory {
    /// The mesh.
    pub mesh: MeshId,
    /// The oldest revision that has to be kept.
    pub to: Revision,
    /// The mesh time of that revision, which the proposer read from the history.
    pub to_mesh_time_ms: u64,
}

/// Discards history that the caller has archived, if it is as old as `retention.history_archived` says. Otherwise it
/// changes nothing.
///
/// The mesh stores nothing about archives, so it never relies on one that may have been lost since.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CompactArchivedHistory {
    /// The compaction, whose `to` is in the archive.
    pub compaction: CompactHistory,
}

/// Records the leader's signature over the chain at a revision. Apply checks only that the signed hash matches the
/// chain. Readers verify the signature.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CheckpointAudit {
    /// The revision whose chain hash was signed.
    pub revision: Revision,
    /// The chain's hash after it.
    pub hash: Hash,
    /// The signing node.
    pub node: NodeId,
    /// The signer's certificate, DER. From feature level 4 on, its intermediates follow it.
    #[serde(with = "serde_bytes")]
    pub certificate: Vec<u8>,
    /// ECDSA P-256 (ASN.1) or RSA PKCS #1 v1.5, with SHA-256, over [`crate::audit::checkpoint_message`].
    #[serde(with = "serde_bytes")]
    pub signature: Vec<u8>,
}

/// Adds a batch of refusals to the audit trail.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordRefusals {
    /// Each refusal that is recorded.
    pub refusals: Vec<Refusal>,
    /// Number of further refusals that were not recorded.
    pub suppressed: u64,
}

/// Gives the mesh its secret. A mesh that has one keeps it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CreateMeshSecret {
    /// The secret, drawn at random.
    pub secret: MeshSecret,
}

/// Begins or ends the period around a change of leader, in which outages may have gone unrecorded.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordUnwatched {
    /// The period. It replaces the stored one.
    pub period: UnwatchedPeriod,
}
