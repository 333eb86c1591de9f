//! `mesh audit checkpoints`

use std::path::PathBuf;

use proto::v1::{ListAuditCheckpointsRequest, ListAuditCheckpointsResponse};

use crate::{
    app::App,
    destination::{Content, Destination, is_pipe},
    failure::Failure,
    listing,
    output::json,
};

/// Arguments of `mesh audit checkpoints`.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Write all checkpoints to a file (`-` is standard output), for `mesh audit verify --checkpoint FILE`
    #[arg(long, value_name = "FILE", value_parser = crate::values::path(), conflicts_with_all = ["limit", "cursor"])]
    out: Option<PathBuf>,
    #[command(flatten)]
    page: listing::PageArgs,
}

pub async fn run(app: &mut App<'_>, args: Args) -> Result<(), Failure> {
    let client = app.client()?;
    let list = |limit, cursor| client.list_audit_checkpoints(ListAuditCheckpointsRequest { limit, cursor });
    let Some(path) = &args.out else {
        return listing::list(app, &args.page, list).await;
    };
    let mut all: Option<ListAuditCheckpointsResponse> = None;
    listing::for_each_page(list, |page: ListAuditCheckpointsResponse| match &mut all {
        Some(all) => all.items.extend(page.items),
        None => all = Some(page),
    })
    .await?;
    let mut all = all.unwrap_or_default();
    all.next_cursor.clear();
    let text = json::pretty(&all)?;
    if is_pipe(path) {
        let mut pipe = Destination::open(app, path, true, Content::Text).await?;
        pipe.write(app, text.as_bytes())?;
        pipe.finish(app)?;
    } else {
        // Checkpoints are meant to be shared, so an existing file keeps its owner, mode and links.
        std::fs::write(path, text).map_err(|error| {
            Failure::usage(format!("cannot write {}: {error}", path.display()), "name another file")
        })?;
    }
    app.print_line(&format!(
        "{} checkpoints written to {}",
        all.items.len(),
        path.display()
    ))?;
    Ok(())
}
