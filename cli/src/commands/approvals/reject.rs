//! `mesh approvals reject`

use proto::v1::RejectApprovalRequest;

use crate::{
    app::App,
    failure::Failure,
    listing,
    mutation::MutationArgs,
    output::{Format, Show as _, sanitize},
    preview,
};

/// Arguments of `mesh approvals reject`. Rejecting another person's request requires --reason.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// The request's id
    id: String,
    #[command(flatten)]
    mutation: MutationArgs,
}

pub async fn run(app: &mut App<'_>, args: Args) -> Result<(), Failure> {
    let client = app.client()?;
    let mut request = RejectApprovalRequest {
        id: args.id,
        ..RejectApprovalRequest::default()
    };
    args.mutation.copy_into(&mut request);
    let response = client.reject_approval(request).await?;
    let approval = &response.message;
    if args.mutation.dry_run && preview::try_print_document(app, approval, &response.meta)? {
        return Ok(());
    }
    if app.format() != Format::Table {
        return listing::show_record(app, approval);
    }
    let would = if args.mutation.dry_run { "would be " } else { "" };
    let line = format!("{} {would}rejected: {}", approval.name(), approval.detail);
    app.print_line(&sanitize(&line))?;
    preview::print_checks(app, &response.meta)
}
