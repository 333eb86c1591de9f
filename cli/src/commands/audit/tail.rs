//! `mesh audit tail`

use api_client::watch::WatchAudit;
use proto::v1::WatchAuditRequest;

use super::filter::AuditFilter;
use crate::{
    app::App,
    failure::Failure,
    filters,
    watching::{self, WatchArgs},
};

/// Arguments of `mesh audit tail`.
#[derive(Debug, clap::Args)]
pub struct Args {
    #[command(flatten)]
    filter: AuditFilter,
    /// Start with all retained records instead of only new ones
    #[arg(long, conflicts_with = "token")]
    all: bool,
    #[command(flatten)]
    watch: WatchArgs,
}

pub async fn run(app: &mut App<'_>, args: Args) -> Result<(), Failure> {
    args.filter.note_likely_mistakes(app)?;
    if args.all {
        filters::note_history_floor(app).await?;
    }
    let AuditFilter {
        actor,
        target,
        action,
        outcome,
        ticket,
    } = args.filter;
    let request = WatchAuditRequest {
        snapshot: args.all,
        actor,
        target,
        action,
        outcome: outcome.unwrap_or_default().into(),
        ticket,
        ..WatchAuditRequest::default()
    };
    watching::follow::<WatchAudit>(app, request, &args.watch).await
}
