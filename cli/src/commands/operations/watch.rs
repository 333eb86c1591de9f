//! `mesh operations watch`

use std::time::Duration;

use proto::v1::Operation;

use crate::{
    app::App,
    failure::Failure,
    listing,
    output::{Format, json, operations, sanitize},
    wait,
};

/// Arguments of `mesh operations watch`.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// The operation's id
    id: String,
    /// Maximum time to follow it
    #[arg(long, value_name = "DURATION", default_value = "24h", value_parser = crate::values::duration, allow_hyphen_values = true)]
    timeout: Duration,
}

/// Prints every version in table formats and `jsonl`. The other formats print the operation once it has ended.
pub async fn run(app: &mut App<'_>, args: Args) -> Result<(), Failure> {
    app.exit_on_closed_stdout();
    let client = app.client()?;
    let ended = wait::until_ended(app, &client, &args.id, args.timeout, print_update).await?;
    match app.format() {
        Format::Table | Format::Wide | Format::Jsonl => {}
        Format::Json | Format::Yaml | Format::Name => listing::show_record(app, &ended)?,
    }
    wait::require_success(&ended)
}

fn print_update(app: &mut App<'_>, operation: &Operation) -> Result<(), Failure> {
    let text = match app.format() {
        Format::Jsonl => json::line(operation)?,
        Format::Table | Format::Wide => {
            let state = operations::state(operation.state()).paint(app.streams.colour);
            let mut line = format!("{} {state}", sanitize(&operation.target));
            for part in operations::summary(operation) {
                line.push_str(&format!(", {}", sanitize(&part)));
            }
            line.push('\n');
            line
        }
        Format::Json | Format::Yaml | Format::Name => return Ok(()),
    };
    app.print(&text)?;
    Ok(app.streams.flush()?)
}
