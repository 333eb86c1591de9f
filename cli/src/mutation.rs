//! Flags and output that all mutations share.

use std::{fmt, future::Future};

use api_client::{Answer, Client, Error, Meta, Mutation};
use clap::Args;
use proto::v1::{GetPeerRequest, Operation, Peer};

use crate::{
    app::App,
    failure::Failure,
    listing,
    output::{
        Format, Show, clean,
        diff::{self, Difference},
        peers, word,
    },
    preview,
};

/// Flags of every mutation.
#[derive(Debug, Clone, Args)]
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
    #[arg(long, value_name = "ETAG", default_value = "", hide_default_value = true)]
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
    pub fn apply<R: Mutation>(&self, request: &mut R) {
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
pub enum Effect<'a> {
    /// The record exists afterwards: "registered", "cordoned".
    Changed(&'a str),
    /// The record is gone, and the response holds its last state: "deregistered".
    Removed(&'a str),
}

impl fmt::Display for Effect<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (Self::Changed(words) | Self::Removed(words)) = self;
        f.write_str(words)
    }
}

/// A record that commands change.
pub trait Subject: Show + Sized {
    /// Returns the record's status as one word, such as "active". Empty if it has none.
    fn standing(&self) -> String;
    fn version(&self) -> u64;
    fn changed_revision(&self) -> u64;
    /// Returns the differences between two states of the record.
    fn differences(before: Option<&Self>, after: Option<&Self>) -> Result<Vec<Difference>, Failure> {
        diff::between(before, after)
    }
}

impl Subject for Peer {
    fn standing(&self) -> String {
        word(self.status().as_str_name())
    }
    fn version(&self) -> u64 {
        self.version
    }
    fn changed_revision(&self) -> u64 {
        self.changed_revision
    }
}

/// Runs a mutation of a peer and prints the response.
pub async fn peer<F>(
    app: &mut App<'_>,
    client: &Client,
    id: &str,
    args: &MutationArgs,
    done: Effect<'_>,
    call: impl Fn() -> F,
) -> Result<Answer<Peer>, Failure>
where
    F: Future<Output = api_client::Result<Answer<Peer>>>,
{
    let now = || client.get_peer(GetPeerRequest { id: id.to_owned() });
    record(app, args, done, now, call).await
}

/// Runs a mutation of a record and prints the response. `now` reads the current record, for the diff of a dry run.
pub async fn record<T, N, F>(
    app: &mut App<'_>,
    args: &MutationArgs,
    done: Effect<'_>,
    now: impl Fn() -> N,
    call: impl Fn() -> F,
) -> Result<Answer<T>, Failure>
where
    T: Subject,
    N: Future<Output = api_client::Result<Answer<T>>>,
    F: Future<Output = api_client::Result<Answer<T>>>,
{
    if !args.dry_run {
        let answer = call().await?;
        return show(app, &answer, done).map(|()| answer);
    }
    if app.format() != Format::Table && app.format() != Format::Wide {
        let answer = call().await?;
        if !preview::document(app, &answer.message, &answer.meta)? {
            listing::one(app, &answer.message)?;
        }
        return Ok(answer);
    }
    let (before, answer) = before_and_after(now, call).await?;
    let name = clean(&answer.message.name()).into_owned();
    let removed = matches!(done, Effect::Removed(_));
    let after = (!removed).then_some(&answer.message);
    let differences = T::differences(before.as_ref(), after)?;
    let colour = app.streams.colour;
    let revision = answer.meta.revision;
    let at = revision.map_or_else(String::new, |revision| format!(" at revision {revision}"));
    if differences.is_empty() {
        app.line(&format!("{name} would not change{at} (dry run)"))?;
    } else {
        app.line(&format!("{name} would be {done}{at} (dry run, nothing was changed):"))?;
        app.text(&diff::render(&differences, colour))?;
    }
    after_preview(app, &answer.meta)?;
    Ok(answer)
}

/// Prints the end of a dry run: the checks, the required approvers, and how to commit it.
pub fn after_preview(app: &mut App<'_>, meta: &Meta) -> Result<(), Failure> {
    preview::checks(app, meta)?;
    if let Some(who) = &meta.approval_needed {
        app.line(&format!(
            "it would wait for approval: {}",
            clean(&who.replace('_', " "))
        ))?;
    }
    if let Some(revision) = meta.revision {
        app.note_if_terminal(&format!(
            "to commit exactly this, repeat without --dry-run and with --if-revision {revision}"
        ));
    }
    Ok(())
}

/// Returns the current record and the dry run's response, at the same revision. Concurrent writes may make the
/// revisions differ.
async fn before_and_after<T, N, F>(now: impl Fn() -> N, call: impl Fn() -> F) -> Result<(Option<T>, Answer<T>), Failure>
where
    N: Future<Output = api_client::Result<Answer<T>>>,
    F: Future<Output = api_client::Result<Answer<T>>>,
{
    let mut tries = 0;
    loop {
        let before = match now().await {
            Ok(answer) => Some(answer),
            Err(error) if error.code() == "not_found" => None,
            Err(error) => return Err(error.into()),
        };
        let answer = call().await?;
        let seen = before.as_ref().and_then(|before| before.meta.revision);
        tries += 1;
        if before.is_none() || seen == answer.meta.revision || tries == 3 {
            return Ok((before.map(|before| before.message), answer));
        }
    }
}

/// Prints the result of a mutation.
pub fn show<T: Subject>(app: &mut App<'_>, answer: &Answer<T>, done: Effect<'_>) -> Result<(), Failure> {
    let record = &answer.message;
    match app.format() {
        Format::Table => {
            let line = format!(
                "{} {}",
                clean(&record.name()),
                describe_result(record, &answer.meta, done)
            );
            Ok(app.line(&line)?)
        }
        Format::Wide => {
            let line = format!(
                "{} {}",
                clean(&record.name()),
                describe_result(record, &answer.meta, done)
            );
            app.line(&line)?;
            listing::one(app, record)
        }
        Format::Json | Format::Yaml | Format::Jsonl | Format::Name => listing::one(app, record),
    }
}

/// Describes the result: "cordoned (version 3, revision 41)". Notes if nothing changed or the response was replayed.
fn describe_result<T: Subject>(record: &T, meta: &Meta, done: Effect<'_>) -> String {
    let (version, changed) = (record.version(), record.changed_revision());
    let removed = matches!(done, Effect::Removed(_));
    if meta.replayed {
        return format!("{done} (version {version}; already applied by an earlier attempt with this key)");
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
        Some(revision) if removed => format!("{done} (revision {revision})"),
        _ if removed => done.to_string(),
        _ => format!("{done} (version {version}, revision {changed})"),
    }
}

/// Prints an operation that a mutation returned.
pub fn show_operation(app: &mut App<'_>, operation: &Operation, dry_run: bool) -> Result<(), Failure> {
    if app.format() != Format::Table {
        return listing::one(app, operation);
    }
    let state = word(operation.state().as_str_name());
    let would = if dry_run { "would be " } else { "" };
    let detail = if operation.detail.is_empty() {
        String::new()
    } else {
        format!(": {}", clean(&operation.detail))
    };
    let line = format!(
        "{} ({}) {would}{state}{detail}",
        clean(&operation.name()),
        clean(&operation.target)
    );
    Ok(app.line(&line)?)
}

/// Prints the peer's current state, at the end of a command that waited.
pub async fn show_now(app: &mut App<'_>, client: &Client, id: &str) -> Result<(), Failure> {
    let answer = match client.get_peer(GetPeerRequest { id: id.to_owned() }).await {
        Ok(answer) => answer,
        Err(error) if error.code() == "not_found" => {
            let detail = format!("peer {id} is gone: it was deregistered meanwhile");
            return Err(Error::local("not_found", tonic::Code::NotFound, detail, "see `mesh audit list`").into());
        }
        Err(error) => return Err(error.into()),
    };
    let peer = &answer.message;
    match app.format() {
        Format::Table => {
            let status = peers::status(peer.status()).paint(app.streams.colour);
            let line = format!(
                "{} {status} (version {}, revision {})",
                clean(&peer.name()),
                peer.version,
                peer.changed_revision
            );
            Ok(app.line(&line)?)
        }
        Format::Wide | Format::Json | Format::Yaml | Format::Jsonl | Format::Name => listing::one(app, peer),
    }
}
