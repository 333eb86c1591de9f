//! `mesh audit archive`
//!
//! Each run compares the folder with the mesh, and remembers nothing. So a file that is lost, damaged or from another
//! history is written again for as long as the mesh has its records, and the mesh deletes only what the folder has now.

use std::{
    fs::{DirBuilder, File},
    io::{self, BufReader, Write as _},
    os::unix::fs::DirBuilderExt as _,
    path::{Path, PathBuf},
};

use api_client::{
    Client,
    audit::{Export, Range, verify_export},
};
use api_input::encrypted;
use flate2::{Compression, read::GzDecoder, write::GzEncoder};
use proto::v1::{CompactArchivedHistoryRequest, ListAuditRecordsRequest, ListAuditRecordsResponse};
use serde::Serialize;

use super::archive_folder::{self, ArchiveFile, Contents};
use crate::{
    app::App,
    failure::Failure,
    output::{Format, format_count, json, sanitize},
};

/// The number of attempts, if other hosts compact the history while this one reads it.
const ATTEMPTS_MAX: u32 = 3;
/// Refusals of a compaction that are no fault: another region is active, or an upgrade is not finalized yet.
const POSTPONING_CODES: [&str; 4] = ["not_active", "handing_over", "feature_level_too_low", "unimplemented"];

/// Arguments of `mesh audit archive`.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// The archive's folder. `mesh audit export --archive` reads it
    #[arg(value_parser = crate::values::path())]
    folder: PathBuf,
    /// Encrypt the new file to this public key of age (repeatable)
    #[arg(long, value_name = "KEY")]
    encrypt_to: Vec<String>,
    /// Then let the mesh delete the archived records that are older than `retention.history_archived`
    #[arg(long)]
    compact: bool,
}

/// Machine-readable summary of a run.
#[derive(Default, Serialize)]
#[serde(rename_all = "camelCase")]
struct Document {
    /// The new file, if the archive lacked any record.
    file: Option<String>,
    added_records: u64,
    last_revision: u64,
    deleted_revisions: u64,
}

/// The newest record that the archive has, together with all older ones that the mesh retains.
#[derive(Default)]
struct Archived {
    revision: u64,
    hash: String,
}

pub async fn run(app: &mut App<'_>, args: Args) -> Result<(), Failure> {
    for recipient in &args.encrypt_to {
        encrypted::check_recipient(recipient)
            .map_err(|why| Failure::usage(format!("cannot use --encrypt-to: {why}"), ""))?;
    }
    let client = app.client()?;
    create_folder(&args.folder)?;

    let mut document = Document::default();
    let mut attempts = 1;
    let archived = loop {
        match update(&client, &args, &mut document).await {
            Err(Failure::Problem(error)) if error.code() == "compacted" && attempts < ATTEMPTS_MAX => attempts += 1,
            result => break result?,
        }
    };

    document.last_revision = archived.revision;
    if args.compact {
        document.deleted_revisions = compact(app, &client, archived).await?;
    }
    show(app, &document)
}

fn create_folder(folder: &Path) -> Result<(), Failure> {
    let created = DirBuilder::new().recursive(true).mode(0o700).create(folder);
    let synced = created.and_then(|()| File::open(folder.join(".."))?.sync_all());
    synced.map_err(|error| {
        Failure::usage(
            format!("cannot create {}: {error}", folder.display()),
            "name a folder that you can write to",
        )
    })
}

/// Adds the records that the folder lacks, as one file.
async fn update(client: &Client, args: &Args, document: &mut Document) -> Result<Archived, Failure> {
    let trail = record_after(client, 0).await?;
    let archived = find_archived(client, &args.folder, &trail).await?;
    if archived.revision >= trail.revision {
        return Ok(archived);
    }

    // The plain file stays out of the folder, which others copy.
    let scratch = tempfile::tempdir()?;
    let mut finished = scratch.path().join("plain");
    let contents = export(client, archived.revision, trail.epoch, &finished).await?;

    let is_encrypted = !args.encrypt_to.is_empty();
    if is_encrypted {
        let plain = std::mem::replace(&mut finished, scratch.path().join("encrypted"));
        encrypt(&plain, &finished, &args.encrypt_to)
            .map_err(|error| Failure::usage(format!("cannot encrypt the records: {error}"), ""))?;
    }

    let file = ArchiveFile::store(&args.folder, &finished, &contents, is_encrypted)?;
    document.file = Some(file.path.display().to_string());
    document.added_records = contents.last + 1 - contents.first;
    Ok(Archived {
        revision: contents.last,
        hash: contents.head,
    })
}

/// Follows the files from the mesh's oldest record on, as far as they are intact and of the mesh's present history.
async fn find_archived(client: &Client, folder: &Path, trail: &ListAuditRecordsResponse) -> Result<Archived, Failure> {
    let files = archive_folder::list(folder)?;
    let mut archived = Archived {
        revision: trail
            .items
            .first()
            .map_or(0, |oldest| oldest.revision.saturating_sub(1)),
        ..Archived::default()
    };

    'files: loop {
        let next = archived.revision + 1;
        for file in &files {
            let Contents { last, head, .. } = &file.contents;
            if !file.has(next) || *last > trail.revision || !file.is_intact() {
                continue;
            }

            // The hash of a record covers all records before it.
            let record = record_after(client, last - 1).await?.items.pop();
            if let Some(record) = record.filter(|record| record.revision == *last && record.hash.starts_with(head)) {
                archived = Archived {
                    revision: record.revision,
                    hash: record.hash,
                };
                continue 'files;
            }
        }
        return Ok(archived);
    }
}

/// Lists the one record that follows a revision. After 0, that is the oldest retained one.
async fn record_after(client: &Client, after_revision: u64) -> Result<ListAuditRecordsResponse, Failure> {
    let request = ListAuditRecordsRequest {
        limit: 1,
        after_revision,
        ..ListAuditRecordsRequest::default()
    };
    Ok(client.list_audit_records(request).await?.message)
}

/// Writes the records after a revision into a compressed file, and verifies that file.
async fn export(client: &Client, after_revision: u64, epoch: u64, path: &Path) -> Result<Contents, Failure> {
    let range = Range {
        after_revision,
        ..Range::default()
    };
    let mut export = Export::begin(client, range).await?;
    let mut file = GzEncoder::new(File::create(path)?, Compression::default());
    while let Some(lines) = export.next().await? {
        file.write_all(lines.as_bytes())?;
    }
    file.finish()?;

    // Signatures are left to the reader, because a host no longer has a CA that was replaced.
    let open = || Ok(BufReader::new(GzDecoder::new(File::open(path)?)));
    let report = verify_export(open, None, &[], |_, _| {})?;
    Ok(Contents {
        epoch,
        first: report.first_revision,
        last: report.last_revision,
        head: report.head,
    })
}

fn encrypt(plain: &Path, target: &Path, recipients: &[String]) -> io::Result<()> {
    let mut content = encrypted::encrypt(File::open(plain)?, recipients)?;
    io::copy(&mut content, &mut File::create(target)?).map(drop)
}

/// Returns the number of revisions that the mesh has deleted.
async fn compact(app: &mut App<'_>, client: &Client, archived: Archived) -> Result<u64, Failure> {
    let request = CompactArchivedHistoryRequest {
        revision: archived.revision,
        hash: archived.hash,
        reason: format!("archived through revision {}", archived.revision),
        ..CompactArchivedHistoryRequest::default()
    };

    match client.compact_archived_history(request).await {
        Ok(response) => Ok(response.message.history_loss.map_or(0, |loss| loss.revisions)),
        Err(error) if POSTPONING_CODES.contains(&error.code()) => {
            let why = sanitize(error.detail());
            app.streams.eprint(&format!("note: no history is deleted now: {why}"));
            Ok(0)
        }
        Err(error) => Err(error.into()),
    }
}

fn show(app: &mut App<'_>, document: &Document) -> Result<(), Failure> {
    let text = match app.format() {
        Format::Json => json::document(document)?,
        Format::Jsonl => json::document_line(document)?,
        Format::Yaml => json::document_yaml(document)?,
        Format::Name => format!("audit/{}\n", document.last_revision),
        Format::Table | Format::Wide => {
            let added = format_count(document.added_records, "new record");
            let mut text = format!(
                "archived the audit trail through revision {}, with {added}\n",
                document.last_revision
            );
            if document.deleted_revisions > 0 {
                let deleted = format_count(document.deleted_revisions, "archived revision");
                text.push_str(&format!("deleted {deleted} from the mesh\n"));
            }
            text
        }
    };
    Ok(app.print(&text)?)
}
