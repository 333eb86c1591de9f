//! Rolling restart and growth of a fleet of real peer processes (`api/client/examples/peer.rs`).
//!
//! `MESHKIT_TEST_PAUSE=10s` keeps each stopped peer away for that long. With `--nocapture` the test prints the longest time that
//! a shard was unserved. It also prints the time until the sixth peer was within 10 % of the mean.

use std::{
    collections::BTreeMap,
    fs::{self, File},
    time::{Duration, Instant},
};

use api_client::Client;
use harness::{
    Mesh, Options, Running, SOON,
    api::{
        audit::verify_audit,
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

pub(crate) const NAMESPACE: &str = "orders";
/// The deadline for filling a peer on a busy machine.
const FILL_WITHIN: Duration = Duration::from_secs(90);

/// One line of a peer's output.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct LogLine {
    at: Duration,
    peer: String,
    verb: String,
    shard: String,
    details: Vec<String>,
}

pub(crate) struct ExamplePeers<'a> {
    mesh: &'a Mesh,
    sdk: Client,
    shards: u32,
    pub processes: BTreeMap<String, Running>,
}

pub(crate) fn endpoint(peer: &str) -> String {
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

    fn add(&mut self, peer: &str) {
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

    fn presence(&self, peer: &str) -> v1::Presence {
        let list = wait(self.sdk.list_presence(Default::default())).unwrap().message;
        list.items.into_iter().find(|item| item.peer == peer).unwrap()
    }

    /// Waits until a peer owns the mean number of shards, within 10 %.
    fn wait_filled(&self, peer: &str) {
        let peers = u32::try_from(self.processes.len()).unwrap();
        let filled = || (self.presence(peer).shards * peers).abs_diff(self.shards) <= self.shards / 10;
        if let Err(error) = wait_until(FILL_WITHIN, "a filled peer", filled) {
            let explanation = self.mesh.mesh(["shards", "rebalance", "explain"]);
            panic!("{error}: {:?}\n{explanation:?}", self.presence(peer));
        }
    }

    fn wait_served(&self) {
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
    fn log(&self) -> Vec<LogLine> {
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

/// Checks that no shard had two owners, and that each new owner was told the previous one. Returns the unserved gaps, sorted.
fn check_moves(log: &[LogLine]) -> Vec<Duration> {
    let (mut owners, mut sources, mut gaps) = (BTreeMap::new(), BTreeMap::new(), Vec::new());
    let mut stops: BTreeMap<&String, &LogLine> = BTreeMap::new();
    for line in log {
        match line.verb.as_str() {
            "copy" => drop(sources.insert((&line.shard, &line.peer), &line.details)),
            "stop" => {
                assert_eq!(owners.remove(&line.shard), Some(&line.peer), "{line:?}");
                stops.insert(&line.shard, line);
            }
            "start" => {
                assert_eq!(owners.insert(&line.shard, &line.peer), None, "two owners: {line:?}");
                let Some(stop) = stops.remove(&line.shard) else {
                    continue;
                };
                assert_eq!(stop.details[1], "Moving", "not handed over: {stop:?}");
                gaps.push(line.at - stop.at);
                // A cancelled move restarts the shard on the same peer.
                if stop.peer != line.peer {
                    let expected = vec![stop.peer.clone(), endpoint(&stop.peer)];
                    assert_eq!(sources.remove(&(&line.shard, &line.peer)), Some(&expected));
                }
            }
            _ => {}
        }
    }
    gaps.sort();
    gaps
}

#[test]
fn rolling_restart_hands_every_shard_over_and_a_sixth_peer_is_filled() {
    let pause = std::env::var("MESHKIT_TEST_PAUSE").unwrap_or_else(|_| "200ms".to_owned());
    let pause = api_client::duration::parse(&pause).unwrap();
    let mesh = Mesh::start(Options::default()).unwrap();
    mesh.mesh(["config", "set", "rebalance.ramp=0s", "--yes"]).ok().unwrap();
    let peers = ["p1", "p2", "p3", "p4", "p5", "p6"];
    let mut fleet = ExamplePeers::new(&mesh, &peers[..5], 320);
    wait_until(SOON, "recorded load", || fleet.presence("p1").hottest.len() == 16).unwrap();

    for peer in &peers[..5] {
        let signalled = Instant::now();
        fleet.stop(&[peer]);
        assert_eq!(fleet.presence(peer).shards, 0, "{peer} exited with shards");
        let handed_over = signalled.elapsed();
        std::thread::sleep(pause);
        let started = Instant::now();
        fleet.start(peer);
        fleet.wait_filled(peer);
        eprintln!(
            "{peer}: handed over in {handed_over:.1?}, refilled in {:.1?}",
            started.elapsed()
        );
    }
    let started = Instant::now();
    fleet.add("p6");
    fleet.wait_filled("p6");
    eprintln!(
        "p6: within 10 % of the mean in {:.1?} (target: at most 30s)",
        started.elapsed()
    );
    fleet.wait_served();
    // The logs are consistent with each other only after all processes have ended.
    fleet.stop(&peers);

    let gaps = check_moves(&fleet.log());
    let (moves, median, longest) = (gaps.len(), gaps[gaps.len() / 2], gaps[gaps.len() - 1]);
    eprintln!("{moves} moves; unserved gap: median {median:.1?}, longest {longest:.1?} (target: at most 500ms)");
    verify_audit(&mesh);
}
