//! Sets up a fleet on a running mesh: tokens, peers and a namespace.

use std::{path::Path, sync::Arc, time::Duration};

use api_client::{
    Client, Context, Transport,
    context::{Environment, Flags},
    peer::ShardKey,
};
use futures::{StreamExt as _, TryStreamExt as _, stream};
use harness::ownership::OwnershipChecker;
use node::certs::token::{self, Claims};
use proto::v1::{
    CreateNamespaceRequest, GetNamespaceRequest, ListPeersRequest, ListPresenceRequest, Namespace, RegisterPeerRequest,
    namespace, peer,
};
use secrecy::SecretString;
use tokio::time::Instant;

use super::{load::Traffic, options::Options, peer::SimulatedPeer};

/// Number of concurrent registrations.
const REGISTER_CONCURRENCY: usize = 16;
/// Lifetime of the peers' tokens.
const TOKEN_TTL: Duration = Duration::from_secs(30 * 86_400);
/// Interval between polls of the mesh.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// Page size of list requests.
const PAGE: u32 = 1_000;
/// A reported load counts as current if it is this close to the simulated one.
const LOAD_TOLERANCE_PERCENT: u64 = 1;

/// An error while setting up or running a fleet.
pub type Failure = Box<dyn std::error::Error + Send + Sync>;

/// The administrator's client, and the peers, registered and not yet running.
pub struct Fleet {
    /// The client that creates the namespace.
    pub admin: Client,
    /// In order of their ids.
    pub peers: Vec<SimulatedPeer>,
    /// The ownership checker.
    pub checker: Arc<OwnershipChecker>,
    /// The load of the shards.
    pub traffic: Arc<Traffic>,
}

/// The id of the peer with this number, from 1.
pub fn peer_id(options: &Options, number: u32) -> String {
    format!("{}{number:04}", options.prefix)
}

/// Creates a client from the context. It uses HTTP/2, so that QUIC's packet processing does not dominate the fleet's
/// cost.
fn client(context: &Path) -> Result<Client, Failure> {
    let flags = Flags {
        context: Some(context.to_owned()),
        ..Flags::default()
    };
    let context = Context::load(&flags, &Environment::default())?;
    Ok(api_client::Builder::from_context(&context)?
        .transport(Transport::H2)
        .user_agent("meshkit-fleet")
        .timeout(Duration::from_secs(20))
        .build()?)
}

/// Registers the peers.
///
/// # Errors
/// The mesh rejects a request, or the key cannot be used.
pub async fn create_fleet(options: &Options) -> Result<Fleet, Failure> {
    let admin = client(&options.context)?;
    let shards = (0..options.shards).map(|shard| ShardKey {
        namespace: options.namespace.as_str().into(),
        shard,
    });
    let checker = Arc::new(OwnershipChecker::new(shards, options.unserved_max));
    let ids = (1..=options.peers).map(|number| peer_id(options, number).into());
    let traffic = Arc::new(Traffic::new(options.load, ids.collect(), options.shards));
    let registered = (1..=options.peers).map(|number| register(&admin, options, number));
    stream::iter(registered)
        .buffer_unordered(REGISTER_CONCURRENCY)
        .try_collect::<()>()
        .await?;
    let mut peers = Vec::with_capacity(options.peers as usize);
    let mut shared = admin.clone();
    for number in 1..=options.peers {
        if (number - 1) % options.per_connection == 0 {
            shared = client(&options.context)?;
        }
        let id = peer_id(options, number);
        let claims = Claims::for_peer(&options.mesh, &id, TOKEN_TTL);
        let token = SecretString::from(token::sign(&options.jwt_key, &claims)?);
        let peer = SimulatedPeer::new(
            &id,
            shared.with_token(&token)?,
            Arc::clone(&checker),
            Arc::clone(&traffic),
        );
        let lies = options.plant.as_deref() == Some(&id);
        peer.behaviour
            .keeps_serving
            .store(lies, std::sync::atomic::Ordering::Relaxed);
        peers.push(peer);
    }
    Ok(Fleet {
        admin,
        peers,
        checker,
        traffic,
    })
}

async fn register(admin: &Client, options: &Options, number: u32) -> Result<(), Failure> {
    let request = RegisterPeerRequest {
        id: peer_id(options, number),
        region: "local".to_owned(),
        zone: format!("zone-{}", (number - 1) % options.zones + 1),
        endpoints: vec![format!("127.0.0.1:{}", 20_000 + number)],
        reason: "a simulated peer".to_owned(),
        ..RegisterPeerRequest::default()
    };
    match admin.register_peer(request).await {
        Ok(_) => Ok(()),
        Err(error) if error.code() == "already_exists" => Ok(()),
        Err(error) => Err(error.into()),
    }
}

/// Waits until the mesh sees all peers alive.
///
/// # Errors
/// `deadline` passes. The error has the number of live peers.
pub async fn wait_all_alive(admin: &Client, options: &Options, deadline: Instant) -> Result<(), Failure> {
    loop {
        let alive = count_alive(admin, &options.prefix).await?;
        if alive >= options.peers {
            return Ok(());
        }
        if Instant::now() >= deadline {
            return Err(format!("timed out: only {alive} of {} peers are alive", options.peers).into());
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

async fn count_alive(admin: &Client, prefix: &str) -> Result<u32, Failure> {
    let mut request = ListPeersRequest {
        limit: PAGE,
        ..ListPeersRequest::default()
    };
    let mut alive = 0;
    loop {
        let page = admin.list_peers(request.clone()).await?.message;
        let ours = page.items.iter().filter(|peer| peer.id.starts_with(prefix));
        let count = ours.filter(|peer| peer.health() == peer::Health::Alive).count();
        alive += u32::try_from(count).unwrap_or(u32::MAX);
        if page.next_cursor.is_empty() {
            return Ok(alive);
        }
        request.cursor = page.next_cursor;
    }
}

/// Waits until the leader has the current load of every peer that serves a shard.
///
/// # Errors
/// The presence list cannot be read, or the deadline passes.
pub async fn wait_load_reported(fleet: &Fleet, deadline: Instant) -> Result<(), Failure> {
    loop {
        let outdated = outdated_reports(fleet).await?;
        if outdated == 0 {
            return Ok(());
        }
        if Instant::now() >= deadline {
            return Err(format!("timed out: the leader lacks the current load of {outdated} peers").into());
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

async fn outdated_reports(fleet: &Fleet) -> Result<usize, Failure> {
    let mut expected = fleet.traffic.by_peer(fleet.checker.serving());
    let mut request = ListPresenceRequest {
        limit: PAGE,
        ..ListPresenceRequest::default()
    };
    loop {
        let page = fleet.admin.list_presence(request.clone()).await?.message;
        for report in &page.items {
            let is_current = |load: &u64| report.load.abs_diff(*load) <= 1 + load * LOAD_TOLERANCE_PERCENT / 100;
            if expected.get(report.peer.as_str()).is_some_and(is_current) {
                expected.remove(report.peer.as_str());
            }
        }
        if page.next_cursor.is_empty() {
            return Ok(expected.len());
        }
        request.cursor = page.next_cursor;
    }
}

/// Creates the namespace if it does not exist, and waits until it has all its shards.
///
/// # Errors
/// The mesh rejects a request, `deadline` passes, or the namespace exists with another number of shards.
pub async fn ensure_namespace(admin: &Client, options: &Options, deadline: Instant) -> Result<Namespace, Failure> {
    let request = CreateNamespaceRequest {
        id: options.namespace.clone(),
        shards: options.shards,
        policy: options.moves_max.map(|moves_max| namespace::Policy {
            moves_max: Some(moves_max),
            ..namespace::Policy::default()
        }),
        reason: "shards for simulated peers".to_owned(),
        ..CreateNamespaceRequest::default()
    };
    match admin.create_namespace(request).await {
        Ok(_) => {}
        Err(error) if error.code() == "already_exists" => {}
        Err(error) => return Err(error.into()),
    }
    loop {
        let request = GetNamespaceRequest {
            id: options.namespace.clone(),
        };
        let namespace = admin.get_namespace(request).await?.message;
        if namespace.shards != options.shards {
            return Err(format!(
                "cannot use namespace {}: it has {} shards; set --shards to match",
                namespace.id, namespace.shards
            )
            .into());
        }
        if namespace.phase() == namespace::Phase::Active {
            return Ok(namespace);
        }
        if Instant::now() >= deadline {
            return Err(format!(
                "timed out: namespace {} is still {}",
                namespace.id,
                namespace.phase().as_str_name()
            )
            .into());
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
