//! Prints the events of a watch until it is stopped.

use std::time::Duration;

use api_client::watch::{Event, Part, Watch, WatchMethod};
use clap::Args;
use prost::{Message, Name};
use proto::v1::{WatchAuditMessage, WatchMessage, watch_audit_message, watch_message};
use tokio::time::Instant;

use crate::{
    app::App,
    failure::Failure,
    output::{Format, json, watch},
};

/// Flags of every watch.
#[derive(Debug, Clone, Args)]
#[command(next_help_heading = "Watching")]
pub struct WatchArgs {
    /// Resume an earlier watch with the same filter from its last token
    #[arg(long = "resume", value_name = "TOKEN", default_value = "", hide_default_value = true)]
    pub token: String,
    /// Stop watching after this long
    #[arg(long = "for", value_name = "DURATION", value_parser = crate::values::duration, allow_hyphen_values = true)]
    pub limit: Option<Duration>,
}

/// `--watch` of a list.
#[derive(Debug, Clone, Args)]
#[command(next_help_heading = "Watching")]
pub struct ListWatch {
    /// Keep streaming changes until interrupted; jsonl prints one watch message per line
    #[arg(short = 'w', long)]
    pub watch: bool,
    /// Resume an earlier watch with the same filter from its last token
    #[arg(
        long = "resume",
        value_name = "TOKEN",
        default_value = "",
        hide_default_value = true,
        requires = "watch"
    )]
    token: String,
    /// Stop watching after this long
    #[arg(long = "for", value_name = "DURATION", value_parser = crate::values::duration, allow_hyphen_values = true, requires = "watch")]
    watch_for: Option<Duration>,
}

impl ListWatch {
    /// Converts the flags to [`WatchArgs`].
    pub fn args(&self) -> WatchArgs {
        WatchArgs {
            token: self.token.clone(),
            limit: self.watch_for,
        }
    }
}

/// A watch message that can be printed.
pub trait Printable: Message + Name {
    /// Returns the table lines.
    fn lines(&self, lines: &mut watch::EventTable, app: &App<'_>) -> Result<String, Failure>;
    /// Returns the names of the records in the message.
    fn names(&self) -> Vec<String>;
    /// Returns the initial table layout.
    fn columns() -> watch::EventTable;
}

impl Printable for WatchMessage {
    fn lines(&self, lines: &mut watch::EventTable, app: &App<'_>) -> Result<String, Failure> {
        lines.render_changes(self, app.display_options())
    }

    fn names(&self) -> Vec<String> {
        match &self.message {
            Some(watch_message::Message::Snapshot(snapshot)) => snapshot
                .items
                .iter()
                .filter_map(|item| item.record.as_ref())
                .map(watch::name_of)
                .collect(),
            Some(watch_message::Message::Unit(unit)) => unit
                .changes
                .iter()
                .map(|change| format!("{}/{}", change.kind, change.id))
                .collect(),
            Some(watch_message::Message::Begun(_) | watch_message::Message::Progress(_)) | None => Vec::new(),
        }
    }

    fn columns() -> watch::EventTable {
        watch::EventTable::for_records()
    }
}

impl Printable for WatchAuditMessage {
    fn lines(&self, lines: &mut watch::EventTable, app: &App<'_>) -> Result<String, Failure> {
        Ok(match &self.message {
            Some(watch_audit_message::Message::Record(record)) => {
                lines.render_audit_record(record, app.display_options())
            }
            Some(watch_audit_message::Message::Begun(_) | watch_audit_message::Message::Progress(_)) | None => {
                String::new()
            }
        })
    }

    fn names(&self) -> Vec<String> {
        match &self.message {
            Some(watch_audit_message::Message::Record(record)) => vec![format!("audit/{}", record.revision)],
            Some(watch_audit_message::Message::Begun(_) | watch_audit_message::Message::Progress(_)) | None => {
                Vec::new()
            }
        }
    }

    fn columns() -> watch::EventTable {
        watch::EventTable::for_audit()
    }
}

/// Prints a watch's events until Ctrl-C, the time limit or a fatal error. Resumes a broken stream, and notes that on a
/// terminal.
pub async fn follow<M: WatchMethod>(app: &mut App<'_>, request: M::Request, args: &WatchArgs) -> Result<(), Failure>
where
    M::Response: Printable,
{
    let mut lines = M::Response::columns();
    follow_with::<M>(app, request, args, |message, app| message.lines(&mut lines, app)).await
}

/// Follows a watch as [`follow`] does. `layout` returns a message's lines for people.
pub async fn follow_with<M: WatchMethod>(
    app: &mut App<'_>,
    mut request: M::Request,
    args: &WatchArgs,
    mut layout: impl FnMut(&M::Response, &App<'_>) -> Result<String, Failure>,
) -> Result<(), Failure>
where
    M::Response: Printable,
{
    if !args.token.is_empty() {
        M::resume(&mut request, args.token.clone());
    }
    let mut watch: Watch<M> = app.client()?.watch(request);
    let until = args.limit.map(|limit| Instant::now() + limit);
    app.exit_on_closed_stdout();
    app.set_interrupt_message("no longer watching", String::new());
    loop {
        let event = match until {
            None => watch.next().await?,
            Some(until) => match tokio::time::timeout_at(until, watch.next()).await {
                Ok(event) => event?,
                Err(_) => return Ok(app.streams.flush()?),
            },
        };
        app.print_credential_warnings();
        match event {
            Event::Message { part, message } => {
                if part == Part::Begun {
                    app.print_downgrade_note();
                }
                show(app, part, &message, &mut layout)?;
            }
            Event::Interrupted { why, anew } => {
                let how = if anew { "; restarting from a snapshot" } else { "" };
                app.eprint_if_terminal(&format!("watch interrupted, reconnecting{how}: {why}"));
            }
        }
        if !watch.token().is_empty() {
            app.set_interrupt_message(
                "no longer watching",
                format!("continue with --resume {}", watch.token()),
            );
        }
    }
}

fn show<T: Printable>(
    app: &mut App<'_>,
    part: Part,
    message: &T,
    layout: impl FnOnce(&T, &App<'_>) -> Result<String, Failure>,
) -> Result<(), Failure> {
    app.streams.now = jiff::Timestamp::now();
    let text = match app.format() {
        Format::Json | Format::Jsonl => json::line(message)?,
        Format::Yaml => format!("---\n{}", json::yaml(message)?),
        Format::Name => message
            .names()
            .iter()
            .map(|name| format!("{}\n", crate::output::sanitize(name)))
            .collect(),
        Format::Table | Format::Wide => match part {
            Part::Begun | Part::Progress => return Ok(()),
            Part::Snapshot { .. } | Part::Revision => layout(message, app)?,
        },
    };
    app.print(&text)?;
    Ok(app.streams.flush()?)
}
