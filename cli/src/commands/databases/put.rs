//! `mesh databases put`

use std::{io, path::PathBuf, time::Duration};

use agent_databases::{
    FileName, Store,
    operator::{self, LocalDatabase},
};
use api_client::Error;
use api_input::standard::is_input;
use tokio::time::timeout;

use super::{DatabaseArgs, Subject, key_text, list_names, show};
use crate::{app::App, failure::Failure, output::sanitize, progress, prompt};

/// The owner looks every few seconds, then stops the key's process, and starts the next.
const TAKEN_WITHIN: Duration = Duration::from_secs(60);
const STILL_WAITING: &str = "the database waits in the store, and replaces the present one at the key's next start";

/// Arguments of `mesh databases put`.
#[derive(Debug, clap::Args)]
pub struct Args {
    #[command(flatten)]
    database: DatabaseArgs,
    /// A SQLite database that no program has open; `-` is standard input
    #[arg(value_parser = crate::values::path())]
    file: PathBuf,
    /// Do not ask, even if the key has a database
    #[arg(long, short)]
    yes: bool,
}

pub async fn run(app: &mut App<'_>, args: Args) -> Result<(), Failure> {
    let path = if is_input(&args.file) {
        "/dev/stdin".into()
    } else {
        args.file
    };
    let local = tokio::task::spawn_blocking(move || LocalDatabase::read(&path));
    let local = local.await.map_err(io::Error::other)??;

    let store = Store::open_or_create(&args.database.store.store)?;
    let key = &args.database.key;
    let stored = operator::files_of(&store, key).await?;
    let name = args.database.choose(&stored)?.ok_or_else(|| {
        let hint = "add --sqlite NAME, with the name that the agents' --sqlite has";
        Failure::usage("cannot tell the database's name, because the key has none yet", hint)
    })?;
    let shown_key = sanitize(&key_text(key)).into_owned();
    if let Some(question) = question(&store, &shown_key, &name, &stored).await? {
        prompt::confirm_without_preview(app, args.yes, &question).await?;
    }

    let put = operator::put(&store, key, &name, &local).await?;
    if put.may_be_running {
        let hint = "check that an agent runs, and that the key can start: see `mesh status`";
        app.set_interrupt_message(STILL_WAITING, "`mesh databases list` shows when it is taken".to_owned());
        let bar = progress::start_bar(app);
        bar.set_message("waiting for the key's owner to take it");
        let taken = timeout(TAKEN_WITHIN, put.until_taken()).await;
        bar.finish_and_clear();
        taken.map_err(|_| {
            Error::deadline(
                format!("no agent has taken it within {TAKEN_WITHIN:?}: {STILL_WAITING}"),
                hint,
            )
        })?;
    }

    let text = if stored.is_empty() {
        note_upper_case(app, &shown_key)?;
        format!("created the key {shown_key} with the database {name}\n")
    } else {
        format!("put {name} of {shown_key} in: the key's next request gets it\n")
    };
    let subject = Subject {
        key: key_text(key),
        database: name,
    };
    show(app, &subject, &subject.qualified_name(), &text)
}

/// Returns what to ask before a put that deletes data, or whose `name` may be mistyped. `stored` has the key's databases.
async fn question(store: &Store, key: &str, name: &FileName, stored: &[FileName]) -> Result<Option<String>, Failure> {
    if stored.contains(name) {
        return Ok(Some(format!(
            "Replace {name} of {key}? Its present content will be deleted."
        )));
    }
    if let Some(other) = stored.first() {
        return Ok(Some(format!(
            "Add {name} of {key} as a further database? The key's {other} will stay as it is."
        )));
    }

    // The service would ignore a database under another name, and so start the new key empty.
    let usual = operator::usual_files(store).await?;
    if usual.is_empty() || usual.contains(name) {
        return Ok(None);
    }
    let usual = list_names(&usual);
    Ok(Some(format!(
        "Create the key {key} with {name}? Other keys have {usual} instead."
    )))
}

/// The store does not know where the namespace takes its keys from, so this can only be a note.
fn note_upper_case(app: &mut App<'_>, key: &str) -> Result<(), Failure> {
    let lower = key.to_ascii_lowercase();
    if lower != key {
        app.print_note(&format!(
            "if the service's keys come from host names, no request reaches `{key}`: put the database in as `{lower}`"
        ))?;
    }
    Ok(())
}
