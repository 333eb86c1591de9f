//! `mesh replication status`

use proto::v1::{GetReplicationRequest, ReplicationStatus};

use crate::{app::App, failure::Failure, listing, output::replication};

pub async fn run(app: &mut App<'_>) -> Result<(), Failure> {
    let status = app.client()?.get_replication(GetReplicationRequest {}).await?.message;
    show(app, &status)
}

/// Prints a status. The format `name` prints the active cluster.
pub(super) fn show(app: &mut App<'_>, status: &ReplicationStatus) -> Result<(), Failure> {
    let name = format!("cluster/{}", status.active);
    listing::show_response(app, status, &name, |display| replication::render(status, display))?;
    Ok(app.suggest_next(&status.next)?)
}
