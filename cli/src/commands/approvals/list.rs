//! `mesh approvals list`

use api_client::watch::WatchApprovals;
use proto::v1::{ListApprovalsRequest, WatchApprovalsRequest, approval::Status};

use crate::{
    app::App,
    failure::Failure,
    filters,
    listing::{self, Coverage},
    watching::{self, ListWatch},
};

/// Arguments of `mesh approvals list`.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Only requests with this status: pending, approved, rejected, expired or stale
    #[arg(long, value_name = "STATUS", value_parser = status)]
    status: Option<Status>,
    /// Only requests for this record: peer/p1, or p1
    #[arg(long, value_name = "KIND/ID", default_value = "", hide_default_value = true)]
    target: String,
    /// Only requests by this subject
    #[arg(long, value_name = "SUBJECT", default_value = "", hide_default_value = true)]
    requester: String,
    /// Only requests for this action, such as peers.drain
    #[arg(long, value_name = "ACTION", default_value = "", hide_default_value = true)]
    action: String,
    #[command(flatten)]
    page: listing::PageArgs,
    #[command(flatten)]
    watch: ListWatch,
}

fn status(text: &str) -> Result<Status, String> {
    let word = text.to_ascii_uppercase();
    match word.as_str() {
        "PENDING" => Ok(Status::PendingApproval),
        _ => match Status::from_str_name(&word) {
            Some(status) if status != Status::Unspecified => Ok(status),
            _ => Err("write pending, approved, rejected, expired or stale".to_owned()),
        },
    }
}

pub async fn run(app: &mut App<'_>, args: Args) -> Result<(), Failure> {
    if args.watch.watch {
        args.page.reject_for_watch()?;
        filters::note_target(app, &args.target)?;
        filters::note_action(app, &args.action)?;
        let request = WatchApprovalsRequest {
            snapshot: true,
            status: args.status.unwrap_or_default().into(),
            target: args.target,
            requester: args.requester,
            action: args.action,
            ..WatchApprovalsRequest::default()
        };
        return watching::follow::<WatchApprovals>(app, request, &args.watch.args()).await;
    }
    let client = app.client()?;
    let request = |limit, cursor| ListApprovalsRequest {
        limit,
        cursor,
        status: args.status.unwrap_or_default().into(),
        target: args.target.clone(),
        requester: args.requester.clone(),
        action: args.action.clone(),
    };
    let coverage = listing::list_with(app, &args.page, &[], |limit, cursor| {
        client.list_approvals(request(limit, cursor))
    })
    .await?;
    if coverage == Coverage::Empty {
        filters::note_target(app, &args.target)?;
        filters::note_action(app, &args.action)?;
        filters::note_case(app, "--requester", &args.requester)?;
    }
    Ok(())
}
