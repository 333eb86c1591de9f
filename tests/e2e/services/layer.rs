//! The Rust SDK's tower layer in axum servers.

mod cache;
mod hand_over;
mod streams;

use std::{
    collections::BTreeMap,
    io,
    sync::{Arc, Mutex},
    thread,
    time::Duration,
};

use axum::{
    Extension,
    body::Body,
    extract::{Path, State},
    routing::{any, post},
};
use bytes::Bytes;
use futures::{StreamExt as _, stream};
use harness::{
    Mesh, SOON,
    api::clients::{client, wait},
    presets::mesh_of_one,
    wait_until,
};
use http::{HeaderMap, Request, StatusCode, request};
use hyper_util::{client::legacy::Client, rt::TokioExecutor};
use meshkit::{
    Claim, Peer,
    layer::{Cache, KeyCache, Options, ShardLayer},
    peer::ReadClaim,
    v1,
};
use tokio::{net::TcpListener, sync::Semaphore};

use super::run;

/// The state that all servers share. It has no fencing, so two owners would lose updates.
#[derive(Clone)]
struct Store {
    counts: Arc<Mutex<BTreeMap<String, u64>>>,
    /// `/stall` adds a permit to the first, and takes one from the second.
    stall: Arc<[Semaphore; 2]>,
}

async fn count(State(store): State<Store>, Path(key): Path<String>) {
    let before = store.counts.lock().unwrap().get(&key).copied().unwrap_or(0);
    tokio::time::sleep(Duration::from_millis(2)).await;
    store.counts.lock().unwrap().insert(key, before + 1);
}

impl meshkit::layer::Store for Store {
    type Value = u64;
    type Error = StatusCode;

    async fn load(&self, key: &str, _: &str) -> Result<u64, StatusCode> {
        Ok(self.counts.lock().unwrap().get(key).copied().unwrap_or(0))
    }

    async fn save(&self, key: &str, _: &str, count: &u64) -> Result<(), StatusCode> {
        self.counts.lock().unwrap().insert(key.to_owned(), *count);
        Ok(())
    }
}

async fn count_cached(
    State(counts): State<KeyCache<Store>>,
    Path(key): Path<String>,
    Extension(claim): Extension<Claim>,
) -> Result<String, StatusCode> {
    counts.change(&key, &claim, |count| *count += 1).await?;
    counts.read(&key, &claim, u64::to_string).await
}

async fn stall(State(store): State<Store>) {
    store.stall[0].add_permits(1);
    store.stall[1].acquire().await.unwrap().forget();
}

/// Responds at once, and counts in its body, 3 s after it has loaded.
async fn count_late(State(store): State<Store>, Path(key): Path<String>) -> Body {
    let before = store.counts.lock().unwrap().get(&key).copied().unwrap_or(0);
    Body::from_stream(stream::once(async move {
        tokio::time::sleep(Duration::from_secs(3)).await;
        store.counts.lock().unwrap().insert(key, before + 1);
        io::Result::Ok("saved")
    }))
}

async fn echo(Extension(claim): Extension<Claim>, headers: HeaderMap, body: String) -> String {
    assert_eq!(headers["mesh-token"], claim.token.to_string());
    format!("{} {body}", claim.token)
}

async fn describe_read(read: Option<Extension<ReadClaim>>, claim: Option<Extension<Claim>>) -> String {
    let is_reader = read.map(|read| read.is_reader);
    assert_eq!(claim.is_none(), is_reader == Some(true));
    format!("{is_reader:?}")
}

static CHUNK: [u8; 100_000] = [b'x'; 100_000];

fn chunk() -> io::Result<Bytes> {
    Ok(Bytes::from_static(&CHUNK))
}

fn stream_routes() -> axum::Router {
    let events = || async {
        let events = stream::iter([io::Result::Ok("data: 1\n\n")]).chain(stream::pending());
        ([("content-type", "text/event-stream")], Body::from_stream(events))
    };
    let download = || async { Body::from_stream(stream::repeat_with(chunk).take(1_000)) };
    let describe = |head: request::Parts, body: Bytes| async move {
        let host = head.headers.get("host").map(|host| host.to_str().unwrap());
        let host = host.or(head.uri.authority().map(|authority| authority.as_str()));
        format!("{} {}", host.unwrap(), body.len())
    };
    axum::Router::new()
        .route("/events/{key}", any(events))
        .route("/download/{key}", any(download))
        .route("/fail/{key}", any(|| async { StatusCode::INTERNAL_SERVER_ERROR }))
        .route("/describe/{key}", any(describe))
        .route("/describe", any(describe))
}

struct LayeredService {
    mesh: Mesh,
    store: Store,
}

struct Server {
    address: String,
    layer: ShardLayer,
}

impl LayeredService {
    fn new(shards: u32) -> Self {
        Self::with_flags(&format!("--shards {shards}"))
    }

    fn with_flags(flags: &str) -> Self {
        let mesh = mesh_of_one();
        run(&mesh, "config set rebalance.ramp=0s --yes");
        run(&mesh, &format!("namespaces create web --service web {flags} --yes"));
        let store = Store {
            counts: Arc::default(),
            stall: Arc::new([0, 0].map(Semaphore::new)),
        };
        Self { mesh, store }
    }

    fn start(&self, drain: Duration) -> Server {
        self.start_with(drain, |_| ())
    }

    fn start_with(&self, drain: Duration, configure: impl FnOnce(&mut Options)) -> Server {
        let listener = wait(TcpListener::bind("127.0.0.1:0")).unwrap();
        let (address, mut options) = (listener.local_addr().unwrap().to_string(), Options::key("path:2"));
        (options.drain, options.linger, options.hold) = (drain, Duration::ZERO, SOON);
        options.reads = vec!["POST:/read".to_owned()];
        options.cache = Some(Cache::Token);
        configure(&mut options);
        let join = Peer::join("web", &address).client(client(&self.mesh, "admin"));
        let layer = wait(ShardLayer::join(
            join.without_exit_proof().stop_within(5 * drain),
            options,
        ))
        .unwrap();
        let cached = post(count_cached).with_state(KeyCache::new(self.store.clone()));
        let app = axum::Router::new()
            .route("/cached/{key}", cached)
            .route("/count/{key}", post(count))
            .route("/late/{key}", post(count_late))
            .route("/stall/{key}", post(stall))
            .route("/echo/{key}", post(echo))
            .route("/read/{key}", post(describe_read))
            .route("/write/{key}", post(describe_read))
            .with_state(self.store.clone())
            .merge(stream_routes())
            .layer(layer.clone());
        wait(async { drop(tokio::spawn(axum::serve(listener, app).into_future())) });
        Server { address, layer }
    }

    fn has_waiting_move(&self) -> bool {
        let shards = wait(client(&self.mesh, "admin").list_shards(v1::ListShardsRequest::default()));
        let mut moves = shards
            .unwrap()
            .message
            .items
            .into_iter()
            .filter_map(|shard| shard.moving);
        moves.any(|moving| moving.step() == v1::shard::r#move::Step::Stopping)
    }

    /// Returns the owner of the only shard, with a request that stalls, and another server.
    fn stalled_pair(&self, drain: Duration) -> (Server, thread::JoinHandle<u16>, Server) {
        let owner = self.start(drain);
        let address = owner.address.clone();
        let stalled = thread::spawn(move || send(&address, "/stall/k").0);
        wait_until(SOON, "the handler", || self.store.stall[0].try_acquire().is_ok()).unwrap();
        (owner, stalled, self.start(drain))
    }
}

fn send(address: &str, path: &str) -> (u16, String) {
    let request = Request::post(format!("http://{address}{path}")).header("mesh-token", "9.9");
    wait(async {
        let client = Client::builder(TokioExecutor::new()).build_http();
        let response = client.request(request.body(Body::from("body")).unwrap()).await.unwrap();
        let status = response.status().as_u16();
        let body = axum::body::to_bytes(Body::new(response.into_body()), 1_000).await;
        (status, String::from_utf8(body.unwrap().into()).unwrap())
    })
}
