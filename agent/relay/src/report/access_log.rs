//! The access log: a line of JSON for each request. A thread of its own writes it, so that no request waits for a disk.

use std::{
    fmt::Write as _,
    fs::{self, File, Metadata},
    hash::{BuildHasher as _, RandomState},
    io::{self, Write as _},
    os::{
        fd::AsFd as _,
        unix::fs::{MetadataExt as _, OpenOptionsExt as _},
    },
    path::{Path, PathBuf},
    thread,
    time::Duration,
};

use http::HeaderValue;
use prometheus_client::metrics::counter::Counter;
use rustix::fs::{OFlags, fcntl_setfl};
use serde_json::Value;
use tokio::{
    sync::{mpsc, oneshot},
    time::timeout,
};
use tracing_subscriber::fmt::{
    format::Writer,
    time::{FormatTime as _, SystemTime},
};

use super::record::{Record, Texts};
use crate::throttle::Throttle;

/// Further lines are dropped while this many wait.
const LINES_MAX: usize = 8_192;
/// The pause between two batches, so that a request need not wake the thread.
const PAUSE: Duration = Duration::from_millis(20);
const FLUSH_WITHIN: Duration = Duration::from_secs(1);
/// The status that nginx logs if the client has left.
const CLIENT_LEFT: u16 = 499;
const STANDARD_OUTPUT: &str = "-";

enum Entry {
    Line(String),
    Flush(oneshot::Sender<()>),
}

pub(super) struct AccessLog {
    queue: mpsc::Sender<Entry>,
    dropped: Counter,
}

impl AccessLog {
    pub fn open(path: &Path, dropped: Counter) -> io::Result<Self> {
        let (queue, entries) = mpsc::channel(LINES_MAX);
        let output = Output {
            file: open(path)?,
            path: path.to_owned(),
            dropped: dropped.clone(),
            warnings: Throttle::default(),
        };
        thread::Builder::new()
            .name("access-log".to_owned())
            .spawn(|| output.run(entries))?;
        Ok(Self { queue, dropped })
    }

    pub fn write(&self, record: &Record, texts: &Texts, peer: Option<&str>, bytes: u64) {
        match self.queue.try_reserve() {
            Ok(place) => place.send(Entry::Line(format_line(record, texts, peer, bytes))),
            Err(_) => _ = self.dropped.inc(),
        }
    }

    pub async fn flush(&self) {
        let (sender, flushed) = oneshot::channel();
        let flush = async {
            self.queue.send(Entry::Flush(sender)).await.ok();
            flushed.await
        };
        timeout(FLUSH_WITHIN, flush).await.ok();
    }
}

/// Returns 32 random hex digits.
pub(super) fn new_request_id() -> Option<HeaderValue> {
    // Each `RandomState` has other keys.
    let [high, low] = [0, 1].map(|half: u8| RandomState::new().hash_one(half));
    format!("{high:016x}{low:016x}").try_into().ok()
}

fn format_line(record: &Record, texts: &Texts, peer: Option<&str>, bytes: u64) -> String {
    let millis = |time: Duration| Value::from(time.as_micros() as f64 / 1e3);
    let fault = record.fault.as_ref();
    let fields: [(_, Value); _] = [
        ("request_id", record.id_text().into()),
        (
            "client",
            texts.client.as_ref().and_then(|client| client.to_str().ok()).into(),
        ),
        ("from_peer", texts.is_from_peer.into()),
        ("method", texts.method.as_str().into()),
        ("path", texts.path.as_str().into()),
        ("key_hash", record.hash_text().into()),
        ("shard", record.shard.into()),
        ("peer", peer.into()),
        ("outcome", record.disposition.name().into()),
        (
            "status",
            record
                .response
                .map_or(CLIENT_LEFT, |(_, status)| status.as_u16())
                .into(),
        ),
        ("grpc_status", record.grpc_status.into()),
        ("stage", record.response.is_none().then(|| record.stage.name()).into()),
        ("cause", fault.map(|fault| fault.cause.name()).into()),
        (
            "detail",
            fault.map(|fault| &*fault.detail).filter(|text| !text.is_empty()).into(),
        ),
        ("held_ms", millis(record.held)),
        ("response_ms", millis(record.waited)),
        ("duration_ms", millis(record.began.elapsed())),
        ("bytes", bytes.into()),
    ];
    let mut line = String::with_capacity(512) + r#"{"time":""#;
    SystemTime.format_time(&mut Writer::new(&mut line)).ok();
    line.push('"');
    for (name, value) in fields.iter().filter(|(_, value)| !value.is_null()) {
        write!(line, r#","{name}":{value}"#).ok();
    }
    line + "}\n"
}

fn open(path: &Path) -> io::Result<File> {
    if path.as_os_str() == STANDARD_OUTPUT {
        return Ok(io::stdout().as_fd().try_clone_to_owned()?.into());
    }
    // A named pipe without a reader would block the start.
    let file = File::options()
        .append(true)
        .create(true)
        .mode(0o640)
        .custom_flags(libc::O_NONBLOCK)
        .open(path)?;
    fcntl_setfl(&file, OFlags::APPEND)?;
    Ok(file)
}

struct Output {
    file: File,
    path: PathBuf,
    dropped: Counter,
    warnings: Throttle,
}

impl Output {
    fn run(mut self, mut entries: mpsc::Receiver<Entry>) {
        let mut batch = Vec::new();
        while entries.blocking_recv_many(&mut batch, LINES_MAX) > 0 {
            self.follow_rotation();
            for entry in batch.drain(..) {
                match entry {
                    Entry::Line(line) => self.write(&line),
                    Entry::Flush(flushed) => _ = flushed.send(()),
                }
            }
            thread::sleep(PAUSE);
        }
    }

    /// Writes a line in one call, so that the service's output cannot split it.
    fn write(&mut self, line: &str) {
        if let Err(error) = self.file.write_all(line.as_bytes()) {
            self.dropped.inc();
            self.warn("write", &error);
        }
    }

    /// Opens the path again if it names another file, or none. The usual signals for this belong to the service.
    fn follow_rotation(&mut self) {
        let identity = |file: io::Result<Metadata>| file.ok().map(|file| (file.dev(), file.ino()));
        if self.path.as_os_str() != STANDARD_OUTPUT
            && identity(fs::metadata(&self.path)) != identity(self.file.metadata())
        {
            match open(&self.path) {
                Ok(file) => self.file = file,
                Err(error) => self.warn("reopen", &error),
            }
        }
    }

    fn warn(&self, verb: &str, error: &io::Error) {
        if self.warnings.admit().is_some() {
            tracing::warn!(path = %self.path.display(), %error, "cannot {verb} the access log");
        }
    }
}
