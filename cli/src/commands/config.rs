//! `mesh config …`

mod get;
mod history;
mod list;
mod rollback;
mod set;

use clap::Subcommand;
use proto::v1::{Config, Setting};

use crate::{
    app::App,
    failure::Failure,
    output::{Format, config::format_with_unit, sanitize},
};

/// Subcommands of `mesh config`.
#[derive(Debug, Subcommand)]
pub enum Verb {
    /// List settings with their values and ranges
    List(list::Args),
    /// Show one setting
    Get(get::Args),
    /// Change settings, or reset them to their defaults (asks if history would be deleted)
    Set(set::Args),
    /// List earlier versions of the settings, with actor, time and reason
    History(history::Args),
    /// Restore the settings of an earlier revision (asks if history would be deleted)
    Rollback(rollback::Args),
}

/// Prints the selected settings with their units, in table formats. This exposes a number given in the wrong unit.
/// Also prints when a changed lease takes effect.
fn print_values(app: &mut App<'_>, config: &Config, is_selected: impl Fn(&Setting) -> bool) -> Result<(), Failure> {
    if matches!(app.format(), Format::Table | Format::Wide) {
        for setting in config.items.iter().filter(|setting| is_selected(setting)) {
            app.print_line(&format_with_unit(setting))?;
        }
        for note in config.lease_change.iter().flat_map(|change| &change.notes) {
            app.print_line(&sanitize(note))?;
        }
    }
    Ok(())
}

/// Runs a subcommand.
pub async fn run(app: &mut App<'_>, verb: Verb) -> Result<(), Failure> {
    match verb {
        Verb::List(args) => list::run(app, args).await,
        Verb::Get(args) => get::run(app, args).await,
        Verb::Set(args) => set::run(app, args).await,
        Verb::History(args) => history::run(app, args).await,
        Verb::Rollback(args) => rollback::run(app, args).await,
    }
}
