//! `mesh approvals approve`

use proto::v1::{Approval, ApproveApprovalRequest, GetApprovalRequest, approval::Status};

use crate::{
    app::App,
    failure::Failure,
    listing,
    mutation::MutationArgs,
    output::{Format, Show as _, sanitize},
    preview, prompt,
};

use super::get::describe_effects;

/// Arguments of `mesh approvals approve`.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// The request's id
    id: String,
    #[command(flatten)]
    mutation: MutationArgs,
}

/// Shows the request's effects before the prompt, and approves only the version that was shown.
pub async fn run(app: &mut App<'_>, mut args: Args) -> Result<(), Failure> {
    let client = app.client()?;
    let needs_prompt = !args.mutation.yes && !args.mutation.dry_run;
    if needs_prompt && app.streams.can_prompt {
        let request = GetApprovalRequest { id: args.id.clone() };
        let approval = client.get_approval(request).await?.message;
        let text = format!(
            "{}\n{}",
            describe_request(&approval),
            describe_effects(&approval, app.streams.err_colour)
        );
        app.streams.eprint(text.trim_end());
        if args.mutation.if_match.is_empty() {
            args.mutation.if_match = approval.etag;
        }
    }
    let question = format!("Approve {}?", sanitize(&args.id));
    prompt::confirm(app, !needs_prompt, &question).await?;
    let mut request = ApproveApprovalRequest {
        id: args.id,
        ..ApproveApprovalRequest::default()
    };
    args.mutation.copy_into(&mut request);
    let response = client.approve_approval(request).await?;
    if args.mutation.dry_run && preview::try_print_document(app, &response.message, &response.meta)? {
        return Ok(());
    }
    if app.format() != Format::Table {
        return listing::show_record(app, &response.message);
    }
    let line = describe_result(&response.message, args.mutation.dry_run, response.meta.replayed);
    app.print_line(&line)?;
    preview::print_checks(app, &response.meta)
}

fn describe_request(approval: &Approval) -> String {
    let details = [("reason", &approval.reason), ("ticket", &approval.ticket)];
    let details = details.iter().filter(|(_, text)| !text.is_empty());
    let details: String = details
        .map(|(name, text)| format!(", {name}: {}", sanitize(text)))
        .collect();
    format!(
        "{} requests {} {}{details}",
        sanitize(&approval.requester),
        sanitize(&approval.action),
        sanitize(&approval.target)
    )
}

fn describe_result(approval: &Approval, dry_run: bool, replayed: bool) -> String {
    let name = approval.name();
    let change = format!("{} {} for {}", approval.action, approval.target, approval.requester);
    let line = match (approval.status(), dry_run) {
        (Status::Approved, false) if !approval.hint.is_empty() => format!("{name} approved: {}", approval.hint),
        (Status::Approved, false) => format!(
            "{name} approved: {change} was applied (revision {})",
            approval.changed_revision
        ),
        (Status::Approved, true) => {
            format!("{name} would be approved, and {change} applied (dry run, nothing was changed)")
        }
        (_, false) => format!(
            "{name} approved by {} of {}: {}",
            approval.agreed, approval.needed, approval.hint
        ),
        (_, true) => format!(
            "{name} would be approved by {} of {} (dry run, nothing was changed)",
            approval.agreed, approval.needed
        ),
    };
    let earlier = if replayed {
        " (already applied by an earlier attempt with this key)"
    } else {
        ""
    };
    sanitize(&format!("{line}{earlier}")).into_owned()
}
