//! The watchers: of all records, over gRPC and server-sent events, and of the audit trail.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};

use api_client::{
    Client,
    watch::{Event, Part, Watch, WatchAudit, WatchMesh, WatchMethod},
};
use harness::Mesh;
use proto::v1::{self, watch_audit_message, watch_message};
use tokio::{sync::watch, task::JoinHandle};

use super::{
    journal, principals,
    sse::{self, Source},
    trail_index,
};
use crate::{Error, Result, cluster::Cluster, error::Doing as _};

/// Timeout for a watcher to start, and to reach the last revision.
const WATCH_TIMEOUT: Duration = Duration::from_secs(60);

/// The subject of a watch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WatchSubject {
    /// Records of all kinds.
    Records,
    /// The audit trail.
    Trail,
}

/// The events that one watcher received.
#[derive(Debug, Clone)]
pub struct WatchLog {
    /// The watcher's name.
    pub name: String,
    /// The subject of its watch.
    pub subject: WatchSubject,
    /// The revision after which it started.
    pub from: u64,
    /// The received revisions, each with a digest of its content.
    pub received: Vec<(u64, u64)>,
    /// The revision at which it ended.
    pub to: u64,
    /// Number of times that its stream was interrupted and resumed.
    pub interrupted: u64,
}

/// The result of a server-sent events watcher. Its digests are of raw event bytes until the events are decoded.
struct RawEvents {
    watched: WatchLog,
    /// The token of its start position.
    token: String,
}

/// All running watchers.
pub struct Watchers {
    source: Source,
    readers: Vec<JoinHandle<Result<WatchLog>>>,
    listeners: Vec<JoinHandle<Result<RawEvents>>>,
    until: watch::Sender<u64>,
}

impl Watchers {
    /// Starts a gRPC watch, a server-sent events watch and an audit watch, each at a different node.
    ///
    /// If `watch_all`, starts the first two at every node. Returns once all have started.
    ///
    /// # Errors
    /// A watch does not start in time.
    pub async fn start(mesh: &Mesh, cluster: &Cluster, watch_all: bool) -> Result<Self> {
        let observer = principals::token_file(mesh, "observer", "mesh.observe")?;
        let token = std::fs::read_to_string(&observer).map_err(|error| Error::File { path: observer, error })?;
        let source = Source::new(mesh, cluster, &token)?;
        let (until, target) = watch::channel(u64::MAX);
        let begun = Arc::new(AtomicU64::new(0));
        let (mut readers, mut listeners) = (Vec::new(), Vec::new());
        for (at, (node, _)) in cluster.nodes().iter().enumerate() {
            // Mix HTTP/3 and HTTP/2, as the operators do.
            let transport = if at % 2 == 1 { "auto" } else { "h2" };
            let client = principals::create_principal(mesh, "observer", "mesh.observe", transport, at)?.client;
            let name = format!("gRPC at node {node}");
            if watch_all || at == 1 {
                let (target, begun) = (target.clone(), Arc::clone(&begun));
                readers.push(tokio::spawn(watch_records(client, name, target, begun)));
            }
            let name = format!("events at node {node}");
            if watch_all || at == 2 {
                let (source, target, begun) = (source.clone(), target.clone(), Arc::clone(&begun));
                listeners.push(tokio::spawn(watch_sse(source, at, name, target, begun)));
            }
        }
        let client = principals::create_principal(mesh, "observer", "mesh.observe", "h2", 0)?.client;
        readers.push(tokio::spawn(watch_trail(client, target, Arc::clone(&begun))));
        let all = (readers.len() + listeners.len()) as u64;
        let start = Instant::now();
        while begun.load(Ordering::Relaxed) < all {
            if start.elapsed() > WATCH_TIMEOUT {
                return Err(timeout_error("all watches to begin"));
            }
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        Ok(Self {
            source,
            readers,
            listeners,
            until,
        })
    }

    /// Waits until all watchers have reached `revision`, and returns their events. Server-sent events are read again
    /// from history, and compared byte by byte with the live ones.
    ///
    /// # Errors
    /// A watcher does not reach the revision in time.
    pub async fn end(self, revision: u64) -> Result<Vec<WatchLog>> {
        // Each watcher ends once it reaches the revision. An error only means that all have already ended.
        let _ = self.until.send(revision);
        let mut all = Vec::new();
        for reader in self.readers {
            all.push(join_watcher(reader).await?);
        }
        let mut raw = Vec::new();
        for listener in self.listeners {
            raw.push(join_watcher(listener).await?);
        }
        if let Some(first) = raw.iter().min_by_key(|raw| raw.watched.from) {
            let to = raw.iter().map(|raw| raw.watched.to).max().unwrap_or(0);
            let read = replay_events(&self.source, &first.token, first.watched.from, to).await?;
            for mut one in raw {
                for (revision, content) in &mut one.watched.received {
                    let same = read.events.get(revision).filter(|(bytes, _)| *bytes == *content);
                    // An event that differs from history gets digest 0, so that the check reports it.
                    *content = same.map_or(0, |(_, unit)| *unit);
                }
                all.push(one.watched);
            }
            all.push(read.watched);
        }
        Ok(all)
    }
}

fn timeout_error(what: &str) -> Error {
    Error::Timeout {
        what: what.to_owned(),
        seconds: WATCH_TIMEOUT.as_secs(),
    }
}

async fn join_watcher<T>(task: JoinHandle<Result<T>>) -> Result<T> {
    match tokio::time::timeout(WATCH_TIMEOUT, task).await {
        Ok(Ok(ended)) => ended,
        Ok(Err(_)) => Err(timeout_error("a watcher, which ended by itself")),
        Err(_) => Err(timeout_error("a watcher to reach the last revision")),
    }
}

impl WatchLog {
    fn new(name: String, subject: WatchSubject) -> Self {
        Self {
            name,
            subject,
            from: u64::MAX,
            received: Vec::new(),
            to: 0,
            interrupted: 0,
        }
    }

    /// Records the start revision. Returns true on the first call.
    fn record_start(&mut self, revision: u64) -> bool {
        let first = self.from == u64::MAX;
        if first {
            (self.from, self.to) = (revision, revision);
        }
        first
    }
}

/// Watches all records through the SDK.
async fn watch_records(
    client: Client,
    name: String,
    until: watch::Receiver<u64>,
    begun: Arc<AtomicU64>,
) -> Result<WatchLog> {
    let watched = WatchLog::new(name, WatchSubject::Records);
    let watch = client.watch::<WatchMesh>(v1::WatchRequest::default());
    follow(watch, watched, until, begun, |message| match &message.message {
        Some(watch_message::Message::Unit(unit)) => Some(journal::digest(unit)),
        _ => None,
    })
    .await
}

/// Watches the trail through the SDK.
async fn watch_trail(client: Client, until: watch::Receiver<u64>, begun: Arc<AtomicU64>) -> Result<WatchLog> {
    let watched = WatchLog::new("the audit trail".to_owned(), WatchSubject::Trail);
    let watch = client.watch::<WatchAudit>(v1::WatchAuditRequest::default());
    follow(watch, watched, until, begun, |message| match &message.message {
        Some(watch_audit_message::Message::Record(record)) => Some(journal::digest(record)),
        _ => None,
    })
    .await
}

/// Records a watch's events until it reaches the target revision.
async fn follow<M: WatchMethod>(
    watch: Watch<M>,
    mut watched: WatchLog,
    mut until: watch::Receiver<u64>,
    begun: Arc<AtomicU64>,
    digest: impl Fn(&M::Response) -> Option<u64>,
) -> Result<WatchLog> {
    let mut watch = watch.patience(WATCH_TIMEOUT);
    while watched.to < *until.borrow_and_update() {
        let event = tokio::select! {
            event = watch.next() => event.doing("watching")?,
            _ = until.changed() => continue,
        };
        let (part, message) = match event {
            Event::Interrupted { .. } => {
                watched.interrupted += 1;
                continue;
            }
            Event::Message { part, message } => (part, message),
        };
        let Some((_, _, revision)) = M::read(&message) else {
            continue;
        };
        if part == Part::Begun && watched.record_start(revision) {
            begun.fetch_add(1, Ordering::Relaxed);
        }
        if let Some(digest) = digest(&message) {
            watched.received.push((revision, digest));
            watched.to = revision;
        } else if part == Part::Progress {
            watched.to = revision;
        }
    }
    Ok(watched)
}

/// Watches all records as server-sent events, and moves to the next node if a stream ends.
///
/// It only hashes the bytes. Decoding happens afterwards, so that it takes no CPU from the measurement.
async fn watch_sse(
    source: Source,
    first: usize,
    name: String,
    mut until: watch::Receiver<u64>,
    begun: Arc<AtomicU64>,
) -> Result<RawEvents> {
    let mut raw = RawEvents {
        watched: WatchLog::new(name, WatchSubject::Records),
        token: String::new(),
    };
    let (mut at, mut token, mut failing) = (first, String::new(), None);
    loop {
        if let Ok(mut events) = sse::Events::open(&source, at, &token).await {
            while raw.watched.to < *until.borrow_and_update() {
                let event = tokio::select! {
                    event = events.next() => event,
                    _ = until.changed() => continue,
                };
                let Ok(event) = event else { break };
                let (Some(revision), "begun" | "unit" | "progress") = (event.revision(), event.name()) else {
                    break;
                };
                failing = None;
                if event.name() == "begun" && raw.watched.record_start(revision) {
                    begun.fetch_add(1, Ordering::Relaxed);
                    event.id().clone_into(&mut raw.token);
                }
                if event.name() == "unit" {
                    raw.watched
                        .received
                        .push((revision, journal::digest_bytes(event.bytes())));
                }
                if event.name() != "begun" {
                    raw.watched.to = revision;
                }
                if !event.id().is_empty() {
                    event.id().clone_into(&mut token);
                }
            }
        }
        if raw.watched.to >= *until.borrow() {
            return Ok(raw);
        }
        if failing.get_or_insert_with(Instant::now).elapsed() > WATCH_TIMEOUT {
            return Err(timeout_error("a stream of events"));
        }
        raw.watched.interrupted += 1;
        at += 1;
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

/// Events that were read from history.
struct ReplayedEvents {
    watched: WatchLog,
    /// By revision: digests of the event's bytes and of its unit.
    events: std::collections::BTreeMap<u64, (u64, u64)>,
}

/// Reads and decodes the events between two revisions from history.
async fn replay_events(source: &Source, token: &str, from: u64, to: u64) -> Result<ReplayedEvents> {
    let mut read = ReplayedEvents {
        watched: WatchLog::new("events, read again".to_owned(), WatchSubject::Records),
        events: std::collections::BTreeMap::new(),
    };
    read.watched.record_start(from);
    let failed = |why: String| Error::Watch { why };
    let mut events = sse::Events::open(source, 0, token).await.map_err(failed)?;
    while read.watched.to < to {
        let event = events.next().await.map_err(failed)?;
        let revision = event
            .revision()
            .ok_or_else(|| failed(format!("event `{}` has no revision", event.name())))?;
        if event.name() == "unit" {
            let message = proto::json::from_slice::<v1::WatchMessage>(event.data().as_bytes());
            let message = message.map_err(|error| failed(format!("invalid event: {error}")))?;
            let unit = trail_index::unit_digest(&message);
            read.watched.received.push((revision, unit));
            read.events
                .insert(revision, (journal::digest_bytes(event.bytes()), unit));
        }
        if event.name() != "begun" {
            read.watched.to = revision;
        }
    }
    Ok(read)
}
