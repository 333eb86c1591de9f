//! Thousands of watchers on one server: the delivery latency of a change, and the memory per watcher.
//!
//! Both sides have the same setup: many streams per connection, one watch per stream, and one watched key. The client
//! runs on the same machine and competes for it.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, AtomicUsize, Ordering},
    },
    time::{Duration, Instant},
};

use api_client::{Endpoint, TlsConnect};
use bytes::Bytes;
use futures::StreamExt as _;
use harness::Options;
use http_body_util::BodyExt as _;
use tonic::Request;

use crate::{
    Error, Result,
    etcd::{self, messages as etcd_messages},
    link::Link,
    load::Target as _,
    mesh::{self, Mesh},
    usage::Usage,
};

/// Timeout for a change to reach all watchers.
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(30);
/// Settling time before memory is measured.
const SETTLE_TIME: Duration = Duration::from_secs(5);
/// Number of streams opened concurrently.
const OPEN_CONCURRENCY: usize = 50;

/// The parameters of the measurement.
#[derive(Debug, Clone, Copy)]
pub struct Plan {
    /// Connections with gRPC watches.
    pub connections: usize,
    /// Connections with server-sent events, which only the mesh has.
    pub event_connections: usize,
    /// Watches on each connection.
    pub streams: usize,
    /// Changes that are timed.
    pub events: usize,
    /// If true, etcd is measured too.
    pub etcd: bool,
}

/// The results of one group of watchers.
struct Row {
    name: String,
    watchers: usize,
    /// The delivery latency of every event at every watcher, sorted.
    latencies: Vec<Duration>,
    /// For each event, the latency until the last watcher received it.
    slowest: Vec<Duration>,
    bytes_per_watcher: u64,
}

/// The time at which each watcher last received an event.
struct Deliveries {
    started: Instant,
    /// Microseconds since `started`, by watcher.
    received: Vec<AtomicU64>,
    count: AtomicUsize,
}

impl Deliveries {
    fn new(watchers: usize) -> Arc<Self> {
        Arc::new(Self {
            started: Instant::now(),
            received: (0..watchers).map(|_| AtomicU64::new(0)).collect(),
            count: AtomicUsize::new(0),
        })
    }

    fn now(&self) -> u64 {
        u64::try_from(self.started.elapsed().as_micros()).unwrap_or(u64::MAX)
    }

    fn record(&self, watcher: usize) {
        if let Some(received) = self.received.get(watcher) {
            received.store(self.now(), Ordering::Relaxed);
        }
        self.count.fetch_add(1, Ordering::Release);
    }
}

/// Runs the measurements, and returns a table.
///
/// # Errors
/// A side does not start, a watch cannot be opened, or a change is not delivered in time.
pub fn run(plan: Plan, progress: impl Fn(&str)) -> Result<String> {
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(1)
        .enable_all()
        .build()
        .map_err(|error| Error::Invalid(format!("cannot start the runtime: {error}")))?;
    runtime.block_on(async {
        let mesh = Mesh::start_with(Options::default())?;
        let mut rows = measure_mesh(plan, &mesh, &progress).await?;
        if plan.etcd {
            rows.push(measure_etcd(plan, &mesh, &progress).await?);
        }
        Ok(table(&rows))
    })
}

async fn measure_mesh(plan: Plan, mesh: &Mesh, progress: &impl Fn(&str)) -> Result<Vec<Row>> {
    mesh.register(1).await?;
    let (tls, leader) = mesh.leader().await?;
    // Watch at a follower.
    let (endpoint, pid) = follower(mesh, &leader)?;
    let bearer = format!("Bearer {}", mesh.processes().info().tokens.observe);
    let (target, write) = (mesh.target()?, Link::open(&tls, &leader).await?);
    let mut rows = Vec::new();
    for (form, connections) in [
        (WatchProtocol::Grpc, plan.connections),
        (WatchProtocol::Events, plan.event_connections),
    ] {
        let watchers = connections * plan.streams;
        if watchers == 0 {
            continue;
        }
        progress(&format!("{watchers} watchers of the mesh, {form:?}"));
        let deliveries = Deliveries::new(watchers);
        let before = Usage::of(&[pid])?.rss_bytes;
        let opened = open_all(plan.streams, connections, &tls, &endpoint, |link, watcher| {
            form.open(link, bearer.clone(), watcher, Arc::clone(&deliveries))
        });
        let tasks = opened.await?;
        let put = |round: usize| {
            let (target, write) = (&target, &write);
            async move { target.put(write, 0, format!("{round}")).await }
        };
        rows.push(measure_delivery(format!("mesh, {form:?}"), plan, &deliveries, before, pid, put).await?);
        tasks.into_iter().for_each(|task| task.abort());
    }
    Ok(rows)
}

fn follower(mesh: &Mesh, leader: &Endpoint) -> Result<(Endpoint, u32)> {
    for node in mesh.processes().ids() {
        let endpoint = mesh.endpoint(node)?;
        if endpoint != *leader {
            return Ok((endpoint, mesh.processes().node(node)?.pid));
        }
    }
    Err(Error::Invalid("the mesh has no follower".to_owned()))
}

async fn measure_etcd(plan: Plan, mesh: &Mesh, progress: &impl Fn(&str)) -> Result<Row> {
    let watchers = plan.connections * plan.streams;
    progress(&format!("{watchers} watchers of etcd"));
    // etcd uses the mesh's scratch directory, so that both are on one disk. The mesh is idle by now.
    let processes = mesh.processes();
    let cluster = etcd::Cluster::start(processes.programs(), &processes.scratch().join("etcd")).await?;
    let (tls, leader) = cluster.leader().await?;
    let (endpoint, pid) = cluster
        .follower()
        .await
        .ok_or_else(|| Error::Invalid("etcd has no follower".to_owned()))?;
    let deliveries = Deliveries::new(watchers);
    let before = Usage::of(&[pid])?.rss_bytes;
    let opened = open_all(plan.streams, plan.connections, &tls, &endpoint, |link, watcher| {
        etcd_watch(link, watcher, Arc::clone(&deliveries))
    });
    let tasks = opened.await?;
    let write = Link::open(&tls, &leader).await?;
    let put = |round: usize| {
        let write = &write;
        async move { etcd::Etcd.put(write, 0, format!("{round}")).await }
    };
    let row = measure_delivery("etcd, gRPC".to_owned(), plan, &deliveries, before, pid, put).await?;
    tasks.into_iter().for_each(|task| task.abort());
    Ok(row)
}

type Task = tokio::task::JoinHandle<()>;

/// Opens `streams` watches on each of `connections` new connections.
pub(crate) async fn open_all<F: Future<Output = Result<Task>>>(
    streams: usize,
    connections: usize,
    tls: &Arc<TlsConnect>,
    endpoint: &Endpoint,
    open: impl Fn(Link, usize) -> F,
) -> Result<Vec<Task>> {
    let mut tasks = Vec::new();
    for connection in 0..connections {
        let link = Link::open(tls, endpoint).await?;
        let opening = (0..streams).map(|stream| open(link.clone(), connection * streams + stream));
        let opened: Vec<Result<Task>> = futures::stream::iter(opening)
            .buffer_unordered(OPEN_CONCURRENCY)
            .collect()
            .await;
        for task in opened {
            tasks.push(task?);
        }
    }
    Ok(tasks)
}

async fn measure_delivery<F: Future<Output = std::result::Result<(), tonic::Status>>>(
    name: String,
    plan: Plan,
    deliveries: &Deliveries,
    rss_before: u64,
    pid: u32,
    put: impl Fn(usize) -> F,
) -> Result<Row> {
    tokio::time::sleep(SETTLE_TIME).await;
    let rss_after = Usage::of(&[pid])?.rss_bytes;
    let watchers = deliveries.received.len();
    let (mut each, mut all) = (Vec::new(), Vec::new());
    for round in 0..=plan.events {
        // Vary the offset within the one-second interval of progress messages.
        tokio::time::sleep(Duration::from_millis(700 + 37 * (round as u64 % 16))).await;
        deliveries.count.store(0, Ordering::Release);
        let sent = deliveries.now();
        put(round)
            .await
            .map_err(|status| Error::Invalid(format!("cannot write a change: {status}")))?;
        let deadline = Instant::now() + DELIVERY_TIMEOUT;
        while deliveries.count.load(Ordering::Acquire) < watchers {
            if Instant::now() > deadline {
                let received = deliveries.count.load(Ordering::Acquire);
                return Err(Error::Invalid(format!(
                    "{name}: {received} of {watchers} watchers received the change"
                )));
            }
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        // The first round is a warm-up.
        if round == 0 {
            continue;
        }
        let latencies_us: Vec<u64> = deliveries
            .received
            .iter()
            .map(|received| received.load(Ordering::Relaxed).saturating_sub(sent))
            .collect();
        all.push(Duration::from_micros(latencies_us.iter().copied().max().unwrap_or(0)));
        each.extend(latencies_us.into_iter().map(Duration::from_micros));
    }
    each.sort_unstable();
    all.sort_unstable();
    Ok(Row {
        name,
        watchers,
        latencies: each,
        slowest: all,
        bytes_per_watcher: rss_after.saturating_sub(rss_before) / u64::try_from(watchers.max(1)).unwrap_or(1),
    })
}

/// The protocol of the watches on the mesh.
#[derive(Debug, Clone, Copy)]
enum WatchProtocol {
    Grpc,
    Events,
}

/// A watch message, decoded only far enough to detect `begun` and `unit`.
#[derive(Clone, PartialEq, prost::Message)]
struct WatchEnvelope {
    #[prost(bytes = "bytes", optional, tag = "1")]
    begun: Option<Bytes>,
    #[prost(bytes = "bytes", optional, tag = "3")]
    unit: Option<Bytes>,
}

proto::wire! { WatchEnvelope }

impl WatchProtocol {
    async fn open(self, link: Link, bearer: String, watcher: usize, deliveries: Arc<Deliveries>) -> Result<Task> {
        match self {
            Self::Grpc => {
                let request = proto::v1::WatchPeersRequest {
                    id: mesh::peer_id(0),
                    ..Default::default()
                };
                let mut request = Request::new(request);
                if let Ok(bearer) = bearer.parse() {
                    request.metadata_mut().insert("authorization", bearer);
                }
                let path = "/meshkit.v1.WatchService/WatchPeers";
                let mut messages = link
                    .streaming::<_, WatchEnvelope>(path, request)
                    .await
                    .map_err(watch_error)?;
                // The watch is established once its `begun` message arrives.
                messages.message().await.map_err(watch_error)?;
                Ok(tokio::spawn(async move {
                    while let Ok(Some(message)) = messages.message().await {
                        if message.unit.is_some() {
                            deliveries.record(watcher);
                        }
                    }
                }))
            }
            Self::Events => {
                let path = format!("/meshkit/peers:watch?id={}", mesh::peer_id(0));
                let response = link.get(&path, &bearer).await.map_err(watch_error)?;
                let mut body = response.into_body();
                Ok(tokio::spawn(async move {
                    // An event is far smaller than a frame, so it arrives in one.
                    while let Some(Ok(frame)) = body.frame().await {
                        if frame.data_ref().is_some_and(|data| data.starts_with(b"event: unit")) {
                            deliveries.record(watcher);
                        }
                    }
                }))
            }
        }
    }
}

async fn etcd_watch(link: Link, watcher: usize, deliveries: Arc<Deliveries>) -> Result<Task> {
    let create = etcd_messages::WatchCreateRequest {
        key: etcd::key_name(0),
        progress_notify: true,
        ..Default::default()
    };
    let request = etcd_messages::WatchRequest {
        create_request: Some(create),
    };
    // Keep the request stream open, as etcd's own clients do.
    let requests = futures::stream::iter([request]).chain(futures::stream::pending());
    let path = "/etcdserverpb.Watch/Watch";
    let opening = link.bidirectional::<_, etcd_messages::WatchResponse>(path, Request::new(requests));
    let mut messages = opening.await.map_err(watch_error)?;
    messages.message().await.map_err(watch_error)?;
    Ok(tokio::spawn(async move {
        while let Ok(Some(message)) = messages.message().await {
            if !message.events.is_empty() {
                deliveries.record(watcher);
            }
        }
    }))
}

pub(crate) fn watch_error(status: tonic::Status) -> Error {
    Error::Invalid(format!("cannot open a watch: {status}"))
}

fn table(rows: &[Row]) -> String {
    let ms = |time: Duration| format!("{:.1}", time.as_secs_f64() * 1e3);
    let at = |sorted: &[Duration], percent: usize| {
        let at = (sorted.len() * percent / 100).min(sorted.len().saturating_sub(1));
        sorted.get(at).copied().unwrap_or_default()
    };
    let mut text = String::from(
        "| watchers | of | p50 ms | p99 ms | worst ms | last of all, median ms | KiB each |\n|---|---|---|---|---|---|---|\n",
    );
    for row in rows {
        text.push_str(&format!(
            "| {} | {} | {} | {} | {} | {} | {:.1} |\n",
            row.watchers,
            row.name,
            ms(at(&row.latencies, 50)),
            ms(at(&row.latencies, 99)),
            ms(row.latencies.last().copied().unwrap_or_default()),
            ms(at(&row.slowest, 50)),
            row.bytes_per_watcher as f64 / 1024.0,
        ));
    }
    text
}
