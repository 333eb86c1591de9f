//! `mesh databases get`

use std::{
    fs::File,
    io::{self, ErrorKind, Read as _},
    path::{Path, PathBuf},
};

use agent_store::{FileName, Store};
use api_input::standard::is_output;

use super::{
    KeyArgs, MomentArgs, Subject, choose_database, database_names, fetch, key_text, require_summary,
    scratch::{Scratch, disk_failure},
    sqlite::{self, WholeDatabase},
};
use crate::{
    app::App,
    destination::{Content, Destination},
    failure::Failure,
};

const CHUNK_BYTES: usize = 1 << 20;

/// Arguments of `mesh databases get`.
#[derive(Debug, clap::Args)]
pub struct Args {
    #[command(flatten)]
    source: KeyArgs,
    /// Output file, or with --folder a new folder; `-` is standard output. It is named FILE.part until it is complete
    #[arg(value_parser = crate::values::path())]
    file: PathBuf,
    /// The database's path inside {dir} [default: the key's only one]
    #[arg(long, value_name = "NAME")]
    sqlite: Option<FileName>,
    /// Fetch the key's whole folder
    #[arg(long, conflicts_with_all = ["sqlite", "force"])]
    folder: bool,
    #[command(flatten)]
    moment: MomentArgs,
    /// Overwrite the file if it exists
    #[arg(long)]
    force: bool,
}

pub async fn run(app: &mut App<'_>, args: &Args) -> Result<(), Failure> {
    let store = Store::open(&args.source.store.url)?;
    let database = if args.folder {
        get_folder(app, &store, args).await?;
        None
    } else {
        Some(get_database(app, &store, args).await?)
    };

    let key = &args.source.key;
    let what = database
        .as_ref()
        .map_or_else(|| "the folder".to_owned(), FileName::to_string);
    let sentence = format!("wrote {what} of {} to {}", key_text(key), args.file.display());
    Subject::new(key, database).show(app, &sentence)
}

async fn get_database(app: &mut App<'_>, store: &Store, args: &Args) -> Result<FileName, Failure> {
    let key = &args.source.key;
    let at = args.moment.at;
    let stored = database_names(&require_summary(store, key, at).await?);
    let name = choose_database(args.sqlite.as_ref(), &stored)?.ok_or_else(|| {
        let detail = format!("the key {} has no SQLite database", key_text(key));
        Failure::new("not_found", detail, "get its whole folder with --folder")
    })?;

    // SQLite would apply an older database's log to the new file.
    if let Some(ending) = sqlite::log_beside(&args.file) {
        let file = args.file.display();
        let log = sqlite::companion(&args.file, ending);
        let detail = format!("cannot write {file}: {} belongs to another database", log.display());
        return Err(Failure::usage(detail, "choose another name, or close that database"));
    }
    let mut destination = Destination::open(app, &args.file, args.force, Content::Binary).await?;

    let scratch = Scratch::temporary()?;
    let folder = scratch.subfolder("folder")?;
    fetch(app, store, key, at, Some(&name), &folder).await?;
    if folder.join(name.as_path()).symlink_metadata().is_err() {
        let detail = format!("the key {} has no database {name}", key_text(key));
        return Err(Failure::new(
            "not_found",
            detail,
            "`mesh databases list` shows its databases",
        ));
    }
    let database = WholeDatabase::recover(&folder, &name, &scratch).await?;

    let cannot_read = |error: io::Error| disk_failure("read", database.path(), &error);
    let mut file = File::open(database.path()).map_err(cannot_read)?;
    let mut chunk = vec![0; CHUNK_BYTES];
    while let length @ 1.. = file.read(&mut chunk).map_err(cannot_read)? {
        destination.write(app, &chunk[..length])?;
        // Lets Ctrl-C end the command.
        tokio::task::yield_now().await;
    }
    destination.finish(app)?;
    Ok(name)
}

async fn get_folder(app: &App<'_>, store: &Store, args: &Args) -> Result<(), Failure> {
    // This drops a `/` at the end.
    let target = PathBuf::from_iter(args.file.components());
    if is_output(&target) || target.file_name().is_none() {
        let detail = format!("cannot write a folder to `{}`", target.display());
        return Err(Failure::usage(detail, "name a new folder"));
    }
    if !is_free(&target) {
        let detail = format!("{} already exists", target.display());
        return Err(Failure::new("already_exists", detail, "name a new or empty folder"));
    }

    let part = target.with_added_extension("part");
    let scratch = Scratch::at(&part).map_err(|error| match error.kind() {
        ErrorKind::AlreadyExists => Failure::new(
            "already_exists",
            format!("{} already exists", part.display()),
            "delete it, unless another `mesh` is writing it",
        ),
        _ => cannot_write(&part, &error),
    })?;
    fetch(app, store, &args.source.key, args.moment.at, None, scratch.path()).await?;
    scratch
        .keep_as(&target)
        .await
        .map_err(|error| cannot_write(&target, &error))
}

/// Returns true if `path` is nothing, or an empty folder.
fn is_free(path: &Path) -> bool {
    let Ok(found) = path.symlink_metadata() else {
        return true;
    };
    found.is_dir() && path.read_dir().is_ok_and(|mut entries| entries.next().is_none())
}

fn cannot_write(folder: &Path, error: &io::Error) -> Failure {
    Failure::usage(
        format!("cannot write {}: {error}", folder.display()),
        "name a new folder on a disk with free space, in a folder that you can write to",
    )
}
