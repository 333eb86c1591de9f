//! Queries and simulations of a large shard map, compared with etcd range reads of as many keys.
//!
//! Both sides serve linearizable reads over TLS to the same number of closed-loop clients. An etcd value is as large as
//! a shard's record in JSON. The clients run on the same machine as the servers. The run first times local key lookups
//! in the SDK's map.

use std::{
    fmt::Write as _,
    hint::black_box,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};

use api_client::ShardMap;
use futures::{StreamExt as _, TryStreamExt as _};
use harness::Options;
use http_body_util::BodyExt as _;
use proto::v1::{
    CreateNamespaceRequest, FencingToken, GetOperationRequest, ListShardsRequest, ListShardsResponse, Namespace,
    Operation, Shard, SimulateShardsRequest, SimulateShardsResponse,
};
use tokio::task::JoinSet;

use crate::{
    Error, Result,
    etcd::{self, messages::RangeRequest, messages::RangeResponse},
    link::Link,
    load::Target as _,
    mesh::{self, Mesh, MeshTarget},
};

/// The parameters of the measurement.
#[derive(Debug, Clone, Copy)]
pub struct Plan {
    /// Peers that own the shards.
    pub peers: usize,
    /// Namespaces.
    pub namespaces: usize,
    /// Shards per namespace, which is also one page of a list.
    pub shards: u32,
    /// Number of concurrent clients.
    pub clients: usize,
    /// A client's pause between requests.
    pub pause: Duration,
    /// Duration of each measurement.
    pub window: Duration,
    /// If true, etcd is measured too.
    pub etcd: bool,
}

/// The pause between requests in the measurements with paced clients.
const REQUEST_PAUSE: Duration = Duration::from_millis(100);
/// Number of namespaces created concurrently.
const CREATE_CONCURRENCY: usize = 4;
/// Connections that the clients share.
const LINKS: usize = 4;
/// Size of one shard in JSON, and of an etcd value.
const RECORD_BYTES: usize = 420;
/// Timeout for creating one namespace.
const CREATE_TIMEOUT: Duration = Duration::from_secs(60);
/// Shards of the map in which keys are looked up.
const LOOKUP_SHARDS: u32 = 65_536;
/// Number of timed rounds of lookups.
const LOOKUP_ROUNDS: usize = 2_000;
/// Lookups per round. Reading the clock for each lookup would cost too much.
const LOOKUPS_IN_ROUND: u32 = 1_000;

struct Row {
    label: String,
    /// Sorted.
    times: Vec<Duration>,
    window: Duration,
}

/// Runs the measurements, and returns their tables.
///
/// # Errors
/// A side does not start, or a call fails.
pub fn run(plan: Plan, progress: impl Fn(&str)) -> Result<String> {
    let runtime = tokio::runtime::Runtime::new().map_err(Error::Runtime)?;
    progress("lookups in the SDK's map");
    let lookups = measure_lookups(plan.peers)?;
    runtime.block_on(async {
        let mesh = Mesh::start_with(Options::default())?;
        let (tls, leader) = mesh.leader().await?;
        progress(&format!("{} peers", plan.peers));
        mesh.register(plan.peers).await?;
        let calls = AdminCalls {
            target: mesh.admin_target()?,
            bearer: format!("Bearer {}", mesh.processes().info().tokens.admin),
        };
        progress(&format!("{} namespaces of {} shards", plan.namespaces, plan.shards));
        create_namespaces(&mesh, plan.namespaces, plan.shards).await?;
        // Connect only now, because a node closes idle connections.
        let links = open_links(&tls, &leader).await?;
        let mut rows = Vec::new();
        for plan in [
            plan,
            Plan {
                pause: REQUEST_PAUSE,
                ..plan
            },
        ] {
            progress("lists of one namespace, gRPC");
            let page = |link, number: usize| {
                let request = ListShardsRequest {
                    namespace: namespace(number % plan.namespaces),
                    limit: plan.shards,
                    ..Default::default()
                };
                calls.clone().list_grpc(link, request, Some(plan.shards as usize))
            };
            rows.push(run_clients(plan, &links, "mesh, a namespace's shards, gRPC", page).await?);
            progress("lists of one namespace, JSON");
            let page = |link, number: usize| {
                let limit = plan.shards;
                let path = format!(
                    "/meshkit/shards?namespace={}&limit={limit}",
                    namespace(number % plan.namespaces)
                );
                calls.clone().list_json(link, path)
            };
            rows.push(run_clients(plan, &links, "mesh, a namespace's shards, JSON", page).await?);
        }
        progress("lists of one owner");
        rows.push(
            run_clients(
                plan,
                &links,
                "mesh, one owner's shards of all namespaces, gRPC",
                |link, number| {
                    let request = ListShardsRequest {
                        owner: mesh::peer_id(number % plan.peers),
                        limit: 1_000,
                        ..Default::default()
                    };
                    calls.clone().list_grpc(link, request, None)
                },
            )
            .await?,
        );
        if plan.etcd {
            progress("etcd");
            rows.extend(measure_etcd(plan, &mesh).await?);
        }
        progress("simulations");
        let (simulated, writes) = measure_simulations(plan, &mesh, &calls).await?;
        rows.push(simulated);
        Ok(table(plan, &rows, writes) + &lookups)
    })
}

/// Times key lookups in the SDK's map of one large namespace. Returns a table.
fn measure_lookups(peers: usize) -> Result<String> {
    let shards = (0..LOOKUP_SHARDS).map(|shard| Shard {
        namespace: namespace(0),
        shard,
        owner: mesh::peer_id(shard as usize % peers.max(1)),
        token: Some(FencingToken {
            mesh_epoch: 1,
            shard_epoch: 1,
        }),
        ..Shard::default()
    });
    let map = ShardMap::fixed(1, shards.collect());
    let (space, keys) = (namespace(0), LOOKUP_ROUNDS * LOOKUPS_IN_ROUND as usize);
    let keys: Vec<String> = (0..keys).map(|key| format!("customer-{key}")).collect();
    let mut times = Vec::with_capacity(LOOKUP_ROUNDS);
    for keys in keys.chunks(LOOKUPS_IN_ROUND as usize) {
        let start = Instant::now();
        let found = keys
            .iter()
            .filter(|key| black_box(map.locate(&space, key.as_bytes())).is_ok());
        let found = found.count();
        times.push(start.elapsed() / LOOKUPS_IN_ROUND);
        if found != keys.len() {
            return Err(Error::Invalid(format!("{found} of {} keys were found", keys.len())));
        }
    }
    times.sort_unstable();
    let at = |percent: usize| {
        let at = (times.len() * percent / 100).min(times.len().saturating_sub(1));
        times.get(at).copied().unwrap_or_default().as_nanos()
    };
    Ok(format!(
        "\n| {} lookups, in rounds of {LOOKUPS_IN_ROUND} | p50 ns | p95 ns | p99 ns |\n|---|---|---|---|\n| SDK lookup of a key, 65,536 shards | {} | {} | {} |\n",
        keys.len(),
        at(50),
        at(95),
        at(99)
    ))
}

/// Calls with an admin's token.
#[derive(Clone)]
struct AdminCalls {
    target: MeshTarget,
    bearer: String,
}

impl AdminCalls {
    async fn list_grpc(self, link: Link, request: ListShardsRequest, count: Option<usize>) -> Result<()> {
        let path = "/meshkit.v1.ShardService/ListShards";
        let response: ListShardsResponse = link
            .unary(path, self.target.request(request))
            .await
            .map_err(call_error)?;
        match count.is_none_or(|count| response.items.len() == count) && !response.items.is_empty() {
            true => Ok(()),
            false => Err(Error::Invalid(format!("{} shards were listed", response.items.len()))),
        }
    }

    async fn list_json(self, link: Link, path: String) -> Result<()> {
        let response = link.get(&path, &self.bearer).await.map_err(call_error)?;
        let status = response.status();
        let body = response.into_body().collect().await;
        let bytes = body.map_err(|error| Error::Invalid(format!("cannot read a response: {error}")))?;
        match status.is_success() && bytes.to_bytes().len() > RECORD_BYTES {
            true => Ok(()),
            false => Err(Error::Invalid(format!("a list request returned {status}"))),
        }
    }

    async fn simulate(self, link: Link, peer: String) -> Result<()> {
        let request = SimulateShardsRequest {
            without: vec![peer],
            ..Default::default()
        };
        let path = "/meshkit.v1.ShardService/SimulateShards";
        let response: SimulateShardsResponse = link
            .unary(path, self.target.request(request))
            .await
            .map_err(call_error)?;
        match response.moved > 0 && response.unowned == 0 {
            true => Ok(()),
            false => Err(Error::Invalid("a simulation moved nothing".to_owned())),
        }
    }
}

pub(crate) fn namespace(number: usize) -> String {
    format!("space-{number:03}")
}

async fn open_links(tls: &Arc<api_client::TlsConnect>, endpoint: &api_client::Endpoint) -> Result<Vec<Link>> {
    let mut links = Vec::new();
    for _ in 0..LINKS {
        links.push(Link::open(tls, endpoint).await?);
    }
    Ok(links)
}

/// Creates the namespaces, and waits until each has all its shards.
pub(crate) async fn create_namespaces(mesh: &Mesh, namespaces: usize, shards: u32) -> Result<()> {
    let (tls, leader) = mesh.leader().await?;
    let (link, admin) = (&Link::open(&tls, &leader).await?, &mesh.admin_target()?);
    let create = |number: usize| async move {
        let request = CreateNamespaceRequest {
            id: namespace(number),
            shards,
            ..Default::default()
        };
        let path = "/meshkit.v1.NamespaceService/CreateNamespace";
        let created: Namespace = link.unary(path, admin.request(request)).await.map_err(call_error)?;
        let (start, mut version) = (Instant::now(), 0);
        loop {
            let request = GetOperationRequest {
                id: created.operation.clone(),
                wait_version: Some(version),
                timeout: Some(prost_types::Duration { seconds: 5, nanos: 0 }),
            };
            let path = "/meshkit.v1.OperationService/GetOperation";
            let operation: Operation = link.unary(path, admin.request(request)).await.map_err(call_error)?;
            if operation.finished_at.is_some() {
                return Ok(());
            }
            version = operation.version;
            if start.elapsed() > CREATE_TIMEOUT {
                let seconds = CREATE_TIMEOUT.as_secs();
                let what = format!("namespace {} to be created", created.id);
                return Err(Error::Timeout { what, seconds });
            }
        }
    };
    futures::stream::iter((0..namespaces).map(create))
        .buffer_unordered(CREATE_CONCURRENCY)
        .try_for_each(|()| async { Ok(()) })
        .await
}

/// Runs closed-loop clients for one window, and records their latencies.
async fn run_clients<F: Future<Output = Result<()>> + Send + 'static>(
    plan: Plan,
    links: &[Link],
    label: &str,
    send: impl Fn(Link, usize) -> F,
) -> Result<Row> {
    let mut times = Vec::new();
    let mut in_flight = JoinSet::new();
    let start = Instant::now();
    let mut number = 0;
    let mut next = |in_flight: &mut JoinSet<Result<Duration>>| {
        if let Some(link) = links.get(number % links.len().max(1)) {
            let response = send(link.clone(), number);
            // Spread the clients' first requests over one pause, or they would stay synchronized.
            let pause = match number < plan.clients {
                true => {
                    plan.pause * u32::try_from(number).unwrap_or_default() / u32::try_from(plan.clients).unwrap_or(1)
                }
                false => plan.pause,
            };
            number += 1;
            in_flight.spawn(async move {
                tokio::time::sleep(pause).await;
                let start = Instant::now();
                response.await.map(|()| start.elapsed())
            });
        }
    };
    (0..plan.clients).for_each(|_| next(&mut in_flight));
    while let Some(done) = in_flight.join_next().await {
        let latency = done.map_err(|error| Error::Invalid(format!("a client task failed: {error}")))?;
        times.push(latency?);
        if start.elapsed() < plan.window {
            next(&mut in_flight);
        }
    }
    times.sort_unstable();
    let label = match plan.pause.is_zero() {
        true => label.to_owned(),
        false => format!("{label}, {} ms between requests", plan.pause.as_millis()),
    };
    Ok(Row {
        label,
        times,
        window: start.elapsed(),
    })
}

/// Measures etcd range reads of as many keys.
async fn measure_etcd(plan: Plan, mesh: &Mesh) -> Result<Vec<Row>> {
    let directory = mesh.processes().scratch().join("etcd");
    let cluster = etcd::Cluster::start(mesh.processes().programs(), &directory).await?;
    let (tls, leader) = cluster.leader().await?;
    let links = open_links(&tls, &leader).await?;
    let keys = plan.namespaces * plan.shards as usize;
    let put = |key: usize| {
        let link = links.get(key % links.len()).cloned();
        async move {
            let link = link.ok_or_else(|| Error::Invalid("no connection".to_owned()))?;
            etcd::put_at(&link, key_of(key, plan).into(), "x".repeat(RECORD_BYTES))
                .await
                .map_err(call_error)
        }
    };
    futures::stream::iter((0..keys).map(put))
        .buffer_unordered(256)
        .try_for_each(|()| async { Ok(()) })
        .await?;
    let range = |link: Link, number: usize| {
        let space = namespace(number % plan.namespaces);
        async move {
            let request = RangeRequest {
                key: format!("{space}/").into(),
                // The first key after all keys with that prefix.
                range_end: format!("{space}0").into(),
            };
            let path = "/etcdserverpb.KV/Range";
            let response: RangeResponse = link
                .unary(path, tonic::Request::new(request))
                .await
                .map_err(call_error)?;
            match response.kvs.len() == plan.shards as usize {
                true => Ok(()),
                false => Err(Error::Invalid(format!("{} keys were found", response.kvs.len()))),
            }
        }
    };
    let mut rows = Vec::new();
    for plan in [
        plan,
        Plan {
            pause: REQUEST_PAUSE,
            ..plan
        },
    ] {
        rows.push(run_clients(plan, &links, "etcd, a range of as many keys", range).await?);
    }
    Ok(rows)
}

fn key_of(key: usize, plan: Plan) -> String {
    let shards = plan.shards as usize;
    format!("{}/{:05}", namespace(key / shards), key % shards)
}

/// Runs simulations one after another on a follower. Also returns the write rate before and during them.
async fn measure_simulations(plan: Plan, mesh: &Mesh, calls: &AdminCalls) -> Result<(Row, (f64, f64))> {
    let (tls, leader) = mesh.leader().await?;
    let follower = mesh.other_endpoint(&leader)?;
    let links = open_links(&tls, &leader).await?;
    let (stop, written) = (Arc::new(AtomicBool::new(false)), Arc::new(AtomicU64::new(0)));
    let mut writers = JoinSet::new();
    for (client, link) in (0..plan.clients).zip(links.iter().cycle()) {
        let (target, link, stop, written) = (
            calls.target.clone(),
            link.clone(),
            Arc::clone(&stop),
            Arc::clone(&written),
        );
        writers.spawn(async move {
            while !stop.load(Ordering::Relaxed) {
                target.put(&link, client, "x".repeat(200)).await?;
                written.fetch_add(1, Ordering::Relaxed);
            }
            Ok::<_, tonic::Status>(())
        });
    }
    let rate =
        |from: u64, start: Instant| (written.load(Ordering::Relaxed) - from) as f64 / start.elapsed().as_secs_f64();
    let start = Instant::now();
    tokio::time::sleep(plan.window).await;
    let before = rate(0, start);
    // Connect only now, because a node closes idle connections.
    let follower_links = open_links(&tls, &follower).await?;
    let (from, start) = (written.load(Ordering::Relaxed), Instant::now());
    let one = Plan { clients: 1, ..plan };
    let row = run_clients(
        one,
        &follower_links,
        "mesh, losing one peer simulated over all shards, while writing",
        |link, number| calls.clone().simulate(link, mesh::peer_id(number % plan.peers)),
    )
    .await?;
    let during = rate(from, start);
    stop.store(true, Ordering::Relaxed);
    while let Some(done) = writers.join_next().await {
        done.map_err(|error| Error::Invalid(format!("a writer task failed: {error}")))?
            .map_err(call_error)?;
    }
    Ok((row, (before, during)))
}

fn call_error(status: tonic::Status) -> Error {
    Error::Invalid(format!("a call failed: {status}"))
}

fn table(plan: Plan, rows: &[Row], writes: (f64, f64)) -> String {
    let at = |row: &Row, percent: usize| {
        let at = (row.times.len() * percent / 100).min(row.times.len().saturating_sub(1));
        row.times.get(at).copied().unwrap_or_default().as_secs_f64() * 1e3
    };
    let mut text = format!(
        "{} shards in {} namespaces on {} peers, {} clients.\n\n| | p50 ms | p95 ms | p99 ms | per second |\n|---|---|---|---|---|\n",
        plan.namespaces * plan.shards as usize,
        plan.namespaces,
        plan.peers,
        plan.clients
    );
    for row in rows {
        let rate = row.times.len() as f64 / row.window.as_secs_f64();
        // Writing to a `String` cannot fail.
        let _ = writeln!(
            text,
            "| {} | {:.1} | {:.1} | {:.1} | {rate:.0} |",
            row.label,
            at(row, 50),
            at(row, 95),
            at(row, 99)
        );
    }
    let etcd = rows.iter().find(|row| row.label.starts_with("etcd"));
    if let (Some(etcd), Some(own)) = (etcd, rows.first()) {
        let _ = writeln!(
            text,
            "\nA namespace's shards take **{:.2}** of the time that etcd takes for as many keys, at p95.",
            at(own, 95) / at(etcd, 95)
        );
    }
    let (before, during) = writes;
    let _ = writeln!(
        text,
        "\nWrites while simulating: {during:.0} of {before:.0} per second, **{:.0} %**.",
        during / before * 100.0
    );
    text
}
