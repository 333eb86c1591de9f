//! `mesh databases …`. These commands call only the store, and no node.

mod get;
mod list;
mod put;
mod release;

use agent_databases::{FileName, KeyName};
use clap::Subcommand;
use serde::Serialize;

use crate::{
    app::App,
    failure::Failure,
    output::{Format, json, sanitize},
};

/// Subcommands of `mesh databases`.
#[derive(Debug, Subcommand)]
pub enum Verb {
    /// List a store's keys, with the size and the last write of each database
    List(StoreArgs),
    /// Write a key's database to a file, while its service keeps running
    Get(get::Args),
    /// Give a key an existing database, while its service keeps running (asks if it has one)
    Put(put::Args),
    /// Let another namespace or mesh use a store, and keep its databases (asks)
    Release(release::Args),
}

/// The flag that all subcommands have.
#[derive(Debug, clap::Args)]
pub struct StoreArgs {
    /// The agents' --store: s3://BUCKET/PREFIX or file:///FOLDER
    #[arg(long, value_name = "URL")]
    store: String,
}

/// The arguments that name one database.
#[derive(Debug, clap::Args)]
pub struct DatabaseArgs {
    /// The key, as clients write it. A key from a host name is in lower case
    #[arg(id = "database_key", value_name = "KEY", value_parser = key_name)]
    key: KeyName,
    /// The database, as the agents' --sqlite names it [default: the key's only one]
    #[arg(long, value_name = "NAME")]
    sqlite: Option<FileName>,
    #[command(flatten)]
    store: StoreArgs,
}

fn key_name(text: &str) -> Result<KeyName, &'static str> {
    let name = KeyName::of(text.as_bytes()).filter(|name| !name.as_str().is_empty());
    name.ok_or("a key has 1 to 200 characters, and each byte but a-z, 0-9 and `-` counts as 3")
}

/// Runs a subcommand.
pub async fn run(app: &mut App<'_>, verb: Verb) -> Result<(), Failure> {
    match verb {
        Verb::List(args) => list::run(app, &args).await,
        Verb::Get(args) => get::run(app, args).await,
        Verb::Put(args) => put::run(app, args).await,
        Verb::Release(args) => release::run(app, &args).await,
    }
}

impl DatabaseArgs {
    /// Returns the database that is meant, given those that the key has. `None` if it has none, and none is named.
    fn choose(&self, stored: &[FileName]) -> Result<Option<FileName>, Failure> {
        if self.sqlite.is_some() || stored.len() <= 1 {
            return Ok(self.sqlite.as_ref().or(stored.first()).cloned());
        }
        Err(Failure::usage(
            format!("the key has several databases: {}", list_names(stored)),
            "choose one with --sqlite",
        ))
    }
}

fn list_names(files: &[FileName]) -> String {
    Vec::from_iter(files.iter().map(FileName::as_str)).join(", ")
}

fn key_text(key: &KeyName) -> String {
    String::from_utf8_lossy(&key.key()).into_owned()
}

/// Machine-readable name of one database.
#[derive(Serialize)]
struct Subject {
    key: String,
    database: FileName,
}

impl Subject {
    fn qualified_name(&self) -> String {
        format!("database/{}/{}\n", sanitize(&self.key), self.database)
    }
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
