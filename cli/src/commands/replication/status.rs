//! `mesh replication status`

use proto::v1::{GetReplicationRequest, ReplicationStatus};

use super::advice;
use crate::{
    app::App,
    failure::Failure,
    listing,
    output::{replication, sanitize},
};

pub async fn run(app: &mut App<'_>) -> Result<(), Failure> {
    let status = app.client()?.get_replication(GetReplicationRequest {}).await?.message;
    show(app, &status).await
}

/// Prints a status. The format `name` prints the active cluster.
pub(super) async fn show(app: &mut App<'_>, status: &ReplicationStatus) -> Result<(), Failure> {
    let name = format!("cluster/{}", status.active);
    listing::show_response(app, status, &name, |display| replication::render(status, display))?;
    if !app.format().is_table() {
        return Ok(());
    }
    let mut status = status.clone();
    advice::verify(&app.client()?, &mut status).await;
    if let Some(advice) = &status.advice {
        app.print_line(&sanitize(advice).replace(". ", ".\n"))?;
    }
    Ok(app.suggest_next(&status.next)?)
}
