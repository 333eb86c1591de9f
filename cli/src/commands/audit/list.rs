//! `mesh audit list`

use proto::v1::ListAuditRecordsRequest;

use super::filter::AuditFilter;
use crate::{
    app::App,
    failure::Failure,
    filters,
    listing::{self, Coverage},
    values::moment,
};

/// The default limit. There is one because the audit trail keeps growing.
const LIMIT: u32 = 100;

/// Arguments of `mesh audit list`.
#[derive(Debug, clap::Args)]
pub struct Args {
    #[command(flatten)]
    filter: AuditFilter,
    /// Only records at or after this time: 2026-01-31T12:00:00Z, or 2h for two hours ago
    #[arg(long, alias = "since", value_name = "TIME", value_parser = moment)]
    from: Option<prost_types::Timestamp>,
    /// Only records before this time
    #[arg(long, alias = "until", value_name = "TIME", value_parser = moment)]
    to: Option<prost_types::Timestamp>,
    /// Only revisions after this one
    #[arg(long, value_name = "REVISION", default_value_t = 0, hide_default_value = true)]
    after_revision: u64,
    /// List the oldest record first
    #[arg(long)]
    oldest_first: bool,
    /// Maximum number of records
    #[arg(long, value_name = "N", default_value_t = LIMIT, value_parser = clap::value_parser!(u32).range(1..))]
    limit: u32,
    /// Continue from the nextCursor of an earlier page
    #[arg(long, value_name = "CURSOR", default_value = "", hide_default_value = true)]
    cursor: String,
}

pub async fn run(app: &mut App<'_>, args: Args) -> Result<(), Failure> {
    let client = app.client()?;
    let filter = &args.filter;
    let request = |limit, cursor| ListAuditRecordsRequest {
        limit,
        cursor,
        actor: filter.actor.clone(),
        target: filter.target.clone(),
        action: filter.action.clone(),
        outcome: filter.outcome.unwrap_or_default().into(),
        ticket: filter.ticket.clone(),
        after_revision: args.after_revision,
        descending: !args.oldest_first,
        include_canonical: false,
        from: args.from,
        to: args.to,
    };
    let page = listing::PageArgs {
        limit: Some(args.limit),
        cursor: args.cursor.clone(),
    };
    let coverage = listing::list_with(app, &page, &[], |limit, cursor| {
        client.list_audit_records(request(limit, cursor))
    })
    .await?;
    if coverage == Coverage::Empty {
        filter.note_likely_mistakes(app)?;
        if let (Some(from), Some(to)) = (args.from, args.to)
            && (from.seconds, from.nanos) >= (to.seconds, to.nanos)
        {
            app.print_note("--from is not earlier than --to, so no record can match")?;
        }
    }
    // The server refuses a lower bound that is older than history.
    let is_unbounded = args.from.is_none() && args.after_revision == 0;
    if is_unbounded && (args.oldest_first || coverage != Coverage::Truncated) {
        filters::note_history_floor(app).await?;
    }
    Ok(())
}
