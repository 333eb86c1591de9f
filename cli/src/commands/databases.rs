//! `mesh databases …`. These commands call only the store, and no node.
//!
//! The store knows only folders. All knowledge of SQLite is in [`sqlite`].

mod copy;
mod delete;
mod get;
mod history;
mod list;
mod order;
mod put;
mod release;
mod repair;
mod restore;
mod scratch;
mod signals;
mod sqlite;

use std::{path::Path, time::SystemTime};

use agent_store::{
    ErrorKind, FileName, KeyName, Store,
    operator::{self, Summary},
};
use clap::Subcommand;
use jiff::{Timestamp, tz::TimeZone};
use serde::Serialize;

use crate::{
    app::App,
    failure::Failure,
    moment::{self, Edge},
    output::{Format, format_count, json, sanitize},
    progress::Spinner,
};

/// Subcommands of `mesh databases`.
#[derive(Debug, Subcommand)]
pub enum Verb {
    /// List a store's keys, with their databases, their sizes and their last writes
    List(StoreArgs),
    /// Fetch a key's database or its whole folder, while its service keeps running
    Get(get::Args),
    /// Give a key a database or a whole folder, while its service keeps running (asks if that replaces data)
    Put(put::Args),
    /// Show when a key was written
    History(KeyArgs),
    /// Return a key's folder to an earlier moment (asks)
    Restore(restore::Args),
    /// Give another key a copy of a key's folder (asks if that replaces data)
    Copy(copy::Args),
    /// Delete a key's folder and its history, from the store and from every machine (asks)
    Delete(delete::Args),
    /// Let another namespace or mesh use a store, and keep its data (asks)
    Release(release::Args),
}

/// The flag that all subcommands have.
#[derive(Debug, clap::Args)]
pub struct StoreArgs {
    /// The agents' --store: s3://BUCKET/PREFIX or file:///FOLDER
    #[arg(long = "store", id = "store", value_name = "URL")]
    url: String,
}

/// The arguments that name one key.
#[derive(Debug, clap::Args)]
pub struct KeyArgs {
    /// The key, as clients write it. A key from a host name is in lower case
    #[arg(id = "database_key", value_name = "KEY", value_parser = key_name)]
    key: KeyName,
    #[command(flatten)]
    store: StoreArgs,
}

/// The flag that chooses an earlier state of a key.
#[derive(Debug, clap::Args)]
struct MomentArgs {
    /// The moment: 09:30 in local time, "yesterday 11pm", 2027-03-01T09:30:00Z, or how long ago, such as 2h
    #[arg(long, value_name = "TIME", value_parser = past_moment)]
    at: Option<SystemTime>,
}

fn key_name(text: &str) -> Result<KeyName, &'static str> {
    let name = KeyName::of(text.as_bytes()).filter(|name| !name.as_str().is_empty());
    name.ok_or("a key has 1 to 200 characters, and each byte but a-z, 0-9 and `-` counts as 3")
}

fn past_moment(text: &str) -> Result<SystemTime, String> {
    let now = Timestamp::now();
    let time = moment::parse(text, &now.to_zoned_datetime(TimeZone::system()), Edge::Start)
        .ok_or("write a time such as 09:30 or 2027-03-01T09:30:00Z, or how long ago, such as 2h")?;
    if time > now {
        return Err(format!("{time} is in the future: it is {now:.0} now"));
    }
    SystemTime::try_from(time).map_err(|error| error.to_string())
}

/// Runs a subcommand. `SIGTERM` and `SIGHUP` end it as Ctrl-C does, so that no key's data stays in a temporary place.
pub async fn run(app: &mut App<'_>, verb: Verb) -> Result<(), Failure> {
    let note = app.detach_note();
    tokio::select! {
        // The handlers must be in place before the first file is created.
        biased;
        () = signals::until_told_to_stop() => Err(Failure::interrupted(&note)),
        result = run_verb(app, verb) => result,
    }
}

async fn run_verb(app: &mut App<'_>, verb: Verb) -> Result<(), Failure> {
    match verb {
        Verb::List(args) => list::run(app, &args).await,
        Verb::Get(args) => get::run(app, &args).await,
        Verb::Put(args) => put::run(app, &args).await,
        Verb::History(args) => history::run(app, &args).await,
        Verb::Restore(args) => restore::run(app, &args).await,
        Verb::Copy(args) => copy::run(app, &args).await,
        Verb::Delete(args) => delete::run(app, &args).await,
        Verb::Release(args) => release::run(app, &args).await,
    }
}

/// A key's present state in the store.
enum Stored {
    Nothing,
    Whole(Summary),
    Damaged { last_good: Option<SystemTime> },
}

impl Stored {
    async fn read(store: &Store, key: &KeyName) -> Result<Self, Failure> {
        match operator::summary(store, key, None).await {
            Ok(summary) => Ok(summary.map_or(Self::Nothing, Self::Whole)),
            Err(error) if matches!(error.kind(), ErrorKind::Damaged) => Ok(Self::Damaged {
                last_good: error.last_good_moment(),
            }),
            Err(error) => Err(error.into()),
        }
    }

    /// Describes the key's folder for a question. Returns `None` if there is no such key.
    fn describe(&self) -> Option<String> {
        match self {
            Self::Nothing => None,
            Self::Whole(summary) => Some(describe(summary)),
            Self::Damaged { .. } => Some("damaged".to_owned()),
        }
    }
}

/// Returns the summary of a key that must exist at that moment.
async fn require_summary(store: &Store, key: &KeyName, at: Option<SystemTime>) -> Result<Summary, Failure> {
    let summary = operator::summary(store, key, at).await?;
    summary.ok_or_else(|| match at {
        None => no_such_key(key),
        Some(at) => Failure::new(
            "not_found",
            format!(
                "the store has no folder of the key {} at {}",
                key_text(key),
                time_text(at)
            ),
            "`mesh databases history` shows when a key was written",
        ),
    })
}

fn no_such_key(key: &KeyName) -> Failure {
    let detail = format!("the store has no key {}", key_text(key));
    Failure::new("not_found", detail, "`mesh databases list` shows the keys")
}

/// Writes a key's folder, or `only` one database, into an empty folder. A spinner shows meanwhile.
async fn fetch(
    app: &App<'_>,
    store: &Store,
    key: &KeyName,
    at: Option<SystemTime>,
    only: Option<&FileName>,
    into: &Path,
) -> Result<(), agent_store::Error> {
    let spinner = Spinner::new(app);
    spinner.show("fetching");
    operator::fetch(store, key, at, only, into).await
}

fn database_names(summary: &Summary) -> Vec<FileName> {
    Vec::from_iter(summary.databases.iter().map(|database| database.name.clone()))
}

/// Returns the database that is meant: the one that `--sqlite` has named, or else the only one that is stored.
fn choose_database(named: Option<&FileName>, stored: &[FileName]) -> Result<Option<FileName>, Failure> {
    if named.is_some() || stored.len() <= 1 {
        return Ok(named.or(stored.first()).cloned());
    }
    Err(Failure::usage(
        format!("the key has several databases: {}", list_names(stored)),
        "choose one with --sqlite",
    ))
}

fn list_names(files: &[FileName]) -> String {
    Vec::from_iter(files.iter().map(FileName::to_string)).join(", ")
}

fn key_text(key: &KeyName) -> String {
    String::from_utf8_lossy(&key.key()).into_owned()
}

/// Formats a moment with the store's precision, so that `--at` finds exactly that state.
fn time_text(time: SystemTime) -> String {
    Timestamp::try_from(time).map_or_else(|_| "-".to_owned(), |time| format!("{time:.3}"))
}

fn size_text(bytes: u64) -> String {
    indicatif::HumanBytes(bytes).to_string()
}

/// Describes a folder: `3 files, 1.02 MiB`.
fn describe(summary: &Summary) -> String {
    format!("{}, {}", format_count(summary.files, "file"), size_text(summary.bytes))
}

/// Asks `question`, which may have any text of users, unless `yes` is set.
async fn confirm(app: &mut App<'_>, yes: bool, question: &str) -> Result<(), Failure> {
    crate::prompt::confirm_without_preview(app, yes, &sanitize(question)).await
}

/// Machine-readable name of one database, or of a key's whole folder.
#[derive(Serialize)]
struct Subject {
    key: String,
    database: Option<FileName>,
}

impl Subject {
    fn new(key: &KeyName, database: Option<FileName>) -> Self {
        Self {
            key: key_text(key),
            database,
        }
    }

    fn qualified_name(&self) -> String {
        let name = match &self.database {
            Some(database) => format!("database/{}/{database}", self.key),
            None => format!("folder/{}", self.key),
        };
        line(&name)
    }

    /// Prints the result of a command, which is one `sentence` for people.
    fn show(&self, app: &mut App<'_>, sentence: &str) -> Result<(), Failure> {
        show(app, self, &self.qualified_name(), &line(sentence))
    }
}

/// Makes a line of output from text that may have keys and names of files.
fn line(text: &str) -> String {
    format!("{}\n", sanitize(text))
}

/// Prints a command's result: `document` for programs, `name` for `-o name`, and else `text`.
fn show(app: &mut App<'_>, document: &impl Serialize, name: &str, text: &str) -> Result<(), Failure> {
    let text = match app.format() {
        Format::Json => json::document(document)?,
        Format::Jsonl => json::document_line(document)?,
        Format::Yaml => json::document_yaml(document)?,
        Format::Name => name.to_owned(),
        Format::Table | Format::Wide => text.to_owned(),
    };
    Ok(app.print(&text)?)
}

/// Prints a command's result that is a list. Under `-o jsonl`, each item gets a line.
fn show_items<T: Serialize>(app: &mut App<'_>, items: &[T], names: &str, text: &str) -> Result<(), Failure> {
    #[derive(Serialize)]
    struct Document<'a, T> {
        items: &'a [T],
    }

    if app.format() != Format::Jsonl {
        return show(app, &Document { items }, names, text);
    }
    for item in items {
        app.print(&json::document_line(item)?)?;
    }
    Ok(())
}
