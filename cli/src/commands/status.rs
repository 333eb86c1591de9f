//! `mesh status`

use std::time::Duration;

use api_client::{CallOptions, Client, methods::GetStatus};
use proto::v1::{GetStatusRequest, Status, node::Role};

use crate::{
    app::App,
    failure::Failure,
    nodes,
    output::{Format, json, sanitize, status},
    values::Freshness,
};

/// Timeout for fetching the other nodes' warnings.
const WARNINGS_TIMEOUT: Duration = Duration::from_secs(1);

/// Prints the leader's view of the status if the leader responds, otherwise the contacted node's own view. Exits with
/// code 1 if the mesh is unhealthy; after a local read, only if writes have stopped.
pub async fn run(app: &mut App<'_>) -> Result<(), Failure> {
    let client = app.client()?;
    let options = CallOptions {
        consistency: Some(app.freshness().into()),
        ..CallOptions::default()
    };
    let response = client.call::<GetStatus>(GetStatusRequest {}, options).await?;
    let transport = match response.meta.downgrade {
        None => response.meta.transport.to_owned(),
        Some(why) => format!(
            "{}, because HTTP/3 is unavailable: {}",
            response.meta.transport,
            why.describe()
        ),
    };
    let response = response.message;
    let display = app.display_options();
    let text = match app.format() {
        Format::Json => json::pretty(&response)?,
        Format::Jsonl => json::line(&response)?,
        Format::Yaml => json::yaml(&response)?,
        Format::Name => format!("mesh/{}\n", sanitize(&response.mesh)),
        Format::Table | Format::Wide => {
            let warnings = collect_warnings(&client, &response).await;
            status::render(&response, &warnings, &transport, display)
        }
    };
    app.print(&text)?;
    // Scripts wait for a restarted node with a local read, and must not wait for the rest of the mesh.
    let failure = match app.freshness() {
        Freshness::Linearizable => status::unhealthy_reason(&response),
        Freshness::Local => status::outage(&response),
    };
    match failure {
        None => Ok(()),
        Some((why, hint)) => Err(Failure::new("unhealthy", format!("the mesh is unhealthy: {why}"), hint)),
    }
}

/// Collects the warnings of every node that responds in time, because only a node knows its own certificates. The
/// status screen already shows unreachable nodes.
async fn collect_warnings(client: &Client, response: &Status) -> Vec<(u64, String)> {
    let others = response.nodes.iter().filter(|node| node.id != response.answered_by);
    let others = others
        .filter(|node| node.role() != Role::Unreachable)
        .cloned()
        .collect();
    let responses = nodes::query_all::<GetStatus>(client, others, GetStatusRequest {}, WARNINGS_TIMEOUT).await;
    let responses = responses
        .into_iter()
        .filter_map(|(node, status)| Some((node.id, status.ok()?.warnings)));
    let own = (response.answered_by, response.warnings.clone());
    let mut warnings: Vec<(u64, String)> = std::iter::once(own)
        .chain(responses)
        .flat_map(|(node, lines)| lines.into_iter().map(move |line| (node, line)))
        .collect();
    warnings.sort();
    warnings
}
