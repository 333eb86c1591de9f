//! `mesh leader transfer`

use api_client::methods::TransferLeadership;
use proto::v1::TransferLeadershipRequest;

use crate::{app::App, change::ChangeArgs, failure::Failure, output::Format};

/// Arguments of `mesh leader transfer`.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// The new leader [default: the most up-to-date voter]
    #[arg(long, value_name = "NODE", value_parser = clap::value_parser!(u64).range(1..))]
    to: Option<u64>,
    #[command(flatten)]
    change: ChangeArgs,
}

pub async fn run(app: &mut App<'_>, args: Args) -> Result<(), Failure> {
    let request = TransferLeadershipRequest {
        to: args.to.unwrap_or(0),
        reason: args.change.reason.clone(),
        ticket: args.change.ticket.clone(),
    };
    let options = args.change.options();
    let response = app.client()?.call::<TransferLeadership>(request, options).await?;
    let status = &response.message;
    match (&status.leader, app.format(), args.change.dry_run) {
        (_, Format::Table, true) => {
            let to = args
                .to
                .map_or_else(|| "the most up-to-date voter".to_owned(), |to| format!("node/{to}"));
            Ok(app.print_line(&format!("{to} would lead (dry run, nothing was changed)"))?)
        }
        (Some(leader), Format::Table, false) => {
            let done = format!("leads, term {}", status.term);
            Ok(app.print_line(&format!(
                "node/{} {}",
                leader.id,
                args.change.describe_result(&response, &done, "")
            ))?)
        }
        _ => super::show(app, status),
    }
}
