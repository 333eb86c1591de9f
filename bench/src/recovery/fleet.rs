//! The processes of one service, and a router that calls them.

use std::{
    collections::{BTreeMap, VecDeque},
    io,
    time::Duration,
};

use api_client::{CallOptions, Client, Route, Router, methods::GetStatus, shards::shard_of};
use futures::future::{join_all, try_join_all};
use harness::{Mesh, Network, Scripted};
use proto::v1::GetStatusRequest;
use tokio::{
    net::UdpSocket,
    time::{sleep, timeout},
};

use super::peer::{POISON, STOPS, Terms};
use crate::{
    Error, Result,
    service::{call_error, new_client},
};

pub(super) const NODES: u64 = 3;
pub(super) const PEERS: usize = 5;
/// The peers of the largest fleet. Each has a network slot, after those of the nodes.
pub(super) const PEERS_MAX: usize = 20;
const SHARDS: u32 = 500;
/// The number of calls at once while no time is measured.
const CALLS_MAX: usize = 100;
pub(super) const PATIENCE: Duration = Duration::from_secs(60);
/// The time after which a lost datagram is sent again.
const REPLY_WITHIN: Duration = Duration::from_secs(1);

/// The SDK of a service's peers.
#[derive(Debug, Clone, Copy, clap::ValueEnum)]
pub enum Sdk {
    Rust,
    Python,
}

/// A peer's process. Dropping it kills it.
pub(super) struct Process {
    pub name: String,
    pub slot: u64,
    endpoint: String,
    pub process: Scripted,
}

impl Process {
    /// Returns the number of keys that the peer says it serves.
    pub async fn count_served(&self, keys: &[String]) -> usize {
        let replies = join_all(keys.iter().map(|key| ask(&self.endpoint, key))).await;
        replies.into_iter().flatten().filter(|reply| reply == "yes").count()
    }
}

pub(super) struct CrashingPeers<'a> {
    pub mesh: &'a mut Mesh,
    client: Client,
    service: String,
    sdk: Sdk,
    terms: Terms,
    router: Router,
    /// One key of each shard.
    keys: Vec<String>,
    /// The running peers, oldest first.
    pub peers: VecDeque<Process>,
    starts: usize,
}

impl<'a> CrashingPeers<'a> {
    pub async fn start(mesh: &'a mut Mesh, service: String, sdk: Sdk, terms: Terms) -> Result<Self> {
        let replicas = u8::from(terms.cold_prepare > 0);
        let create = format!("namespaces create {service} --service {service} --shards {SHARDS} --replicas {replicas}");
        mesh.mesh(create.split(' ').chain(["--yes", "--wait"])).ok()?;
        let client = new_client(mesh)?;
        let router = Router::connect(&service).client(client.clone()).await;
        let keys = (0..SHARDS * 20).map(|number| format!("key-{number}"));
        let keys: BTreeMap<u32, String> = keys.map(|key| (shard_of(key.as_bytes(), SHARDS), key)).collect();
        Ok(Self {
            mesh,
            client,
            service,
            sdk,
            terms,
            router: router.map_err(call_error("loading the map"))?,
            keys: keys.into_values().collect(),
            peers: VecDeque::new(),
            starts: 0,
        })
    }

    /// Starts peers under new names until there are so many.
    pub fn fill_up(&mut self, count: usize) -> Result<()> {
        (self.peers.len()..count).try_for_each(|_| self.add(None))
    }

    /// Starts a peer, and returns once it is about to join.
    pub fn add(&mut self, name: Option<String>) -> Result<()> {
        self.starts += 1;
        let name = name.unwrap_or_else(|| format!("{}-{}", self.service, self.starts));
        let bench = self.mesh.programs().path("meshkit-bench");
        let (program, argument) = match self.sdk {
            Sdk::Rust => (bench, "recovery-peer".into()),
            Sdk::Python => (
                harness::root().join("scripts/python.sh"),
                harness::root().join("bench/python/recovery_peer.py"),
            ),
        };
        let slot = NODES + 1 + (self.starts % PEERS_MAX) as u64;
        let (endpoint, terms) = (self.mesh.network()?.api(slot), self.terms);
        let mut command = Network::command(slot, &program);
        command
            .arg(argument)
            .args([&self.service, &endpoint])
            .args([terms.lease, terms.restart_wait, terms.cold_prepare].map(|seconds| seconds.to_string()))
            .env("PATH", self.mesh.programs().search_path())
            .env("MESH_CONTEXT", self.mesh.context("read"))
            .env("MESH_TOKEN", self.mesh.service_token(&self.service)?)
            .env("MESH_PEER_NAME", &name)
            .env("MESH_RUN_DIR", self.mesh.scratch().join(&self.service));
        let process = Scripted::start(&format!("peer {name}"), command)?;
        process.receive(Duration::MAX)?;
        self.peers.push_back(Process {
            name,
            slot,
            endpoint,
            process,
        });
        Ok(())
    }

    pub fn take_oldest(&mut self, count: usize) -> Vec<Process> {
        self.peers.drain(..count).collect()
    }

    /// Returns the keys that the router sends to these peers.
    pub fn keys_of(&self, peers: &[Process]) -> Vec<String> {
        let is_theirs = |route: Route| peers.iter().any(|peer| peer.name == route.peer());
        let theirs = self
            .keys
            .iter()
            .filter(|key| self.router.owner(key).is_ok_and(is_theirs));
        theirs.cloned().collect()
    }

    /// Returns the owner of each key.
    pub fn owners(&self) -> Vec<Option<String>> {
        let owner = |key| Some(self.router.owner(key).ok()?.peer().to_owned());
        self.keys.iter().map(owner).collect()
    }

    /// Returns the number of `stop` calls in all running peers.
    pub async fn stops(&self) -> Result<usize> {
        let replies = try_join_all(self.peers.iter().map(|peer| ask(&peer.endpoint, STOPS))).await;
        let replies = replies.map_err(|error| Error::Invalid(format!("a peer does not respond: {error}")))?;
        Ok(replies.iter().flat_map(|reply| reply.parse::<usize>()).sum())
    }

    /// Waits for a leader other than `except`, and returns its id.
    pub async fn leader(&self, except: Option<u64>) -> Result<u64> {
        let options = CallOptions {
            attempt_timeout: Some(REPLY_WITHIN),
            ..CallOptions::default()
        };
        within_patience("a leader", async {
            loop {
                let status = self
                    .client
                    .call::<GetStatus>(GetStatusRequest {}, options.clone())
                    .await;
                match status.ok().and_then(|status| status.message.leader) {
                    Some(leader) if Some(leader.id) != except => return leader.id,
                    _ => sleep(REPLY_WITHIN / 4).await,
                }
            }
        })
        .await
    }

    /// Waits until every peer has three quarters of its share, and serves them. The mesh fills a peer that has less.
    pub async fn wait_until_even(&self) -> Result<()> {
        let min = self.keys.len() / self.peers.len() * 3 / 4;
        let counts = || {
            Vec::from_iter(
                self.peers
                    .iter()
                    .map(|peer| self.keys_of(std::slice::from_ref(peer)).len()),
            )
        };
        let even = within_patience("every peer to have its share", async {
            while counts().iter().any(|count| *count < min) {
                sleep(REPLY_WITHIN / 4).await;
            }
        });
        even.await
            .map_err(|error| Error::Invalid(format!("{error}; they have {:?} shards", counts())))?;
        for keys in self.keys.chunks(CALLS_MAX) {
            self.call_all(keys, None).await?;
        }
        Ok(())
    }

    /// Calls the owners of all keys at once, until each has served its key. A call to the `former` owner does not count.
    ///
    /// Returns the number of keys that the former owner serves right after their next owner.
    pub async fn call_all(&self, keys: &[String], former: Option<&Process>) -> Result<usize> {
        let calls = keys.iter().map(async |key| {
            let call = async move |route: Route| match former {
                Some(former) if former.name == route.peer() => Err(io::Error::other("the former owner")),
                _ => serve(route, key).await,
            };
            self.router.call_within(PATIENCE, key, |route| call(route)).await?;
            Ok(match former {
                Some(former) => former.count_served(std::slice::from_ref(key)).await,
                None => 0,
            })
        });
        let overlaps = try_join_all(calls).await.map_err(call_error("calling an owner"))?;
        Ok(overlaps.into_iter().sum())
    }

    /// Calls the owner of the key that crashes it for some time. Returns the number of peers that have exited.
    pub async fn poison(&mut self, time: Duration) -> Result<usize> {
        drop(
            self.router
                .call_within(time, POISON, |route| serve(route, POISON))
                .await,
        );
        let exits = self
            .peers
            .iter_mut()
            .map(|peer| Ok(usize::from(peer.process.running.exit_status()?.is_some())));
        exits.sum()
    }
}

async fn within_patience<T>(what: &str, wait: impl Future<Output = T>) -> Result<T> {
    timeout(PATIENCE, wait).await.map_err(|_| Error::Timeout {
        what: what.to_owned(),
        seconds: PATIENCE.as_secs(),
    })
}

async fn serve(route: Route, key: &str) -> io::Result<()> {
    let reply = ask(route.endpoints().first().map_or("", String::as_str), key).await?;
    (reply == "yes")
        .then_some(())
        .ok_or_else(|| io::Error::other("not the owner"))
}

async fn ask(endpoint: &str, key: &str) -> io::Result<String> {
    let (socket, mut reply) = (UdpSocket::bind("0.0.0.0:0").await?, [0; 16]);
    socket.connect(endpoint).await?;
    socket.send(key.as_bytes()).await?;
    let length = timeout(REPLY_WITHIN, socket.recv(&mut reply)).await??;
    Ok(String::from_utf8_lossy(&reply[..length]).into_owned())
}
