//! The processes of one service, and a router that calls them.

use std::{
    collections::{BTreeMap, VecDeque},
    io::{self, BufRead as _, BufReader},
    process::{ChildStdin, Command, Stdio},
    time::Duration,
};

use api_client::{Route, Router, shards::shard_of};
use futures::future::try_join_all;
use harness::{Mesh, Running};
use tokio::{net::UdpSocket, time::timeout};

use crate::{
    Error, Result,
    service::{call_error, new_client},
};

const PEERS: usize = 5;
const SHARDS: u32 = 500;
/// A peer counts as filled with this many shards.
const SHARDS_MIN: usize = 90;
const PATIENCE: Duration = Duration::from_secs(60);
/// The time after which a lost datagram is sent again.
const REPLY_WITHIN: Duration = Duration::from_secs(1);

/// The SDK of a service's peers.
#[derive(Debug, Clone, Copy, clap::ValueEnum)]
pub enum Sdk {
    Rust,
    Python,
}

/// The options with which peers join.
#[derive(Clone, Copy)]
pub(super) struct Terms {
    pub lease_s: u64,
    pub restart_wait_s: u64,
}

/// A peer's process. Dropping it kills it.
pub(super) struct Process {
    pub name: String,
    pub process: Running,
    _input: ChildStdin,
}

pub(super) struct Fleet<'a> {
    mesh: &'a Mesh,
    service: String,
    sdk: Sdk,
    terms: Terms,
    router: Router,
    /// One key of each shard.
    keys: Vec<String>,
    /// The running peers, oldest first.
    peers: VecDeque<Process>,
    starts: usize,
}

impl<'a> Fleet<'a> {
    pub async fn start(mesh: &'a Mesh, service: String, sdk: Sdk, terms: Terms) -> Result<Self> {
        let create = format!("namespaces create {service} --service {service} --shards {SHARDS} --yes --wait");
        mesh.mesh(create.split(' ')).ok()?;
        let router = Router::connect(&service).client(new_client(mesh)?).await;
        let keys = (0..SHARDS * 20).map(|number| format!("key-{number}"));
        let keys: BTreeMap<u32, String> = keys.map(|key| (shard_of(key.as_bytes(), SHARDS), key)).collect();
        let mut fleet = Self {
            mesh,
            service,
            sdk,
            terms,
            router: router.map_err(call_error("loading the map"))?,
            keys: keys.into_values().collect(),
            peers: VecDeque::new(),
            starts: 0,
        };
        fleet.fill_up()?;
        Ok(fleet)
    }

    /// Starts peers under new names until there are five.
    pub fn fill_up(&mut self) -> Result<()> {
        (self.peers.len()..PEERS).try_for_each(|_| self.add(None))
    }

    /// Starts a peer, and returns once it is about to join.
    pub fn add(&mut self, name: Option<String>) -> Result<()> {
        self.starts += 1;
        let name = name.unwrap_or_else(|| format!("{}-{}", self.service, self.starts));
        let bench = self.mesh.programs().path("meshkit-bench");
        let (program, argument) = match self.sdk {
            Sdk::Rust => (bench.clone(), "recovery-peer".into()),
            Sdk::Python => (
                harness::root().join("scripts/python.sh"),
                harness::root().join("bench/python/recovery_peer.py"),
            ),
        };
        // The Rust SDK starts `mesh sentinel`.
        let mut search_path = bench.with_file_name("").into_os_string();
        search_path.push(":");
        search_path.push(std::env::var_os("PATH").unwrap_or_default());
        let mut command = Command::new(program);
        command
            .arg(argument)
            .args([
                self.service.clone(),
                self.terms.lease_s.to_string(),
                self.terms.restart_wait_s.to_string(),
            ])
            .env("PATH", search_path)
            .env("MESH_CONTEXT", self.mesh.context("read"))
            .env("MESH_TOKEN", self.mesh.service_token(&self.service)?)
            .env("MESH_PEER_NAME", &name)
            .env("MESH_RUN_DIR", self.mesh.scratch().join(&self.service))
            .stdin(Stdio::piped())
            .stdout(Stdio::piped());
        let mut process = Running::start(command)?;
        let (input, output) = process.pipes()?;
        if BufReader::new(output).lines().next().is_none() {
            return Err(Error::Invalid(format!("peer {name} has exited at its start")));
        }
        self.peers.push_back(Process {
            name,
            process,
            _input: input,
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

    /// Waits until every peer has about its share, and serves it.
    pub async fn wait_until_even(&self) -> Result<()> {
        let even = async {
            while self
                .peers
                .iter()
                .any(|peer| self.keys_of(std::slice::from_ref(peer)).len() < SHARDS_MIN)
            {
                tokio::time::sleep(REPLY_WITHIN / 4).await;
            }
        };
        timeout(PATIENCE, even).await.map_err(|_| Error::Timeout {
            what: "every peer to have its share".to_owned(),
            seconds: PATIENCE.as_secs(),
        })?;
        for keys in self.keys.chunks(SHARDS_MIN) {
            self.call_all(keys).await?;
        }
        Ok(())
    }

    /// Calls the owners of all keys at once, until each has served its key.
    pub async fn call_all(&self, keys: &[String]) -> Result<()> {
        let calls = keys
            .iter()
            .map(|key| self.router.call_within(PATIENCE, key, move |route| ask(route, key)));
        try_join_all(calls)
            .await
            .map(drop)
            .map_err(call_error("calling an owner"))
    }
}

async fn ask(route: Route, key: &str) -> io::Result<()> {
    let (socket, mut reply) = (UdpSocket::bind("127.0.0.1:0").await?, [0; 3]);
    socket
        .connect(route.endpoints().first().map_or("", String::as_str))
        .await?;
    socket.send(key.as_bytes()).await?;
    timeout(REPLY_WITHIN, socket.recv(&mut reply)).await??;
    (&reply == b"yes")
        .then_some(())
        .ok_or_else(|| io::Error::other("not the owner"))
}
