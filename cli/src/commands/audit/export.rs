//! `mesh audit export`

use std::path::{Path, PathBuf};

use api_client::audit::{Export, Merge, Range};
use serde::Serialize;

use super::archive_folder::{self, ArchiveFile, Gap};
use crate::{
    app::App,
    destination::{Content, Destination},
    failure::Failure,
    filters,
    output::{Format, json, sanitize, style, table},
    progress,
    values::moment,
};

/// Arguments of `mesh audit export`.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Output file, in JSON lines; `-` is standard output. It is named FILE.part until it is complete
    #[arg(value_parser = crate::values::path())]
    file: PathBuf,
    /// Overwrite the file if it exists
    #[arg(long)]
    force: bool,
    /// Only records at or after this time: 2026-01-31T12:00:00Z, or 2h for two hours ago
    #[arg(long, alias = "since", value_name = "TIME", value_parser = moment)]
    from: Option<prost_types::Timestamp>,
    /// Only records before this time
    #[arg(long, alias = "until", value_name = "TIME", value_parser = moment)]
    to: Option<prost_types::Timestamp>,
    /// Only revisions after this one, such as the last revision of an earlier export
    #[arg(long, value_name = "REVISION", default_value_t = 0, hide_default_value = true)]
    after_revision: u64,
    /// Read this archive instead of the mesh, such as the folder `audit` beside the backups
    #[arg(long, value_name = "FOLDER", value_parser = crate::values::path())]
    archive: Option<PathBuf>,
    /// The private key of an archive that is encrypted with age
    #[arg(long, value_name = "FILE", requires = "archive", value_parser = crate::values::path())]
    identity: Option<PathBuf>,
}

impl Args {
    fn range(&self) -> Range {
        Range {
            from: self.from,
            to: self.to,
            after_revision: self.after_revision,
        }
    }
}

/// Machine-readable summary of the export.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Document {
    file: String,
    records: u64,
    first_revision: u64,
    last_revision: u64,
    bytes: u64,
}

pub async fn run(app: &mut App<'_>, args: Args) -> Result<(), Failure> {
    match &args.archive {
        Some(folder) => export_archive(app, &args, folder).await,
        None => export_mesh(app, &args).await,
    }
}

async fn export_mesh(app: &mut App<'_>, args: &Args) -> Result<(), Failure> {
    let client = app.client()?;
    let mut file = Destination::open(app, &args.file, args.force, Content::Text).await?;
    let bar = progress::start_bar(app);
    let mut export = Export::begin(&client, args.range()).await?;
    let mut bytes = 0;
    while let Some(lines) = export.next().await? {
        file.write(app, lines.as_bytes())?;
        bytes += lines.len() as u64;
        let (revision, upto) = export.progress();
        bar.set_message(format!("revision {revision} of {upto}"));
    }
    file.finish(app)?;
    bar.finish_and_clear();
    let (first_revision, last_revision) = export.revisions();
    let document = Document {
        file: args.file.display().to_string(),
        records: export.records(),
        first_revision,
        last_revision,
        bytes,
    };
    show(app, &document)?;
    if args.from.is_none() && args.after_revision == 0 && first_revision != 1 {
        filters::note_history_floor(app).await?;
    }
    Ok(())
}

async fn export_archive(app: &mut App<'_>, args: &Args, folder: &Path) -> Result<(), Failure> {
    let files = archive_folder::list(folder)?;
    if files.is_empty() {
        let why = std::io::Error::other("it has no archived records");
        return Err(archive_folder::unreadable(folder, &why));
    }
    let excerpts = archive_folder::excerpts(&files, args.after_revision, ArchiveFile::is_intact).map_err(incomplete)?;

    let mut file = Destination::open(app, &args.file, args.force, Content::Text).await?;
    let mut merge = Merge::new(args.range());
    let mut bytes = 0;
    for excerpt in excerpts {
        let opened = excerpt.file.open(args.identity.as_deref());
        let mut source = opened.map_err(|error| archive_folder::unreadable(&excerpt.file.path, &error))?;
        let name_file = |error: api_client::Error| error.with_detail(&format!("; in {}", excerpt.file.path.display()));
        while let Some(line) = merge.next(&mut source, &excerpt.revisions).map_err(name_file)? {
            file.write(app, line.as_bytes())?;
            bytes += line.len();
        }

        // Ctrl-C is noticed only at an await.
        tokio::task::yield_now().await;
    }

    let last_lines = merge.finish()?;
    file.write(app, last_lines.as_bytes())?;
    file.finish(app)?;

    let (first_revision, last_revision) = merge.revisions();
    let document = Document {
        file: args.file.display().to_string(),
        records: merge.records(),
        first_revision,
        last_revision,
        bytes: (bytes + last_lines.len()) as u64,
    };
    show(app, &document)
}

fn incomplete(Gap(revisions): Gap) -> Failure {
    let (first, last) = revisions.into_inner();
    Failure::Problem(api_client::Error::local(
        "audit_broken",
        tonic::Code::DataLoss,
        format!("cannot export the archive: the files of revisions {first} to {last} are missing or damaged"),
        format!("copy another host's files into the folder, or export the later records with --after-revision {last}"),
    ))
}

fn show(app: &mut App<'_>, document: &Document) -> Result<(), Failure> {
    let text = match app.format() {
        Format::Json => json::document(document)?,
        Format::Jsonl => json::document_line(document)?,
        Format::Yaml => json::document_yaml(document)?,
        Format::Name => format!("audit/{}\n", document.last_revision),
        Format::Table | Format::Wide => {
            let colour = app.streams.colour;
            let records = format!(
                "{}, revisions {} to {}",
                document.records, document.first_revision, document.last_revision
            );
            let lines: Vec<(&str, table::Text)> = vec![
                ("file", sanitize(&document.file).into()),
                ("records", records.into()),
                ("bytes", document.bytes.to_string().into()),
            ];
            format!(
                "{}\n{}",
                style::paint(colour, style::GREEN, "the export is complete"),
                table::fields(&lines, app.display_options())
            )
        }
    };
    Ok(app.print(&text)?)
}
