//! `mesh databases get`

use std::{io::Read as _, path::PathBuf};

use agent_databases::{Store, operator};

use super::{DatabaseArgs, Subject, key_text, show};
use crate::{
    app::App,
    destination::{Content, Destination},
    failure::Failure,
    output::sanitize,
};

const CHUNK_BYTES: usize = 1 << 20;

/// Arguments of `mesh databases get`.
#[derive(Debug, clap::Args)]
pub struct Args {
    #[command(flatten)]
    database: DatabaseArgs,
    /// Output file; `-` is standard output. It is named FILE.part until it is complete
    #[arg(value_parser = crate::values::path())]
    file: PathBuf,
    /// Overwrite the file if it exists
    #[arg(long)]
    force: bool,
}

pub async fn run(app: &mut App<'_>, args: Args) -> Result<(), Failure> {
    let store = Store::open(&args.database.store.store)?;
    let key = &args.database.key;
    let stored = operator::files_of(&store, key).await?;
    let name = args.database.choose(&stored)?.ok_or_else(|| {
        let detail = format!("the store has no database of the key {}", key_text(key));
        Failure::new("not_found", detail, "`mesh databases list` shows the keys")
    })?;

    // SQLite would apply an older database's log to the new file.
    let log = args
        .file
        .with_file_name(format!("{}-wal", args.file.file_name().unwrap_or_default().display()));
    if log.metadata().is_ok_and(|found| found.len() > 0) {
        let detail = format!(
            "cannot write {}: {} belongs to another database",
            args.file.display(),
            log.display()
        );
        return Err(Failure::usage(detail, "choose another name, or close that database"));
    }

    let mut destination = Destination::open(app, &args.file, args.force, Content::Binary).await?;
    let mut database = operator::get(&store, key, &name).await?;
    let mut chunk = vec![0; CHUNK_BYTES];
    while let length @ 1.. = database.read(&mut chunk)? {
        destination.write(app, &chunk[..length])?;
    }
    destination.finish(app)?;

    let text = format!("wrote {name} of {} to {}", key_text(key), args.file.display());
    let subject = Subject {
        key: key_text(key),
        database: name,
    };
    show(
        app,
        &subject,
        &subject.qualified_name(),
        &format!("{}\n", sanitize(&text)),
    )
}
