//! Prints the result of a split or a merge.

use api_client::Answer;
use proto::v1::ResizeShardsResponse;

use crate::{
    app::App,
    failure::Failure,
    listing, mutation,
    output::{Format, format_count, json},
    preview,
};

/// Prints the new shards. Tables begin with a line that says that `parents` were `done`, such as "split".
pub fn show(
    app: &mut App<'_>,
    response: &Answer<ResizeShardsResponse>,
    parents: &str,
    done: &str,
) -> Result<(), Failure> {
    let Answer { message, meta, .. } = response;
    if preview::try_print_document(app, message, meta)? {
        return Ok(());
    }
    match app.format() {
        Format::Json => return Ok(app.print(&json::pretty(message)?)?),
        Format::Yaml => return Ok(app.print(&json::yaml(message)?)?),
        Format::Jsonl | Format::Name => return listing::write(app, &message.shards),
        Format::Table | Format::Wide => {}
    }
    let (count, revision) = (
        format_count(message.shards.len() as u64, "shard"),
        meta.revision.unwrap_or_default(),
    );
    app.print_line(&match (meta.dry_run, meta.replayed) {
        (true, _) => {
            format!("{parents} would be {done} into {count} at revision {revision} (dry run, nothing was changed):")
        }
        (false, true) => {
            format!("{parents} {done} into {count} (already applied by an earlier attempt with this key):")
        }
        (false, false) => format!("{parents} {done} into {count} (revision {revision}):"),
    })?;
    listing::write(app, &message.shards)?;
    match meta.dry_run {
        true => mutation::finish_dry_run(app, meta),
        false => Ok(()),
    }
}
