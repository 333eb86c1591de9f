//! `mesh members remove`

use api_client::methods::RemoveMember;
use proto::v1::RemoveMemberRequest;

use crate::{app::App, change::ChangeArgs, failure::Failure, nodes, prompt};

/// Arguments of `mesh members remove`.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// The node's number
    #[arg(value_name = "NODE", value_parser = super::number())]
    node: u64,
    /// Remove it even if another voter is down, so that quorum would need every remaining live voter
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    change: ChangeArgs,
}

pub async fn run(app: &mut App<'_>, args: Args) -> Result<(), Failure> {
    let client = app.client()?;
    let confirmed = args.change.yes || args.change.dry_run;
    if !confirmed && app.streams.can_prompt {
        // Fail before the prompt if the node is not a member.
        nodes::member(&client, args.node).await?;
    }
    let question = format!(
        "Remove node {} permanently? It shuts down, and its number cannot be reused.",
        args.node
    );
    prompt::confirm(app, confirmed, &question).await?;
    let request = RemoveMemberRequest {
        id: args.node,
        force: args.force,
        reason: args.change.reason.clone(),
        ticket: args.change.ticket.clone(),
    };
    let response = client.call::<RemoveMember>(request, args.change.options()).await?;
    let words = ("removed permanently", "would be removed permanently");
    super::show_change(app, &response, args.node, &args.change, words)
}
