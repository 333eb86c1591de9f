//! `mesh backup verify`

use std::{
    fs::File,
    io,
    os::fd::AsFd as _,
    path::{Path, PathBuf},
};

use api_client::backup;
use api_input::{encrypted::plain_content, standard::is_input};

use super::{Document, Verified, format_mib, show};
use crate::{app::App, failure::Failure, progress};

/// Arguments of `mesh backup verify`.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// The backup; `-` is standard input
    #[arg(value_parser = crate::values::path())]
    file: PathBuf,
    /// The private key of a backup that is encrypted with age
    #[arg(long, value_name = "FILE", value_parser = crate::values::path())]
    identity: Option<PathBuf>,
}

/// Opens the file and returns its length, if known. It is read only once, so standard input is not buffered.
fn open(path: &Path) -> io::Result<(File, Option<u64>)> {
    if is_input(path) {
        return Ok((io::stdin().as_fd().try_clone_to_owned()?.into(), None));
    }
    let file = File::open(path)?;
    let metadata = file.metadata()?;
    let length = metadata.is_file().then_some(metadata.len());
    Ok((file, length))
}

/// Verifies the backup, and passes the text of a progress line to `report`. Blocks.
fn verify(path: &Path, identity: Option<&Path>, report: impl Fn(String)) -> Result<backup::Contents, Failure> {
    let unreadable = |error: io::Error| {
        Failure::usage(
            format!("cannot read {}: {error}", path.display()),
            "name a file that `mesh backup save` wrote, and its key if it is encrypted",
        )
    };
    let (file, length) = open(path).map_err(unreadable)?;
    let source = plain_content(file, identity).map_err(unreadable)?;

    let all = length.map_or_else(String::new, |length| format!(" of {}", format_mib(length)));
    let mut source = WatchedReader { source, error: None };
    let verified = backup::verify(&mut source, |bytes| {
        report(format!("checked {}{all}", format_mib(bytes)))
    });
    match source.error {
        Some(error) => Err(unreadable(error)),
        None => Ok(verified?),
    }
}

/// A reader that keeps its error, so that a wrong key is reported as the user's mistake.
struct WatchedReader<R> {
    source: R,
    error: Option<io::Error>,
}

impl<R: io::Read> io::Read for WatchedReader<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        match self.source.read(buffer) {
            Err(error) if error.kind() != io::ErrorKind::Interrupted => Err(self.error.insert(error).kind().into()),
            result => result,
        }
    }
}

pub async fn run(app: &mut App<'_>, args: Args) -> Result<(), Failure> {
    let bar = progress::start_bar(app);
    let progress_bar = bar.clone();
    let path = args.file.clone();
    // Verification blocks, so it runs on another thread to keep Ctrl-C working.
    let checked = tokio::task::spawn_blocking(move || {
        verify(&path, args.identity.as_deref(), |line| progress_bar.set_message(line))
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
