//! `mesh databases list`

use agent_databases::{
    Store,
    operator::{self, StoredDatabase},
};
use serde::Serialize;

use super::{StoreArgs, Subject, key_text, show};
use crate::{
    app::App,
    failure::Failure,
    output::{
        DisplayOptions, Format, json,
        table::{self, Text},
        time,
    },
};

#[derive(Serialize)]
struct Document {
    items: Vec<Item>,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Item {
    #[serde(flatten)]
    subject: Subject,
    bytes: u64,
    written_at: String,
    /// True if it was put in, and no process has taken it yet.
    waiting: bool,
}

pub async fn run(app: &mut App<'_>, args: &StoreArgs) -> Result<(), Failure> {
    let databases = operator::list(&Store::open(&args.store)?).await?;
    let items = Vec::from_iter(databases.iter().map(item));
    if app.format() == Format::Jsonl {
        for item in &items {
            app.print(&json::document_line(item)?)?;
        }
        return Ok(());
    }

    let display = app.display_options();
    let rows = databases.iter().map(|database| row(database, display));
    let mut text = table::rows(&["key", "database", "size", "last write"], rows, display);
    if databases.is_empty() {
        text = "the store has no databases\n".to_owned();
    }
    let names = String::from_iter(items.iter().map(|item| item.subject.qualified_name()));
    show(app, &Document { items }, &names, &text)
}

fn item(database: &StoredDatabase) -> Item {
    Item {
        subject: Subject {
            key: key_text(&database.key),
            database: database.file.clone(),
        },
        bytes: database.bytes,
        written_at: time::rfc3339(Some(&database.written_at.into())),
        waiting: database.is_waiting,
    }
}

fn row(database: &StoredDatabase, display: DisplayOptions) -> Vec<Text> {
    let mut written = time::format_time(Some(&database.written_at.into()), display);
    if database.is_waiting {
        written += " (put in, and not started yet)";
    }
    vec![
        Text::new(&key_text(&database.key)),
        Text::new(database.file.as_str()),
        indicatif::HumanBytes(database.bytes).to_string().into(),
        written.into(),
    ]
}
