//! `mesh replication tail --import`

use std::{
    io::{BufRead as _, Read as _},
    path::Path,
};

use api_client::{Client, tail};
use proto::v1::{ImportTailRequest, ImportTailResponse, TailEntry, import_tail_response::Item};

use crate::{
    app::App,
    failure::Failure,
    listing,
    mutation::MutationArgs,
    output::{Format, replication::tails},
};

/// The limits of one request, from the contract.
const BATCH_UNITS_MAX: usize = 256;
const BATCH_BYTES_MAX: usize = 256 * 1024;
/// The file is held in memory, so that a damaged one is refused before any of it is imported.
const FILE_BYTES_MAX: usize = 1024 * 1024 * 1024;

/// Imports the tails of a file, and prints one result for each. An empty `cluster` or `tail` selects all.
pub(super) async fn run(
    app: &mut App<'_>,
    path: &Path,
    cluster: &str,
    tail: &str,
    args: &MutationArgs,
) -> Result<(), Failure> {
    let refuse = |why: &str| {
        Failure::usage(
            format!("cannot import {}: {why}", path.display()),
            "give a file from `mesh replication tail --export FILE`, or from tails/ in a node's data directory",
        )
    };
    let mut entries = read(path).map_err(|why| refuse(&why))?;
    entries.retain(|entry| (cluster.is_empty() || entry.cluster == cluster) && (tail.is_empty() || entry.tail == tail));
    if entries.is_empty() {
        return Err(refuse("it is empty, or no revision matches --cluster and --tail"));
    }
    entries
        .chunk_by(is_same_tail)
        .try_for_each(check_complete)
        .map_err(|why| refuse(&why))?;
    let mut importer = Importer {
        client: app.client()?,
        args,
        requests: 0,
    };
    let (mut repeated, mut has_imported) = (Vec::new(), false);
    for entries in entries.chunk_by(is_same_tail) {
        let mut result = ImportTailResponse::default();
        let outcome = importer.import(entries, &mut result).await;
        // Print the result even after a failure: the operator must see the writes that are left to redo by hand.
        if !result.tail.is_empty() {
            if has_imported && app.format() == Format::Yaml {
                app.print_line("---")?;
            }
            has_imported = true;
            let name = format!("tail/{}", result.tail);
            listing::show_response(app, &result, &name, |display| {
                tails::render_import(&result, args.dry_run, display)
            })?;
        }
        match outcome {
            Err(error) if error.code() == "tail_already_imported" => repeated.push(error),
            other => other?,
        }
    }
    // An export also holds the tails of earlier failovers, which must not block a new one.
    for error in repeated {
        if !has_imported {
            return Err(error.into());
        }
        app.eprint_unless_json(&format!("skipped: {}", error.detail()));
    }
    Ok(())
}

struct Importer<'a> {
    client: Client,
    args: &'a MutationArgs,
    requests: u64,
}

impl Importer<'_> {
    /// Sends one tail in batches, and adds each response to `result`.
    async fn import(&mut self, mut entries: &[TailEntry], result: &mut ImportTailResponse) -> api_client::Result<()> {
        while let Some(first) = entries.first() {
            let (batch, rest) = entries.split_at(batch_len(entries));
            let mut request = ImportTailRequest {
                tail: first.tail.clone(),
                units: batch.iter().map(|entry| entry.unit.clone()).collect(),
                last: rest.is_empty(),
                ..ImportTailRequest::default()
            };
            self.args.copy_into(&mut request);
            if self.requests > 0 {
                // The conditions are about the state before the import, and each request needs its own key.
                (request.if_revision, request.if_match) = (0, String::new());
                if !request.idempotency_key.is_empty() {
                    request.idempotency_key.push_str(&format!("-{}", self.requests));
                }
            }
            self.requests += 1;
            let response = self.client.import_tail(request).await?.message;
            result
                .items
                .extend(response.items.into_iter().map(|item| skip_if_applied(item, batch)));
            (result.tail, result.finished) = (response.tail, response.finished);
            entries = rest;
        }
        Ok(())
    }
}

/// Marks a write as skipped if its client has already retried it. The server cannot: units do not record that.
fn skip_if_applied(mut item: Item, batch: &[TailEntry]) -> Item {
    if item.result == "by_hand"
        && batch
            .iter()
            .any(|entry| entry.revision == item.revision && entry.applied_since)
    {
        "skipped".clone_into(&mut item.result);
        "a retry with its key has been applied since".clone_into(&mut item.why);
    }
    item
}

/// Checks that the entries are one whole tail. Importing a part would mark the tail as imported and block the rest.
fn check_complete(entries: &[TailEntry]) -> Result<(), String> {
    let Some(entry) = entries.first() else {
        return Ok(());
    };
    let (first, last) = (entry.first_revision, entry.last_revision);
    if entries.iter().map(|entry| entry.revision).eq(first..=last) {
        return Ok(());
    }
    Err(format!(
        "tail {} is incomplete: it has revisions {first} to {last}, but the file holds {} of them",
        entry.tail,
        entries.len()
    ))
}

/// Returns the number of entries for the next request. A unit above the size limit is sent alone.
fn batch_len(entries: &[TailEntry]) -> usize {
    let mut bytes = 0;
    let fitting = entries.iter().take(BATCH_UNITS_MAX).take_while(|entry| {
        bytes += entry.unit.len();
        bytes <= BATCH_BYTES_MAX
    });
    fitting.count().max(1)
}

fn is_same_tail(one: &TailEntry, other: &TailEntry) -> bool {
    one.tail == other.tail && one.cluster == other.cluster
}

fn read(path: &Path) -> Result<Vec<TailEntry>, String> {
    let too_large = || Err("it is larger than 1 GiB".to_owned());
    // UTF-16 is decoded whole, before the lines are counted.
    if path.metadata().is_ok_and(|file| file.len() > FILE_BYTES_MAX as u64) {
        return too_large();
    }
    let mut file = api_input::text::open(path).map_err(|error| error.to_string())?;
    let (mut entries, mut total) = (Vec::<TailEntry>::new(), 0);
    for number in 1_u64.. {
        let mut line = Vec::new();
        let mut limited = file.by_ref().take(tail::LINE_BYTES_MAX as u64 + 1);
        total += limited
            .read_until(b'\n', &mut line)
            .map_err(|error| error.to_string())?;
        if line.is_empty() {
            break;
        }
        if line.len() > tail::LINE_BYTES_MAX {
            return Err(format!("line {number} is longer than {} bytes", tail::LINE_BYTES_MAX));
        }
        if total > FILE_BYTES_MAX {
            return too_large();
        }
        let line = line.strip_prefix("\u{feff}".as_bytes()).unwrap_or(&line).trim_ascii();
        if line.is_empty() {
            continue;
        }
        let entry = tail::from_line(line).map_err(|error| format!("line {number}: {error}"))?;
        if entry.tail.is_empty() || entry.unit.is_empty() || entry.last_revision == 0 {
            return Err(format!("line {number} lacks `tail`, `unit` or `lastRevision`"));
        }
        if entries
            .last()
            .is_some_and(|last| is_same_tail(last, &entry) && last.revision >= entry.revision)
        {
            return Err(format!("line {number}: revision {} is out of order", entry.revision));
        }
        entries.push(entry);
    }
    Ok(entries)
}
