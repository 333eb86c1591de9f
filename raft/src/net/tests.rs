//! Tests the node-to-node port with hand-written messages from members and non-members.

mod keys;
mod senders;
mod snapshots;
mod strangers;
mod versions;
mod votes;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use statemachine::{
    ClusterId, Command, Conditions, InitMesh, MeshId, NodeId, Origin, PeerId, RegisterPeer, Request, TimelineId,
    record::{Attributes, PeerSpec},
};
use tokio::time::Instant;

use crate::net::NetError;
use crate::net::incarnation::NodeVerifier;
use crate::net::link::{Dialer, Link};
use crate::net::message::{Lane, Message};
use crate::net::refused_by::RefusedBy;
use crate::testing::{Disks, Network, SystemClock, endpoint, identity, start_node};
use crate::types::{LogIdRow, VoteRow};
use crate::{Config, Endpoint, Error, Handle};

/// Timeout that allows for an election on a slow machine.
const SOON: Duration = Duration::from_secs(20);

fn soon() -> Instant {
    Instant::now() + SOON
}

fn request(command: Command) -> Request {
    let origin = Origin {
        actor: "alice".into(),
        node: NodeId(1),
        ..Origin::default()
    };
    Request {
        origin,
        conditions: Conditions::default(),
        command,
    }
}

fn cluster() -> ClusterId {
    ClusterId::new("c1").unwrap()
}

fn register(n: usize) -> Request {
    let spec = PeerSpec {
        cluster: cluster(),
        role: "worker".into(),
        region: "eu".into(),
        zone: "a".into(),
        endpoints: vec!["127.0.0.1:9000".into()],
        labels: Attributes::new(),
        metadata: Attributes::new(),
        weight: 100,
    };
    let id = PeerId::new(&format!("p{n}")).unwrap();
    request(RegisterPeer { id, spec }.into())
}

/// Nodes in this process.
struct World {
    network: Network,
    config: Config,
    disks: BTreeMap<u64, Disks>,
    nodes: BTreeMap<u64, Handle>,
}

impl World {
    /// Starts `n` voters, waits for a leader, and initializes the mesh.
    async fn start(n: u64, config: Config) -> Self {
        Self::start_at(statemachine::FEATURE_LEVEL, n, config).await
    }

    /// Like [`World::start`], at a feature level.
    async fn start_at(feature_level: u32, n: u64, config: Config) -> Self {
        let mut world = Self {
            network: Network::default(),
            config,
            disks: BTreeMap::new(),
            nodes: BTreeMap::new(),
        };
        for node in 1..=n {
            world.boot(node).await;
        }
        let members = (1..=n).map(|node| (NodeId(node), endpoint(node))).collect();
        world.nodes[&1].initialize(members, soon()).await.unwrap();
        let init = InitMesh {
            mesh: MeshId::new("m1").unwrap(),
            cluster: cluster(),
            timeline: TimelineId(7),
            settings: BTreeMap::new(),
            feature_level,
        };
        world.propose(request(init.into())).await;
        let can_vote = |node: &Handle| !node.status().recovering;
        until("every node can vote", || world.nodes.values().all(can_vote)).await;
        world
    }

    /// Starts a node on its existing disks.
    async fn boot(&mut self, node: u64) {
        let engines = self.disks.entry(node).or_default().open();
        let handle = start_node(&self.network, node, engines, self.config.clone()).await;
        self.nodes.insert(node, handle.unwrap());
    }

    async fn stop(&mut self, node: u64) {
        let handle = self.nodes.remove(&node).unwrap();
        handle.shutdown(Duration::from_secs(10)).await.unwrap();
    }

    async fn leader(&self) -> Handle {
        let deadline = soon();
        loop {
            let leads = |handle: &&Handle| handle.status().is_leader() && handle.status().quorum.ok;
            if let Some(leader) = self.nodes.values().find(leads) {
                return leader.clone();
            }
            assert!(Instant::now() < deadline, "no leader");
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }

    /// Returns the ids of the other nodes.
    fn besides(&self, leader: &Handle) -> Vec<u64> {
        let all = self.nodes.keys().copied();
        all.filter(|node| *node != leader.node().0).collect()
    }

    async fn propose(&self, request: Request) {
        let deadline = soon();
        loop {
            match self.leader().await.propose(request.clone(), deadline).await {
                Ok(_) => return,
                Err(Error::NotLeader { .. } | Error::Unavailable { .. }) => {
                    tokio::time::sleep(Duration::from_millis(20)).await;
                }
                Err(error) => panic!("{error}"),
            }
        }
    }

    /// Opens a connection to node `to`, with the certificate of node `from`.
    fn speak(&self, from: u64, to: u64, lane: Lane) -> Line {
        Line::new(&self.network, from, to, &endpoint(to), lane)
    }
}

/// A test's connection between two nodes, separate from the nodes' own.
struct Line(Link);

impl Line {
    fn new(network: &Network, from: u64, to: u64, at: &Endpoint, lane: Lane) -> Self {
        Self(Link::new(dialer(network, from), to, at.clone(), lane))
    }

    async fn ask(&self, message: Message, parts: Vec<Bytes>) -> Result<Message, NetError> {
        let conn = self.0.conn(soon()).await?;
        conn.request(message, parts, soon()).await
    }

    /// Returns true if the vote or pre-vote is granted.
    async fn gets_vote(&self, pre: bool, vote: VoteRow, last: Option<LogIdRow>) -> bool {
        let transfer = false;
        let ask = Message::Vote {
            pre,
            vote,
            last,
            transfer,
        };
        match self.ask(ask, Vec::new()).await.unwrap() {
            Message::Voted { granted, .. } => granted,
            other => panic!("{other:?}"),
        }
    }
}

fn dialer(network: &Network, from: u64) -> Arc<Dialer> {
    let own = identity(from);
    let dialer = Dialer {
        dial: network.dialer(Some(&own.uri_of(own.node))),
        own,
        clock: Arc::new(SystemClock::default()),
        limits: crate::net::Limits::default(),
        refused_by: RefusedBy::new(),
        verifier: NodeVerifier::default(),
        runtime: tokio::runtime::Handle::current(),
    };
    Arc::new(dialer)
}

#[tokio::test]
async fn link_dials_although_the_runtime_of_its_first_user_is_stuck() {
    let network = Network::default();
    let dialer = dialer(&network, 1);
    let stuck = tokio::runtime::Builder::new_current_thread().build().unwrap();
    let link = {
        let _in_runtime = stuck.enter();
        Link::new(dialer, 2, endpoint(2), Lane::Control)
    };
    stuck.shutdown_background();
    assert!(link.conn(soon()).await.is_err(), "no node listens");
    assert!(network.dial_count(&identity(1).uri_of(NodeId(1)), &endpoint(2).raft) > 0);
}

/// Waits until a condition holds.
async fn until(what: &str, mut so: impl FnMut() -> bool) {
    let deadline = soon();
    while !so() {
        assert!(Instant::now() < deadline, "not in time: {what}");
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}
