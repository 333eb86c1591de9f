//! `mesh status`

use std::time::Duration;

use api_client::{CallOptions, Client, methods::GetStatus};
use proto::v1::{GetStatusRequest, Status, node::Role};

use crate::{
    app::App,
    failure::Failure,
    nodes,
    output::{Format, clean, json, status},
};

/// Timeout for fetching the other nodes' warnings.
const WARNINGS_WITHIN: Duration = Duration::from_secs(1);

/// Prints the leader's view of the status if the leader responds, otherwise the contacted node's own view. Exits with
/// code 1 if there is no quorum or no leader.
pub async fn run(app: &mut App<'_>) -> Result<(), Failure> {
    let client = app.client()?;
    let options = CallOptions {
        consistency: Some(app.freshness().into()),
        ..CallOptions::default()
    };
    let answer = client.call::<GetStatus>(GetStatusRequest {}, options).await?;
    let over = match answer.meta.downgrade {
        None => answer.meta.transport.to_owned(),
        Some(why) => format!(
            "{}, because HTTP/3 is unavailable: {}",
            answer.meta.transport,
            why.describe()
        ),
    };
    let answer = answer.message;
    let look = app.look();
    let text = match app.format() {
        Format::Json => json::pretty(&answer)?,
        Format::Jsonl => json::line(&answer)?,
        Format::Yaml => json::yaml(&answer)?,
        Format::Name => format!("mesh/{}\n", clean(&answer.mesh)),
        Format::Table | Format::Wide => {
            let warnings = warnings(&client, &answer).await;
            status::screen(&answer, &warnings, &over, look)
        }
    };
    app.text(&text)?;
    match status::unhealthy(&answer) {
        None => Ok(()),
        Some((why, hint)) => Err(Failure::found(
            "unhealthy",
            format!("the mesh is unhealthy: {why}"),
            hint,
        )),
    }
}

/// Collects the warnings of every node that responds in time, because only a node knows its own certificates. The
/// status screen already shows unreachable nodes.
async fn warnings(client: &Client, answer: &Status) -> Vec<(u64, String)> {
    let others = answer.nodes.iter().filter(|node| node.id != answer.answered_by);
    let others = others
        .filter(|node| node.role() != Role::Unreachable)
        .cloned()
        .collect();
    let responses = nodes::ask_all::<GetStatus>(client, others, GetStatusRequest {}, WARNINGS_WITHIN).await;
    let responses = responses
        .into_iter()
        .filter_map(|(node, status)| Some((node.id, status.ok()?.warnings)));
    let own = (answer.answered_by, answer.warnings.clone());
    let mut warnings: Vec<(u64, String)> = std::iter::once(own)
        .chain(responses)
        .flat_map(|(node, lines)| lines.into_iter().map(move |line| (node, line)))
        .collect();
    warnings.sort();
    warnings
}
