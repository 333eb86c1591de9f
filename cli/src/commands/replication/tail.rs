//! `mesh replication tail`

use std::{
    collections::BTreeSet,
    path::{Path, PathBuf},
    sync::{Mutex, PoisonError},
};

use proto::v1::ListTailRequest;

use super::import;
use crate::{
    app::App,
    destination::{Content, Destination},
    failure::Failure,
    listing::{self, VisitedCursors},
    mutation::MutationArgs,
    output::{Format, format_count, json, sanitize},
};

/// Selects tails, and lists, exports or imports them.
#[derive(Debug, clap::Args)]
#[command(group = clap::ArgGroup::new("change").multiple(true).requires("import").conflicts_with("export")
    .args(["dry_run", "reason", "ticket", "if_match", "if_revision", "idempotency_key"]))]
pub struct Args {
    /// Only the tails that this cluster keeps
    #[arg(long, value_name = "ID", default_value = "", hide_default_value = true)]
    cluster: String,
    /// Only this tail
    #[arg(long, value_name = "ID", default_value = "", hide_default_value = true)]
    tail: String,
    /// Write the tails to a file, as JSON lines; `-` is standard output
    #[arg(long, value_name = "FILE", value_parser = crate::values::path(), conflicts_with_all = ["import", "limit", "cursor"])]
    export: Option<PathBuf>,
    /// With --export: replace the file if it exists
    #[arg(long, requires = "export")]
    force: bool,
    /// Redo the writes of an exported file that are safe to redo, and list the others; `-` is standard input
    #[arg(long, value_name = "FILE", value_parser = crate::values::input_file(), conflicts_with_all = ["limit", "cursor"])]
    import: Option<PathBuf>,
    #[command(flatten)]
    page: listing::PageArgs,
    #[command(flatten)]
    mutation: MutationArgs,
}

impl Args {
    fn request(&self, limit: u32, cursor: String) -> ListTailRequest {
        ListTailRequest {
            limit,
            cursor,
            cluster: self.cluster.clone(),
            tail: self.tail.clone(),
        }
    }
}

pub async fn run(app: &mut App<'_>, args: Args) -> Result<(), Failure> {
    match (&args.export, &args.import) {
        (Some(path), _) => export(app, &args, path).await,
        (None, Some(path)) => import::run(app, path, &args.cluster, &args.tail, &args.mutation).await,
        (None, None) => list(app, &args).await,
    }
}

async fn list(app: &mut App<'_>, args: &Args) -> Result<(), Failure> {
    let (client, unreachable) = (&app.client()?, &Mutex::new(BTreeSet::new()));
    let fetch = |limit, cursor| async move {
        let page = client.list_tail(args.request(limit, cursor)).await?;
        let mut unreachable = unreachable.lock().unwrap_or_else(PoisonError::into_inner);
        unreachable.extend(page.message.unreachable.clone());
        Ok(page)
    };
    listing::list(app, &args.page, fetch).await?;
    for cluster in unreachable.lock().unwrap_or_else(PoisonError::into_inner).iter() {
        app.streams.eprint(&format!(
            "note: cluster {} did not respond, so its tails are not listed",
            sanitize(cluster)
        ));
    }
    Ok(())
}

async fn export(app: &mut App<'_>, args: &Args, path: &Path) -> Result<(), Failure> {
    let client = app.client()?;
    let mut file = Destination::open(app, path, args.force, Content::Text).await?;
    let (mut followed, mut next, mut revisions) = (VisitedCursors::default(), Some(String::new()), 0);
    while let Some(cursor) = next {
        let page = client.list_tail(args.request(listing::PAGE_MAX, cursor)).await;
        let page = page
            .map_err(|error| error.with_detail(file.partial_output_note()))?
            .message;
        if !page.unreachable.is_empty() {
            let clusters = page.unreachable.join(", ");
            return Err(Failure::new(
                "unavailable",
                format!(
                    "cannot export all tails: no response from {clusters}{}",
                    file.partial_output_note()
                ),
                "repeat it when that cluster is back, or export another cluster's tails with --cluster ID",
            ));
        }
        for entry in &page.items {
            let line = api_client::tail::to_line(entry);
            let line =
                line.map_err(|error| Failure::new("internal", format!("cannot export the tail: {error}"), ""))?;
            file.write(app, line.as_bytes())?;
            revisions += 1;
        }
        next = followed.next(&page)?;
    }
    file.finish(app)?;
    let name = path.display().to_string();
    let document = serde_json::json!({ "file": name, "revisions": revisions });
    let text = match app.format() {
        Format::Json => json::document(&document)?,
        Format::Jsonl => json::document_line(&document)?,
        Format::Yaml => json::document_yaml(&document)?,
        Format::Name => format!("{}\n", sanitize(&name)),
        Format::Table | Format::Wide => format!(
            "exported {} to {}\n",
            format_count(revisions, "revision"),
            sanitize(&name)
        ),
    };
    Ok(app.print(&text)?)
}
