//! `mesh members add`

use api_client::methods::AddMember;
use proto::v1::AddMemberRequest;

use crate::{app::App, change::ChangeArgs, failure::Failure};

/// Arguments of `mesh members add`.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// The node's number, from its configuration
    #[arg(value_name = "NODE", value_parser = super::number())]
    node: u64,
    /// The node's API address
    #[arg(long, value_name = "HOST:PORT", value_parser = api_input::address::bracket)]
    api: String,
    /// The node's Raft address
    #[arg(long, value_name = "HOST:PORT", value_parser = api_input::address::bracket)]
    raft: String,
    /// Add it as a read-only node, which serves routers and is never promoted
    #[arg(long)]
    read_only: bool,
    #[command(flatten)]
    change: ChangeArgs,
}

pub async fn run(app: &mut App<'_>, args: Args) -> Result<(), Failure> {
    let request = AddMemberRequest {
        id: args.node,
        api: args.api,
        raft: args.raft,
        read_only: args.read_only,
        reason: args.change.reason.clone(),
        ticket: args.change.ticket.clone(),
    };
    let response = app.client()?.call::<AddMember>(request, args.change.options()).await?;
    let words = match args.read_only {
        true => ("added, as a read-only node", "would be added, as a read-only node"),
        false => ("added, as a learner", "would be added, as a learner"),
    };
    super::show_change(app, &response, args.node, &args.change, words)
}
