//! `mesh backup verify`

use std::{
    fs::File,
    io::{self, Read},
    path::{Path, PathBuf},
};

use api_client::backup;
use api_input::standard::is_input;

use super::{Document, Verified, format_mib, show};
use crate::{app::App, failure::Failure, progress};

/// Arguments of `mesh backup verify`.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// The backup; `-` is standard input
    #[arg(value_parser = crate::values::path())]
    file: PathBuf,
}

/// Opens the file and returns its length, if known. It is read only once, so standard input is not buffered.
fn open(path: &Path) -> io::Result<(Box<dyn Read + Send>, Option<u64>)> {
    if is_input(path) {
        return Ok((Box::new(io::stdin()), None));
    }
    let file = File::open(path)?;
    let metadata = file.metadata()?;
    let length = metadata.is_file().then_some(metadata.len());
    Ok((Box::new(file), length))
}

pub async fn run(app: &mut App<'_>, args: Args) -> Result<(), Failure> {
    let (file, length) = open(&args.file).map_err(|error| {
        Failure::usage(
            format!("cannot read {}: {error}", args.file.display()),
            "name a file that `mesh backup save` wrote",
        )
    })?;
    let bar = progress::start_bar(app);
    let progress_bar = bar.clone();
    // Verification blocks, so it runs on another thread to keep Ctrl-C working.
    let checked = tokio::task::spawn_blocking(move || {
        backup::verify(file, |bytes| {
            let all = length.map_or_else(String::new, |length| format!(" of {}", format_mib(length)));
            progress_bar.set_message(format!("checked {}{all}", format_mib(bytes)));
        })
    })
    .await;
    bar.finish_and_clear();
    let contents = checked.map_err(|error| Failure::Output(io::Error::other(error)))??;
    let mut document = Document::new(&args.file, &contents.header, contents.end);
    document.verified = Some(Verified {
        verified: true,
        peers: contents.peers,
        operations: contents.operations,
        clusters: contents.clusters,
        first_revision: contents.first_revision.0,
        audit_records: contents.revisions,
        anchored: contents.anchored,
        checkpoints: contents.checkpoints,
    });
    show(app, "the backup is complete and consistent", &document)
}
