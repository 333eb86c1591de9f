//! `mesh shards …`

mod cancel_move;
mod diff;
mod disable;
mod enable;
mod get;
mod history;
mod list;
mod loads;
mod locate;
mod merge;
mod move_to;
mod pause;
mod rebalance;
mod resized;
mod resume;
mod selection;
mod simulate;
mod split;
mod top;
mod watch;

use clap::Subcommand;

use crate::{app::App, failure::Failure};

/// Subcommands of `mesh shards`.
#[derive(Debug, Subcommand)]
pub enum Verb {
    /// List shards, or count them by owner
    List(list::Args),
    /// Show one shard, now or at an earlier revision
    Get(get::Args),
    /// Show the shard that a key belongs to
    Locate(locate::Args),
    /// Show the hottest shards and peers, live
    Top(top::Args),
    /// Show a shard's history, newest first
    History(history::Args),
    /// Show which shards differ between two revisions (exit 1 if any do)
    Diff(diff::Args),
    /// Show what a change to peers or to a namespace would move (exit 6 if it would be refused)
    Simulate(simulate::Args),
    /// Move a shard to another owner
    #[command(name = "move")]
    MoveTo(move_to::Args),
    /// Cancel a move that has not switched owners yet
    CancelMove(selection::Args),
    /// Keep a shard on its current owner; it is still served
    Pause(selection::Args),
    /// Allow a paused shard to move again
    Resume(selection::Args),
    /// Stop serving a shard (asks)
    Disable(selection::Args),
    /// Serve a disabled shard again, under a new fencing token
    Enable(selection::Args),
    /// Split a shard of an elastic namespace, or give a key a shard of its own
    Split(split::Args),
    /// Merge two adjacent shards of an elastic namespace
    Merge(merge::Args),
    /// Stream changes to shards
    Watch(watch::Args),
    /// Move shards by load: plan, approve, follow, stop, undo, explain
    #[command(subcommand)]
    Rebalance(rebalance::Verb),
}

/// Runs a subcommand.
pub async fn run(app: &mut App<'_>, verb: Verb) -> Result<(), Failure> {
    match verb {
        Verb::List(args) => list::run(app, args).await,
        Verb::Get(args) => get::run(app, args).await,
        Verb::Locate(args) => locate::run(app, args).await,
        Verb::Top(args) => top::run(app, args).await,
        Verb::History(args) => history::run(app, args).await,
        Verb::Diff(args) => diff::run(app, args).await,
        Verb::Simulate(args) => simulate::run(app, args).await,
        Verb::MoveTo(args) => move_to::run(app, args).await,
        Verb::CancelMove(args) => cancel_move::run(app, args).await,
        Verb::Pause(args) => pause::run(app, args).await,
        Verb::Resume(args) => resume::run(app, args).await,
        Verb::Disable(args) => disable::run(app, args).await,
        Verb::Enable(args) => enable::run(app, args).await,
        Verb::Split(args) => split::run(app, args).await,
        Verb::Merge(args) => merge::run(app, args).await,
        Verb::Watch(args) => watch::run(app, args).await,
        Verb::Rebalance(verb) => rebalance::run(app, verb).await,
    }
}
