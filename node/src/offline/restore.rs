//! Writes the stores of a new cluster's first node from a verified backup.

use std::sync::Arc;

use raft::Endpoint;
use raft::engine::Engine;
use raft::restore::{Restore, RestoreError, RestoreSummary};
use raft::single::RecoveryRequest;
use statemachine::backup::{Header, VerifiedBackup};
use statemachine::{Conditions, NodeId, Proposal, RestoreMesh, Stamp};

use super::{engine_failure, identity, usage_error};
use crate::config::Config;
use crate::exit::Failure;

/// Checks that the backup matches this configuration.
///
/// # Errors
/// Exit 2 if the backup is of another mesh, or if that mesh knows the cluster's name.
pub fn check_matches_config(backup: &VerifiedBackup, config: &Config) -> Result<(), Failure> {
    let header = &backup.contents.header;
    if header.mesh.as_str() != config.mesh.id {
        return Err(usage_error(format!(
            "the backup is of mesh {}, but the configuration says mesh {}",
            header.mesh, config.mesh.id
        )));
    }
    let cluster = identity(config)?.cluster;
    if backup.state.mesh.cluster(&cluster).is_some() {
        return Err(usage_error(format!(
            "the mesh has, or had, a cluster {cluster}: a restore creates a new cluster. Choose an unused name, set \
             `mesh.cluster`, and issue its nodes' certificates for it"
        )));
    }
    Ok(())
}

/// Writes both stores, and closes them. `write_rows` supplies the rows of the backup.
///
/// # Errors
/// A disk failed, the rows do not match the header, or the state machine rejected the restore.
pub fn write_stores(
    [log, state]: [Arc<dyn Engine>; 2],
    config: &Config,
    header: &Header,
    request: RecoveryRequest,
    write_rows: impl FnOnce(&mut Restore) -> Result<(), Failure>,
) -> Result<RestoreSummary, Failure> {
    let own = identity(config)?;
    let mut restore = Restore::begin(log, state, &own).map_err(engine_failure)?;
    write_rows(&mut restore)?;
    let proposal = Proposal {
        stamp: Stamp {
            mesh_time_ms: header.stamp.mesh_time_ms,
            wall_ms: request.wall_ms,
        },
        origin: request.origin,
        conditions: Conditions::default(),
        command: RestoreMesh {
            mesh: own.mesh,
            cluster: own.cluster,
            timeline: request.timeline,
        }
        .into(),
    };
    let members: Vec<(NodeId, Endpoint)> = config
        .mesh
        .members
        .0
        .iter()
        .map(|member| {
            let endpoint = Endpoint {
                raft: member.raft.clone(),
                api: member.api.clone(),
            };
            (NodeId(member.id), endpoint)
        })
        .collect();
    restore
        .finish(header, &members, proposal, request.epoch_floor)
        .map_err(|error| match error {
            RestoreError::Engine(error) => engine_failure(error),
            RestoreError::Rejected(rejection) => {
                usage_error(format!("the backup cannot be restored: {}", rejection.detail()))
            }
        })
}
