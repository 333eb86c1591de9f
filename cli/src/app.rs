//! What every command has at hand.

use std::{
    io,
    sync::{Arc, Mutex, PoisonError},
};

use api_client::{
    Client, Context,
    context::{Environment, Flags, Sourced},
};
use tokio::sync::Notify;

use crate::{
    failure::{Detach, DetachNote, Failure},
    output::{Format, Look, clean, replication::seconds, shell_word},
    streams::{Streams, stdout_closed},
    values::Freshness,
};

/// Streams, output format, and the way to the mesh.
pub struct App<'a> {
    /// Where output goes.
    pub streams: &'a mut Streams,
    format: Sourced<Format>,
    flags: Flags,
    environment: Environment,
    detach: DetachNote,
    /// Notified by [`Self::end_with_reader`].
    watch_began: Arc<Notify>,
    /// Made when it is first needed.
    client: Mutex<Option<Client>>,
    /// What was said of the way to the mesh last.
    told: String,
    /// The trace that this command is.
    pub traceparent: Option<String>,
    /// How fresh what is read has to be, where that was said.
    pub consistency: Option<Freshness>,
    /// The only cluster that requests may go to.
    pub in_cluster: Option<String>,
}

impl<'a> App<'a> {
    pub fn new(streams: &'a mut Streams, format: Sourced<Format>, flags: Flags, environment: Environment) -> Self {
        Self {
            streams,
            format,
            flags,
            environment,
            detach: Arc::new(Mutex::new(None)),
            watch_began: Arc::default(),
            client: Mutex::new(None),
            told: String::new(),
            traceparent: None,
            consistency: None,
            in_cluster: None,
        }
    }

    /// How fresh what is read has to be.
    pub fn freshness(&self) -> Freshness {
        self.consistency.unwrap_or(Freshness::Linearizable)
    }

    /// The output format.
    pub fn format(&self) -> Format {
        self.format.value
    }

    /// The output format and who chose it.
    pub fn format_sourced(&self) -> &Sourced<Format> {
        &self.format
    }

    /// How values are to look in tables.
    pub fn look(&self) -> Look {
        Look {
            wide: self.format() == Format::Wide,
            colour: self.streams.colour,
            now: self.streams.now,
            width: self.streams.terminal_width.filter(|_| self.format() != Format::Wide),
        }
    }

    /// Where to connect and as whom.
    pub fn context(&self) -> Result<Context, Failure> {
        Ok(Context::load(&self.flags, &self.environment)?)
    }

    /// The client for the context: one for the whole command, with its connections.
    pub fn client(&self) -> Result<Client, Failure> {
        let mut made = self.client.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(client) = &*made {
            return Ok(client.clone());
        }
        let builder = api_client::Builder::from_context(&self.context()?)?;
        let builder = builder.user_agent(concat!("mesh/", env!("CARGO_PKG_VERSION")));
        let builder = match &self.traceparent {
            Some(traceparent) => builder.traceparent(traceparent),
            None => builder,
        };
        let builder = match self.consistency {
            Some(freshness) => builder.consistency(freshness.into()),
            None => builder,
        };
        let client = match &self.in_cluster {
            Some(cluster) => builder.build()?.in_cluster(cluster),
            None => builder.build()?,
        };
        Ok(made.insert(client).clone())
    }

    /// Returns the client's warnings about the files of its context, if the command made a client.
    pub fn warnings(&mut self) -> Vec<String> {
        let client = self.client.get_mut().unwrap_or_else(PoisonError::into_inner);
        client.iter().flat_map(Client::warnings).cloned().collect()
    }

    /// Returns a note on the age of the data, if a local read was served by a cluster that is not active.
    pub fn staleness(&mut self) -> Option<String> {
        let client = self.client.get_mut().unwrap_or_else(PoisonError::into_inner).as_ref()?;
        let (cluster, age) = client
            .last_stale_read()
            .filter(|_| self.consistency == Some(Freshness::Local))?;
        let age = seconds(age.as_secs_f64());
        Some(format!(
            "note: read from {cluster}, which is not active; the data may be {age} old"
        ))
    }

    /// Appends the flags that chose the mesh and the caller, so that a printed command works as it is.
    pub fn with_connection_flags(&self, command: &str) -> String {
        let path = |path: &Option<std::path::PathBuf>| path.as_ref().map(|path| path.display().to_string());
        let flags = [
            ("--context", path(&self.flags.context)),
            ("--endpoints", self.flags.endpoints.clone()),
            ("--ca", path(&self.flags.ca)),
            ("--token-file", path(&self.flags.token_file)),
            ("--cert", path(&self.flags.cert)),
            ("--key", path(&self.flags.key)),
        ];
        let mut line = clean(command).into_owned();
        for (flag, value) in flags {
            if let Some(value) = value.filter(|_| command.starts_with("mesh ")) {
                line.push_str(&format!(" {flag} {}", shell_word(&value)));
            }
        }
        line
    }

    /// Prints the command to run next, if there is one and the format is for people.
    pub fn suggest(&mut self, command: &str) -> io::Result<()> {
        if command.is_empty() || !self.format().is_table() {
            return Ok(());
        }
        self.line(&format!("Next: {}", self.with_connection_flags(command)))
    }

    /// What there is to say to people, and was not said yet, of nodes that were asked over HTTP/2 because HTTP/3 was not
    /// to be had.
    pub fn downgrades(&mut self) -> Option<String> {
        let made = self.client.get_mut().unwrap_or_else(PoisonError::into_inner);
        let nodes: Vec<String> = made
            .iter()
            .flat_map(Client::downgrades)
            .map(|(endpoint, why)| format!("{endpoint} ({})", why.describe()))
            .collect();
        let told = nodes.join(", ");
        if told.is_empty() || told == self.told {
            return None;
        }
        self.told.clone_from(&told);
        Some(format!(
            "HTTP/2 instead of HTTP/3 to {told}; --transport h2, or `transport = \"h2\"` in the context, saves trying"
        ))
    }

    /// Tells a terminal of them.
    pub fn tell_downgrades(&mut self) {
        if let Some(note) = self.downgrades() {
            self.tell(&note);
        }
    }

    /// Shared with whoever hears of an interrupt.
    pub fn detach_note(&self) -> DetachNote {
        Arc::clone(&self.detach)
    }

    /// From now on an interrupt says what was `left`, and how to `resume`.
    pub fn on_interrupt(&self, left: &'static str, resume: String) {
        *self.detach.lock().unwrap_or_else(PoisonError::into_inner) = Some(Detach { left, resume });
    }

    /// Ends the command as soon as the reader of its output is gone. Only for watches: a mutation must report its result.
    pub fn end_with_reader(&self) {
        if self.streams.out_is_process {
            self.watch_began.notify_one();
        }
    }

    /// Returns a future that completes once [`Self::end_with_reader`] was called and standard output is closed.
    pub fn reader_gone(&self) -> impl Future<Output = ()> + use<> {
        let watch_began = Arc::clone(&self.watch_began);
        async move {
            watch_began.notified().await;
            if stdout_closed().await.is_err() {
                std::future::pending::<()>().await;
            }
        }
    }

    /// Writes a note to standard error in every format, after the output so far.
    pub fn note(&mut self, text: &str) -> io::Result<()> {
        self.streams.flush()?;
        self.streams.note(&format!("note: {}", clean(text)));
        Ok(())
    }

    /// Writes one line of the answer.
    pub fn line(&mut self, text: &str) -> io::Result<()> {
        writeln!(self.streams.answers(), "{text}")
    }

    /// Writes an answer that has its own line end.
    pub fn text(&mut self, text: &str) -> io::Result<()> {
        self.streams.answers().write_all(text.as_bytes())
    }

    /// A line for people beside the data, also where they read it later: not where a program reads what is answered.
    pub fn remark(&mut self, text: &str) {
        if !self.format().is_machine() {
            self.streams.note(&clean(text));
        }
    }

    /// A note for people on one line: only where standard error is a terminal.
    pub fn tell(&mut self, text: &str) {
        if self.streams.err_is_terminal {
            self.streams.note(&clean(text));
        }
    }
}
