//! `mesh members …`

mod add;
mod invite;
mod list;
mod promote;
mod remove;

use api_client::Answer;
use clap::Subcommand;
use proto::v1::ListMembersResponse;

use crate::{
    app::App,
    change::ChangeArgs,
    failure::Failure,
    output::{Format, json, members},
};

/// Subcommands of `mesh members`.
#[derive(Debug, Subcommand)]
pub enum Verb {
    /// List the cluster's nodes with their roles and lag
    List,
    /// Invite one new node, and print its join token
    Invite(invite::Args),
    /// Add a running node that is waiting to join
    Add(add::Args),
    /// Promote a learner that has caught up to voter
    Promote(promote::Args),
    /// Remove a node permanently (asks)
    Remove(remove::Args),
}

/// Runs a subcommand.
pub async fn run(app: &mut App<'_>, verb: Verb) -> Result<(), Failure> {
    match verb {
        Verb::List => list::run(app).await,
        Verb::Invite(args) => invite::run(app, args).await,
        Verb::Add(args) => add::run(app, args).await,
        Verb::Promote(args) => promote::run(app, args).await,
        Verb::Remove(args) => remove::run(app, args).await,
    }
}

/// Prints all members.
fn show(app: &mut App<'_>, response: &ListMembersResponse) -> Result<(), Failure> {
    let display = app.display_options();
    let text = match app.format() {
        Format::Json => json::pretty(response)?,
        Format::Yaml => json::yaml(response)?,
        Format::Jsonl => {
            let lines: Result<Vec<String>, Failure> = response.items.iter().map(json::line).collect();
            lines?.concat()
        }
        Format::Name => response
            .items
            .iter()
            .map(|node| format!("node/{}\n", node.id))
            .collect(),
        Format::Table | Format::Wide => members::render(response, display),
    };
    Ok(app.print(&text)?)
}

/// Prints the result of a change: one line in the table format, otherwise the new member list.
fn show_change(
    app: &mut App<'_>,
    response: &Answer<ListMembersResponse>,
    node: u64,
    change: &ChangeArgs,
    (done, would): (&str, &str),
) -> Result<(), Failure> {
    let members = &response.message;
    match app.format() {
        Format::Table => {
            let voters = members.items.iter().filter(|node| node.voter).count();
            let outcome = change.describe_result(response, done, would);
            let line = format!(
                "node/{node} {outcome}; {} members, {voters} voting",
                members.items.len()
            );
            Ok(app.print_line(&line)?)
        }
        Format::Wide | Format::Json | Format::Yaml | Format::Jsonl | Format::Name => show(app, members),
    }
}

/// Returns the parser for a node number.
fn number() -> clap::builder::RangedU64ValueParser {
    clap::value_parser!(u64).range(1..)
}
