//! Flags and output that all mutations share.

use std::{fmt, future::Future};

use api_client::{Answer, Client, Error, Meta, Mutation};
use clap::Args;
use proto::v1::{GetPeerRequest, Operation, Peer};

use crate::{
    app::App,
    failure::Failure,
    listing,
    output::{Format, Show, diff, enum_label, peers, record::MutableRecord, sanitize},
    preview,
};

/// Flags of every mutation.
#[derive(Debug, Clone, Default, Args)]
#[command(next_help_heading = "Change")]
pub struct MutationArgs {
    /// Show the effects and run all checks, but change nothing
    #[arg(long)]
    pub dry_run: bool,
    /// Reason, recorded in the audit trail
    #[arg(long, value_name = "TEXT", default_value = "", hide_default_value = true, value_parser = crate::values::words)]
    pub reason: String,
    /// Change ticket, recorded in the audit trail
    #[arg(long, value_name = "ID", default_value = "", hide_default_value = true, value_parser = crate::values::words)]
    pub ticket: String,
    /// Apply only if the record still has this ETag
    #[arg(long, value_name = "ETAG", default_value = "", hide_default_value = true, value_parser = crate::values::trimmed())]
    pub if_match: String,
    /// Apply only if the mesh is still at this revision, such as the one a dry run printed
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    pub if_revision: Option<u64>,
    /// Makes this command safe to repeat [default: a fresh ULID]
    #[arg(long, value_name = "KEY", default_value = "", hide_default_value = true)]
    pub idempotency_key: String,
    /// Skip the confirmation prompt
    #[arg(short, long)]
    pub yes: bool,
}

impl MutationArgs {
    /// Writes the flags into a request.
    pub fn copy_into<R: Mutation>(&self, request: &mut R) {
        request.set_dry_run(self.dry_run);
        request.set_reason(self.reason.clone());
        request.set_ticket(self.ticket.clone());
        request.set_if_match(self.if_match.clone());
        request.set_if_revision(self.if_revision.unwrap_or(0));
        request.set_idempotency_key(self.idempotency_key.clone());
    }
}

/// The effect of a mutation on its record, with the words that report it.
#[derive(Debug, Clone, Copy)]
pub enum ResultVerb<'a> {
    /// The record exists afterwards: "registered", "cordoned".
    Changed(&'a str),
    /// The record is gone, and the response holds its last state: "deregistered".
    Removed(&'a str),
}

impl fmt::Display for ResultVerb<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (Self::Changed(words) | Self::Removed(words)) = self;
        f.write_str(words)
    }
}

/// Runs a mutation of a peer and prints the response.
pub async fn run_on_peer<F>(
    app: &mut App<'_>,
    client: &Client,
    id: &str,
    args: &MutationArgs,
    effect: ResultVerb<'_>,
    call: impl Fn() -> F,
) -> Result<Answer<Peer>, Failure>
where
    F: Future<Output = api_client::Result<Answer<Peer>>>,
{
    let read_current = || client.get_peer(GetPeerRequest { id: id.to_owned() });
    run(app, args, effect, read_current, call).await
}

/// Runs a mutation of a record and prints the response. `read_current` fetches the record, for the diff of a dry run.
pub async fn run<T, N, F>(
    app: &mut App<'_>,
    args: &MutationArgs,
    effect: ResultVerb<'_>,
    read_current: impl Fn() -> N,
    call: impl Fn() -> F,
) -> Result<Answer<T>, Failure>
where
    T: MutableRecord,
    N: Future<Output = api_client::Result<Answer<T>>>,
    F: Future<Output = api_client::Result<Answer<T>>>,
{
    if !args.dry_run {
        let response = call().await?;
        return show(app, &response, effect).map(|()| response);
    }
    if app.format() != Format::Table && app.format() != Format::Wide {
        let response = call().await?;
        if !preview::try_print_document(app, &response.message, &response.meta)? {
            listing::show_record(app, &response.message)?;
        }
        return Ok(response);
    }
    let (before, response) = read_and_dry_run(read_current, call).await?;
    let name = sanitize(&response.message.name()).into_owned();
    let removed = matches!(effect, ResultVerb::Removed(_));
    let after = (!removed).then_some(&response.message);
    let differences = T::differences(before.as_ref(), after)?;
    let colour = app.streams.colour;
    let revision = response.meta.revision;
    let at = revision.map_or_else(String::new, |revision| format!(" at revision {revision}"));
    if differences.is_empty() {
        app.print_line(&format!("{name} would not change{at} (dry run)"))?;
    } else {
        app.print_line(&format!("{name} would be {effect}{at} (dry run, nothing was changed):"))?;
        app.print(&diff::render(&differences, colour))?;
    }
    finish_dry_run(app, &response.meta)?;
    Ok(response)
}

/// Prints the end of a dry run: the checks, the required approvers, and how to commit it.
pub fn finish_dry_run(app: &mut App<'_>, meta: &Meta) -> Result<(), Failure> {
    preview::print_checks(app, meta)?;
    if let Some(approvers) = &meta.approval_needed {
        app.print_line(&format!(
            "it would wait for approval: {}",
            sanitize(&approvers.replace('_', " "))
        ))?;
    }
    if let Some(revision) = meta.revision {
        app.eprint_if_terminal(&format!(
            "to commit exactly this, repeat without --dry-run and with --if-revision {revision}"
        ));
    }
    Ok(())
}

/// Returns the current record and the dry run's response, at the same revision. Concurrent writes may make the
/// revisions differ.
async fn read_and_dry_run<T, N, F>(
    read_current: impl Fn() -> N,
    call: impl Fn() -> F,
) -> Result<(Option<T>, Answer<T>), Failure>
where
    N: Future<Output = api_client::Result<Answer<T>>>,
    F: Future<Output = api_client::Result<Answer<T>>>,
{
    let mut tries = 0;
    loop {
        let before = match read_current().await {
            Ok(response) => Some(response),
            Err(error) if error.code() == "not_found" => None,
            Err(error) => return Err(error.into()),
        };
        let response = call().await?;
        let read_revision = before.as_ref().and_then(|before| before.meta.revision);
        tries += 1;
        if before.is_none() || read_revision == response.meta.revision || tries == 3 {
            return Ok((before.map(|before| before.message), response));
        }
    }
}

/// Prints the result of a mutation.
pub fn show<T: MutableRecord>(app: &mut App<'_>, response: &Answer<T>, effect: ResultVerb<'_>) -> Result<(), Failure> {
    let record = &response.message;
    match app.format() {
        Format::Table => {
            let line = format!(
                "{} {}",
                sanitize(&record.name()),
                describe_result(record, &response.meta, effect)
            );
            Ok(app.print_line(&line)?)
        }
        Format::Wide => {
            let line = format!(
                "{} {}",
                sanitize(&record.name()),
                describe_result(record, &response.meta, effect)
            );
            app.print_line(&line)?;
            listing::show_record(app, record)
        }
        Format::Json | Format::Yaml | Format::Jsonl | Format::Name => listing::show_record(app, record),
    }
}

/// Describes the result: "cordoned (version 3, revision 41)". Notes if nothing changed or the response was replayed.
fn describe_result<T: MutableRecord>(record: &T, meta: &Meta, effect: ResultVerb<'_>) -> String {
    let (version, changed) = (record.version(), record.changed_revision());
    let removed = matches!(effect, ResultVerb::Removed(_));
    if meta.replayed {
        return format!("{effect} (version {version}; already applied by an earlier attempt with this key)");
    }
    match meta.revision {
        Some(revision) if revision > changed && !removed => {
            let standing = record.standing();
            let standing = if standing.is_empty() {
                standing
            } else {
                format!(": {standing}")
            };
            format!("unchanged{standing} (version {version}, since revision {changed})")
        }
        Some(revision) if removed => format!("{effect} (revision {revision})"),
        _ if removed => effect.to_string(),
        _ => format!("{effect} (version {version}, revision {changed})"),
    }
}

/// Prints an operation that a mutation returned.
pub fn show_operation(app: &mut App<'_>, operation: &Operation, dry_run: bool) -> Result<(), Failure> {
    if app.format() != Format::Table {
        return listing::show_record(app, operation);
    }
    let state = enum_label(operation.state().as_str_name());
    let would = if dry_run { "would be " } else { "" };
    let detail = if operation.detail.is_empty() {
        String::new()
    } else {
        format!(": {}", sanitize(&operation.detail))
    };
    let line = format!(
        "{} ({}) {would}{state}{detail}",
        sanitize(&operation.name()),
        sanitize(&operation.target)
    );
    Ok(app.print_line(&line)?)
}

/// Prints the peer's current state, at the end of a command that waited.
pub async fn show_current_peer(app: &mut App<'_>, client: &Client, id: &str) -> Result<(), Failure> {
    let response = match client.get_peer(GetPeerRequest { id: id.to_owned() }).await {
        Ok(response) => response,
        Err(error) if error.code() == "not_found" => {
            let detail = format!("peer {id} is gone: it was deregistered meanwhile");
            return Err(Error::local("not_found", tonic::Code::NotFound, detail, "see `mesh audit list`").into());
        }
        Err(error) => return Err(error.into()),
    };
    let peer = &response.message;
    match app.format() {
        Format::Table => {
            let status = peers::status(peer.status()).paint(app.streams.colour);
            let line = format!(
                "{} {status} (version {}, revision {})",
                sanitize(&peer.name()),
                peer.version,
                peer.changed_revision
            );
            Ok(app.print_line(&line)?)
        }
        Format::Wide | Format::Json | Format::Yaml | Format::Jsonl | Format::Name => listing::show_record(app, peer),
    }
}
