//! `mesh approvals get`

use proto::v1::{Approval, GetApprovalRequest, approval::Status};

use crate::{
    app::App,
    failure::Failure,
    history_loss, listing,
    output::{Format, approvals, diff, sanitize},
};

/// Arguments of `mesh approvals get`.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// The request's id
    id: String,
}

pub async fn run(app: &mut App<'_>, args: Args) -> Result<(), Failure> {
    let approval = app
        .client()?
        .get_approval(GetApprovalRequest { id: args.id })
        .await?
        .message;
    listing::show_record(app, &approval)?;
    match app.format() {
        Format::Table | Format::Wide => {
            let text = describe_effects(&approval, app.streams.colour);
            Ok(app.print(&text)?)
        }
        Format::Json | Format::Yaml | Format::Jsonl | Format::Name => Ok(()),
    }
}

/// Describes what a pending request would change, or why it is stale. Returns nothing if it is not pending.
pub(super) fn describe_effects(approval: &Approval, colour: bool) -> String {
    if approval.status() != Status::PendingApproval {
        return String::new();
    }
    if !approval.stale_because.is_empty() {
        return format!("it can no longer be approved: {}\n", sanitize(&approval.stale_because));
    }
    let mut text = "it would change:\n".to_owned();
    for effect in &approval.effects {
        text.push_str(&format!("{}\n", sanitize(&effect.record)));
        text.push_str(&diff::render(&approvals::differences(effect), colour));
    }
    if let Some(loss) = &approval.history_loss {
        text.push_str(&format!(
            "it would permanently delete {}\n",
            history_loss::describe(loss)
        ));
    }
    text
}
