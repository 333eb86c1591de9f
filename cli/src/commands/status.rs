//! `mesh status`

use std::time::Duration;

use api_client::{
    CallOptions, Client,
    methods::{GetStatus, ListServices},
};
use proto::v1::{GetStatusRequest, ListServicesRequest, Status, node::Role};

use crate::{
    app::App,
    failure::Failure,
    listing::PAGE_MAX,
    nodes,
    output::{self, DisplayOptions, Format, json, sanitize, status},
    services,
    values::{self, Freshness},
};

/// Timeout for fetching the other nodes' warnings.
const WARNINGS_TIMEOUT: Duration = Duration::from_secs(1);
/// Timeout for fetching the services. The rest of the status must not wait long for them.
const SERVICES_TIMEOUT: Duration = Duration::from_secs(2);

/// Arguments of `mesh status`.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Show this service in full, and ignore the findings of other services
    #[arg(long, value_name = "NAME", value_parser = values::id)]
    service: Option<String>,
}

/// Prints the leader's view of the status if the leader responds, otherwise the contacted node's own view. Exits with
/// code 1 if the mesh is unhealthy; after a local read, only if writes have stopped.
pub async fn run(app: &mut App<'_>, args: Args) -> Result<(), Failure> {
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
    let mut response = response.message;
    // Only the leader knows the services.
    let asks_leader = matches!(app.freshness(), Freshness::Linearizable) && status::outage(&response).is_none();
    let mut service = None;
    if let Some(name) = &args.service {
        keep_service(&mut response, name);
        if asks_leader {
            service = Some(services::get(&client, name.clone()).await?);
        }
    }
    let display = app.display_options();
    let text = match app.format() {
        Format::Json => json::pretty(&response)?,
        Format::Jsonl => json::line(&response)?,
        Format::Yaml => json::yaml(&response)?,
        Format::Name => format!("mesh/{}\n", sanitize(&response.mesh)),
        Format::Table | Format::Wide => {
            let warnings = collect_warnings(&client, &response).await;
            let services = match &service {
                Some(service) => output::services::render_state(service, display),
                None if asks_leader => list_services(&client, display).await,
                None => String::new(),
            };
            status::render(&response, &services, &warnings, &transport, display)
        }
    };
    app.print(&text)?;
    // Scripts wait for a restarted node with a local read, and must not wait for the rest of the mesh.
    let failure = match app.freshness() {
        Freshness::Linearizable => status::unhealthy_reason(&response),
        Freshness::Local => status::outage(&response),
    };
    let mut critical = response.findings.iter().filter(|found| found.severity == "critical");
    let is_of_service = status::outage(&response).is_none() && critical.all(|found| !found.service.is_empty());
    let subject = args
        .service
        .filter(|_| is_of_service)
        .map_or_else(|| "the mesh".to_owned(), |name| format!("service {name}"));
    match failure {
        None => Ok(()),
        Some((why, hint)) => Err(Failure::new(
            "unhealthy",
            format!("{subject} is unhealthy: {why}"),
            hint,
        )),
    }
}

/// Removes the findings of other services, and their effect on the health.
fn keep_service(status: &mut Status, name: &str) {
    let before = status.findings.len();
    status
        .findings
        .retain(|found| found.service.is_empty() || found.service == name);
    if status.findings.len() < before {
        let health = match status.findings.first().map(|worst| worst.severity.as_str()) {
            Some("critical") => "unhealthy",
            Some("warning") => "degraded",
            _ => "healthy",
        };
        health.clone_into(&mut status.health);
    }
}

/// Returns the table of services, or the reason for its absence.
async fn list_services(client: &Client, display: DisplayOptions) -> String {
    let request = ListServicesRequest {
        limit: PAGE_MAX,
        ..ListServicesRequest::default()
    };
    let options = CallOptions {
        timeout: Some(SERVICES_TIMEOUT),
        ..CallOptions::default()
    };
    match client.call::<ListServices>(request, options).await {
        Ok(response) => output::services::render_worst(response.message, display),
        Err(error) if error.code() == "not_active" => "only the active cluster lists the services\n".to_owned(),
        Err(error) => format!("cannot list the services: {}\n", sanitize(error.detail())),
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
