//! The rules of `meshkit-node restore` and `meshkit-node recover`, which work on the stores of a stopped node.
//!
//! Nothing here opens a file, reads a clock or prints, so the simulation runs the same code as the commands.

pub mod new_history;
pub mod recover;
pub mod restore;

use raft::Identity;
use raft::engine::EngineError;
use statemachine::{ClusterId, MeshId, NodeId};

use crate::config::Config;
use crate::exit::{Exit, Failure};

/// Returns the identity that a configuration gives its node.
///
/// # Errors
/// Exit 2 if the name of the mesh or the cluster is invalid.
pub fn identity(config: &Config) -> Result<Identity, Failure> {
    let invalid = |error: statemachine::InvalidId| usage_error(error.to_string());
    Ok(Identity {
        mesh: MeshId::new(&config.mesh.id).map_err(invalid)?,
        cluster: ClusterId::new(&config.mesh.cluster).map_err(invalid)?,
        node: NodeId(config.node.id),
    })
}

/// Converts an error of a store to the failure of a command.
#[must_use]
pub fn engine_failure(error: EngineError) -> Failure {
    error.to_fatal().into()
}

pub(crate) fn usage_error(why: impl Into<String>) -> Failure {
    Failure::new(Exit::Config, why)
}
