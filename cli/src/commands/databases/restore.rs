//! `mesh databases restore`

use agent_store::Store;
use serde::Serialize;

use super::{
    KeyArgs, MomentArgs, Stored, Subject, confirm, describe, key_text, line, order, require_summary, show, time_text,
};
use crate::{app::App, failure::Failure, output::shell_quote};

/// Arguments of `mesh databases restore`.
#[derive(Debug, clap::Args)]
#[command(mut_arg("at", |at| at.required(true)))]
pub struct Args {
    #[command(flatten)]
    target: KeyArgs,
    #[command(flatten)]
    moment: MomentArgs,
    /// Do not ask
    #[arg(long, short)]
    yes: bool,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Document {
    key: String,
    /// The last write of the state that the key has again.
    written_at: String,
    /// The `--at` that undoes this restore. A damaged key has none.
    undo_at: Option<String>,
}

pub async fn run(app: &mut App<'_>, args: &Args) -> Result<(), Failure> {
    let store = Store::open(&args.target.store.url)?;
    let key = &args.target.key;
    let at = args.moment.at;
    let earlier = require_summary(&store, key, at).await?;
    let present = Stored::read(&store, key).await?;

    let shown_key = key_text(key);
    let written_at = time_text(earlier.written_at);
    let question = format!(
        "Return {shown_key} to its state of {written_at} ({})? Its later writes stay only in its history.",
        describe(&earlier)
    );
    confirm(app, args.yes, &question).await?;

    let before = order::copy_folder(app, &store, key, at, key).await?;
    let undo_at = matches!(present, Stored::Whole(_)).then(|| time_text(before));

    let mut text = line(&format!("restored {shown_key} to its state of {written_at}"));
    if let Some(undo_at) = &undo_at {
        text += &line(&format!("To undo it: {}", command(&args.target, undo_at)));
    }
    let document = Document {
        key: shown_key,
        written_at,
        undo_at,
    };
    show(app, &document, &Subject::new(key, None).qualified_name(), &text)
}

/// Returns the command that restores the key to the moment `at`, ready for a shell.
fn command(target: &KeyArgs, at: &str) -> String {
    let key = key_text(&target.key);
    let url = shell_quote(&target.store.url);
    let end_of_flags = if key.starts_with('-') { "-- " } else { "" };
    format!(
        "mesh databases restore --store {url} --at {at} {end_of_flags}{}",
        shell_quote(&key)
    )
}
