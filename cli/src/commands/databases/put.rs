//! `mesh databases put`

use std::path::{Path, PathBuf};

use agent_store::{
    FileName, KeyName, Store,
    operator::{self, Wish},
};
use api_input::standard::is_input;

use super::{
    KeyArgs, Stored, Subject, choose_database, confirm, database_names, fetch, key_text, list_names, order,
    repair::LastGoodFolder,
    scratch::Scratch,
    sqlite::{self, WholeDatabase},
    time_text,
};
use crate::{app::App, failure::Failure};

/// Arguments of `mesh databases put`.
#[derive(Debug, clap::Args)]
pub struct Args {
    #[command(flatten)]
    target: KeyArgs,
    /// A SQLite database that no program has open, or a folder that replaces the key's whole folder; `-` is standard input
    #[arg(value_parser = crate::values::path())]
    file: PathBuf,
    /// The database's path inside {dir} [default: the key's only one]
    #[arg(long, value_name = "NAME")]
    sqlite: Option<FileName>,
    /// Do not ask, even if data is replaced
    #[arg(long, short)]
    yes: bool,
}

pub async fn run(app: &mut App<'_>, args: &Args) -> Result<(), Failure> {
    if is_input(&args.file) {
        put_database(app, args, Path::new("/dev/stdin")).await
    } else if args.file.is_dir() {
        put_folder(app, args).await
    } else {
        put_database(app, args, &args.file).await
    }
}

async fn put_folder(app: &mut App<'_>, args: &Args) -> Result<(), Failure> {
    if args.sqlite.is_some() {
        return Err(Failure::usage(
            format!("cannot use --sqlite: {} is a folder", args.file.display()),
            "name the database in it, or leave --sqlite out to replace the key's whole folder",
        ));
    }
    let store = Store::open_or_create(&args.target.store.url)?;
    let key = &args.target.key;
    note_unused_store(app, &store).await?;
    let stored = Stored::read(&store, key).await?;
    if let Some(present) = stored.describe() {
        let key = key_text(key);
        let folder = args.file.display();
        let question = format!("Replace the whole folder of {key} ({present}) with {folder}?");
        confirm(app, args.yes, &question).await?;
    }

    order::carry_out(app, &store, key, Wish::Folder(&args.file)).await?;
    report(app, args, &stored, None)
}

async fn put_database(app: &mut App<'_>, args: &Args, source: &Path) -> Result<(), Failure> {
    let scratch = Scratch::temporary()?;
    let database = WholeDatabase::import(source, &scratch).await?;
    let store = Store::open_or_create(&args.target.store.url)?;
    let key = &args.target.key;
    note_unused_store(app, &store).await?;
    let stored = Stored::read(&store, key).await?;

    let names = match &stored {
        Stored::Nothing => Vec::new(),
        Stored::Whole(summary) => database_names(summary),
        Stored::Damaged { last_good } => {
            let good = LastGoodFolder::fetch(app, &store, key, *last_good).await?;
            let name = repair(app, args, &store, database, good).await?;
            return report(app, args, &stored, Some(name));
        }
    };
    let name = choose_name(args, &names)?;
    let key_exists = matches!(stored, Stored::Whole(_));
    if names.contains(&name) || (key_exists && has_other_file(app, &store, key, &name, &scratch).await?) {
        confirm(app, args.yes, &format!("Replace {name} of {}?", key_text(key))).await?;
    } else if let Some(question) = question_about_name(&store, &key_text(key), &name, &names).await? {
        confirm(app, args.yes, &question).await?;
    }

    let folder = scratch.subfolder("folder")?;
    database.move_into(&folder, &name)?;
    order::carry_out(app, &store, key, Wish::Files(&folder)).await?;
    report(app, args, &stored, Some(name))
}

/// Replaces a damaged key's whole folder, because its owner cannot read the state in which it would replace one file.
async fn repair(
    app: &mut App<'_>,
    args: &Args,
    store: &Store,
    database: WholeDatabase,
    good: LastGoodFolder,
) -> Result<FileName, Failure> {
    let name = choose_name(args, &good.databases)?;
    database.move_into(&good.path, &name)?;

    let others = match good.moment {
        Some(moment) => format!("return to its last good moment, {}", time_text(moment)),
        None => "are lost, because it has no good moment".to_owned(),
    };
    let key = key_text(&args.target.key);
    let question = format!("Repair the damaged key {key} with this {name}? Its other files {others}.");
    confirm(app, args.yes, &question).await?;

    order::carry_out(app, store, &args.target.key, Wish::Folder(&good.path)).await?;
    app.print_note(&format!("the key was damaged: its other files {others}"))?;
    Ok(name)
}

/// The first put may come before the first agent, so a mistyped URL cannot be refused.
async fn note_unused_store(app: &mut App<'_>, store: &Store) -> Result<(), Failure> {
    if operator::user(store).await?.is_none() {
        app.print_note("no agent uses this store yet: if yours already run, compare --store with theirs")?;
    }
    Ok(())
}

fn choose_name(args: &Args, stored: &[FileName]) -> Result<FileName, Failure> {
    choose_database(args.sqlite.as_ref(), stored)?.ok_or_else(|| {
        let hint = "add --sqlite NAME, with the path that your server opens inside {dir}";
        Failure::usage(
            "cannot tell the database's name, because the store has none for this key",
            hint,
        )
    })
}

/// Returns true if the key has a file or a link called `name`, which is none of its databases. Fails if it has a folder there.
async fn has_other_file(
    app: &App<'_>,
    store: &Store,
    key: &KeyName,
    name: &FileName,
    scratch: &Scratch,
) -> Result<bool, Failure> {
    let present = scratch.subfolder("present")?;
    fetch(app, store, key, None, Some(name), &present).await?;
    sqlite::check_place(&present, name)?;
    Ok(present.join(name.as_path()).symlink_metadata().is_ok())
}

/// Returns what to ask if a new `name` may be mistyped. `stored` has the key's databases.
async fn question_about_name(
    store: &Store,
    key: &str,
    name: &FileName,
    stored: &[FileName],
) -> Result<Option<String>, Failure> {
    if let Some(other) = stored.first() {
        return Ok(Some(format!(
            "Add {name} of {key} as a further database? The key's {other} will stay as it is."
        )));
    }

    // The service would ignore a database under another name, and so start the new key empty.
    let usual = operator::usual_databases(store).await?;
    if usual.is_empty() || usual.contains(name) {
        return Ok(None);
    }
    let usual = list_names(&usual);
    Ok(Some(format!(
        "Give the key {key} the database {name}? Other keys have {usual} instead."
    )))
}

fn report(app: &mut App<'_>, args: &Args, before: &Stored, database: Option<FileName>) -> Result<(), Failure> {
    let key = key_text(&args.target.key);
    let is_new = matches!(before, Stored::Nothing);
    if is_new {
        order::note_doubtful_key(app, &args.target.key)?;
    }

    let sentence = match (&database, is_new) {
        (Some(name), true) => format!("created the key {key} with the database {name}"),
        (Some(name), false) => format!("put {name} of {key} in: the key's next request gets it"),
        (None, true) => format!("created the key {key} with the folder {}", args.file.display()),
        (None, false) => format!("replaced the folder of {key}: the key's next request gets it"),
    };
    Subject::new(&args.target.key, database).show(app, &sentence)
}
