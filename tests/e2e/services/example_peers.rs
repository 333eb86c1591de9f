//! Real peer processes (`api/client/examples/peer.rs`) that serve one namespace.

use std::{
    collections::BTreeMap,
    fs::{self, File},
    time::Duration,
};

use api_client::Client;
use harness::{
    Mesh, Running, SOON,
    api::{
        clients::{client, wait},
        credentials::peer_token,
        nodes::admin,
        records::finished,
    },
    wait_until,
};
use proto::v1::{self, presence::Condition};
use rustix::process::Signal;
use serde_json::json;

pub const NAMESPACE: &str = "orders";
/// The deadline for filling a peer on a busy machine.
const FILL_WITHIN: Duration = Duration::from_secs(90);

/// One line of a peer's output.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct LogLine {
    pub at: Duration,
    pub peer: String,
    pub verb: String,
    pub shard: String,
    pub details: Vec<String>,
}

pub struct ExamplePeers<'a> {
    mesh: &'a Mesh,
    sdk: Client,
    shards: u32,
    pub processes: BTreeMap<String, Running>,
}

pub fn endpoint(peer: &str) -> String {
    format!("{peer}.example:7000")
}

impl<'a> ExamplePeers<'a> {
    /// Starts the peers, creates the namespace, and waits until all its shards are served.
    pub fn new(mesh: &'a Mesh, peers: &[&str], shards: u32) -> Self {
        let mut fleet = Self {
            mesh,
            sdk: client(mesh, "admin"),
            shards,
            processes: BTreeMap::new(),
        };
        peers.iter().for_each(|peer| fleet.add(peer));
        let alive = |peer: &&str| fleet.presence(peer).health() == v1::peer::Health::Alive;
        wait_until(SOON, "live peers", || peers.iter().all(alive)).unwrap();
        let request = v1::CreateNamespaceRequest {
            id: NAMESPACE.to_owned(),
            shards,
            ..Default::default()
        };
        let created = wait(fleet.sdk.create_namespace(request)).unwrap().message;
        finished(mesh, &created.operation);
        fleet.wait_served();
        fleet
    }

    pub fn add(&mut self, peer: &str) {
        let request = json!({ "id": peer, "endpoints": [endpoint(peer)] });
        admin(self.mesh).call("RegisterPeer", request).ok();
        self.start(peer);
    }

    pub fn start(&mut self, peer: &str) {
        let path = self.mesh.scratch().join(format!("{peer}.out"));
        let mut command = self.mesh.programs().command("examples/peer");
        command
            .arg(peer)
            .env("MESH_CONTEXT", self.mesh.context("read"))
            .env("MESH_TOKEN", peer_token(self.mesh, peer).trim())
            .stdout(File::options().create(true).append(true).open(path).unwrap());
        self.processes
            .insert(peer.to_owned(), Running::start_needed(peer, command).unwrap());
    }

    /// Sends SIGTERM to all these peers, and waits for their exit.
    pub fn stop(&mut self, peers: &[&str]) {
        for peer in peers {
            self.processes.get_mut(*peer).unwrap().signal(Signal::TERM).unwrap();
        }
        for peer in peers {
            assert!(self.processes.get_mut(*peer).unwrap().wait(SOON).unwrap().success());
            // The last two heartbeats may be in flight together, and arrive in either order.
            let last = self.presence(peer).condition();
            std::assert_matches!(last, Condition::Leaving | Condition::HandingOver);
        }
    }

    pub fn presence(&self, peer: &str) -> v1::Presence {
        let list = wait(self.sdk.list_presence(Default::default())).unwrap().message;
        list.items.into_iter().find(|item| item.peer == peer).unwrap()
    }

    /// Waits until a peer owns the mean number of shards, within 10 %.
    pub fn wait_filled(&self, peer: &str) {
        let peers = u32::try_from(self.processes.len()).unwrap();
        let filled = || (self.presence(peer).shards * peers).abs_diff(self.shards) <= self.shards / 10;
        if let Err(error) = wait_until(FILL_WITHIN, "a filled peer", filled) {
            let explanation = self.mesh.mesh(["shards", "rebalance", "explain"]);
            panic!("{error}: {:?}\n{explanation:?}", self.presence(peer));
        }
    }

    pub fn wait_served(&self) {
        let served = || {
            let log = self.log();
            let count = |verb| log.iter().filter(|line| line.verb == verb).count();
            count("start") == count("stop") + self.shards as usize
        };
        wait_until(SOON, "all shards served", served).unwrap();
    }

    /// Returns the reason for each stop of a shard so far.
    pub fn stop_reasons(&self) -> Vec<String> {
        let stops = self.log().into_iter().filter(|line| line.verb == "stop");
        stops.map(|line| line.details[1].clone()).collect()
    }

    /// Returns the output of all peers in order of time.
    pub fn log(&self) -> Vec<LogLine> {
        let mut lines = Vec::new();
        for peer in self.processes.keys() {
            let text = fs::read_to_string(self.mesh.scratch().join(format!("{peer}.out"))).unwrap();
            for line in text.split_inclusive('\n').filter(|line| line.ends_with('\n')) {
                let mut words = line.split_whitespace().map(str::to_owned);
                lines.push(LogLine {
                    at: Duration::from_micros(words.next().unwrap().parse().unwrap()),
                    peer: peer.clone(),
                    verb: words.next().unwrap(),
                    shard: words.next().unwrap(),
                    details: words.collect(),
                });
            }
        }
        lines.sort();
        lines
    }
}
