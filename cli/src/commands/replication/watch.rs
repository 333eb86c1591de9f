//! `mesh replication watch`

use std::time::Duration;

use proto::v1::{GetReplicationRequest, ReplicationStatus};

use super::status;
use crate::{
    app::App,
    failure::Failure,
    output::{Format, json},
};

const INTERVAL_MIN: Duration = Duration::from_millis(100);

/// Arguments of `mesh replication watch`.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Time between two requests; at least 100ms
    #[arg(long, value_name = "DURATION", default_value = "1s", value_parser = interval, allow_hyphen_values = true)]
    interval: Duration,
    /// Stop watching after this long
    #[arg(long = "for", value_name = "DURATION", value_parser = crate::values::duration, allow_hyphen_values = true)]
    limit: Option<Duration>,
}

fn interval(text: &str) -> Result<Duration, String> {
    let interval = crate::values::duration(text)?;
    (interval >= INTERVAL_MIN)
        .then_some(interval)
        .ok_or_else(|| "give at least 100ms".to_owned())
}

/// Polls the status. After the first response an outage does not end the watch.
pub async fn run(app: &mut App<'_>, args: Args) -> Result<(), Failure> {
    app.exit_on_closed_stdout();
    let client = app.client()?;
    let first = client.get_replication(GetReplicationRequest {}).await?.message;
    show(app, &first).await?;
    let mut shown = Some(without_contact_times(first));
    let polling = async {
        loop {
            tokio::time::sleep(args.interval).await;
            app.print_credential_warnings();
            match client.get_replication(GetReplicationRequest {}).await {
                Ok(response) => {
                    let latest = Some(without_contact_times(response.message.clone()));
                    if latest != shown {
                        show(app, &response.message).await?;
                        shown = latest;
                    }
                }
                Err(error) if !error.retryable() => return Err(error.into()),
                Err(error) => {
                    if shown.take().is_some() {
                        app.eprint_unless_json(&format!("cannot read the status, retrying: {}", error.detail()));
                    }
                }
            }
        }
    };
    match args.limit {
        Some(limit) => tokio::time::timeout(limit, polling).await.unwrap_or(Ok(())),
        None => polling.await,
    }
}

/// Clears the timestamps that change on every poll, so that two statuses can be compared.
fn without_contact_times(mut status: ReplicationStatus) -> ReplicationStatus {
    status
        .clusters
        .iter_mut()
        .for_each(|cluster| cluster.last_contact = None);
    status
        .witness
        .iter_mut()
        .for_each(|witness| witness.last_contact = None);
    status
}

async fn show(app: &mut App<'_>, latest: &ReplicationStatus) -> Result<(), Failure> {
    match app.format() {
        Format::Json | Format::Jsonl => app.print(&json::line(latest)?)?,
        Format::Yaml => app.print(&format!("---\n{}", json::yaml(latest)?))?,
        Format::Name => status::show(app, latest).await?,
        Format::Table | Format::Wide => {
            app.streams.now = jiff::Timestamp::now();
            app.print_line(&format!("--- {}", app.streams.now.strftime("%H:%M:%SZ")))?;
            status::show(app, latest).await?;
        }
    }
    Ok(app.streams.flush()?)
}
