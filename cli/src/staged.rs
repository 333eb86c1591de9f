//! Output for a change that waits for approval. Without `--wait` the command succeeds, although nothing has changed yet.

mod wait;

use api_client::Error;
use proto::v1::{GetApprovalRequest, approval::Status};

pub use self::wait::until_approved;
use crate::{
    app::App,
    failure::Failure,
    listing,
    output::{Format, Show as _, enum_label, sanitize, time::rfc3339},
};

/// Prints the approval request and who can approve it.
pub async fn show(app: &mut App<'_>, error: &Error) -> Result<(), Failure> {
    let Some(approval) = error.approval() else {
        return Ok(());
    };
    if app.format() != Format::Table {
        return listing::show_record(app, approval);
    }
    // A replay repeats the first response, and the request may have been decided since.
    if error.replayed()
        && let Ok(now) = app
            .client()?
            .get_approval(GetApprovalRequest {
                id: approval.id.clone(),
            })
            .await
        && now.message.status() != Status::PendingApproval
    {
        let (name, status) = (approval.name(), enum_label(now.message.status().as_str_name()));
        let line = format!(
            "an earlier attempt with this key requested {name}, which is {status}: {}",
            now.message.detail
        );
        return Ok(app.print_line(&sanitize(&line))?);
    }
    let earlier = if error.replayed() {
        " (requested by an earlier attempt with this key)"
    } else {
        ""
    };
    let line = format!(
        "{} {} waits for approval as {}, until {}; nothing has been changed{earlier}",
        approval.action,
        approval.target,
        approval.name(),
        rfc3339(approval.expires_at.as_ref())
    );
    app.print_line(&sanitize(&line))?;
    if approval.hint.is_empty() {
        return Ok(());
    }
    Ok(app.print_line(&sanitize(&approval.hint))?)
}
