//! Waits for an operation to end.

use std::time::Duration;

use api_client::Client;
use clap::Args;
use proto::v1::{GetOperationRequest, Operation, operation::State};
use tokio::time::Instant;

use crate::{
    app::App,
    failure::Failure,
    output::{enum_label, operations},
    progress::Spinner,
};

/// Duration of one long poll: short enough to notice a dead node, long enough to stay idle between changes.
const POLL_TIMEOUT: Duration = Duration::from_secs(20);
/// Backoff after a retryable error. An election takes about this long.
const RETRY_BACKOFF: Duration = Duration::from_millis(500);

/// Flags of commands that start or end an operation.
#[derive(Debug, Clone, Args)]
#[command(next_help_heading = "Waiting")]
pub struct WaitArgs {
    /// Wait until the change is approved and its operation has ended
    #[arg(long)]
    pub wait: bool,
    /// Maximum time to wait, such as 20s; the operation continues after that
    #[arg(long, value_name = "DURATION", default_value = "10m", value_parser = crate::values::duration, allow_hyphen_values = true, requires = "wait")]
    pub timeout: Duration,
}

/// Follows operation `id` until it ends, for at most `limit`. Calls `on_change` for every version.
///
/// Shows progress if standard error is a terminal. From now on, Ctrl-C prints how to resume.
pub async fn until_ended(
    app: &mut App<'_>,
    client: &Client,
    id: &str,
    limit: Duration,
    mut on_change: impl FnMut(&mut App<'_>, &Operation) -> Result<(), Failure>,
) -> Result<Operation, Failure> {
    let deadline = Instant::now() + limit;
    app.set_interrupt_message(
        "detached; the operation continues",
        format!("resume with `mesh operations watch {id}`"),
    );
    let spinner = Spinner::new(app);
    spinner.show(&format!("operation {id}"));
    let mut operation: Option<Operation> = None;
    loop {
        let left = deadline.saturating_duration_since(Instant::now());
        if left.is_zero() {
            return Err(timed_out(id, limit, operation.as_ref()));
        }
        let response = match &operation {
            None => {
                client
                    .get_operation(GetOperationRequest {
                        id: id.to_owned(),
                        ..Default::default()
                    })
                    .await
            }
            Some(known) => client.wait_operation(id, known.version, POLL_TIMEOUT.min(left)).await,
        };
        match response {
            Ok(response) => {
                let latest = response.message;
                let is_new = operation.as_ref().is_none_or(|known| known.version != latest.version);
                if is_new {
                    spinner.show(&progress_line(&latest));
                    spinner.suspend(|| on_change(app, &latest))?;
                }
                let ended = latest.state() != State::Running;
                operation = Some(latest.clone());
                if ended {
                    return Ok(latest);
                }
                if !is_new && left > RETRY_BACKOFF {
                    // Avoid a busy loop if the server responds at once without a change.
                    tokio::time::sleep(Duration::from_millis(50)).await;
                }
            }
            Err(error) if error.retryable() && operation.is_some() => tokio::time::sleep(RETRY_BACKOFF.min(left)).await,
            Err(error) => return Err(error.into()),
        }
    }
}

/// Returns the failure for an operation that is still running after `limit`.
pub fn timed_out(id: &str, limit: Duration, operation: Option<&Operation>) -> Failure {
    let waited = api_client::duration::format(limit);
    let detail = match operation {
        Some(operation) if !operation.detail.is_empty() => format!(": {}", operation.detail),
        _ => String::new(),
    };
    Failure::new(
        "deadline_exceeded",
        format!("operation {id} is still running after {waited}{detail}"),
        format!("the operation continues; resume with `mesh operations watch {id}`"),
    )
}

/// Fails with exit code 1 if the operation failed or was cancelled.
pub fn require_success(operation: &Operation) -> Result<(), Failure> {
    let (code, hint) = match operation.state() {
        State::Succeeded | State::Running | State::Unspecified => return Ok(()),
        State::Cancelled => ("operation_cancelled", "see who cancelled it: `mesh audit list`"),
        State::Failed => ("operation_failed", "see `mesh operations get`, then try again"),
    };
    let state = enum_label(operation.state().as_str_name());
    let detail = if operation.detail.is_empty() {
        String::new()
    } else {
        format!(": {}", operation.detail)
    };
    Err(Failure::new(
        code,
        format!("operation {} on {} {state}{detail}", operation.id, operation.target),
        hint,
    ))
}

/// Describes an operation's progress. The detail comes before the step, because a terminal cuts off the end.
fn progress_line(operation: &Operation) -> String {
    let mut message = operation.target.clone();
    if let Some(progress) = operations::progress(operation) {
        message.push_str(&format!(" {progress}"));
    }
    for part in [operation.detail.clone(), operations::step(operation)] {
        if !part.is_empty() {
            message.push_str(&format!(" · {part}"));
        }
    }
    message
}
