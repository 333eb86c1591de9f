//! Tests senders that the receiver does not know: non-members, and members added while the receiver was down.

use std::time::Duration;

use statemachine::cluster::{self, Incarnation, NodeFacts};
use statemachine::{FEATURE_LEVEL, Hash, NodeId, Stamp};

use super::senders::spoken_for;
use super::{Line, World, cluster, register, soon, until};
use crate::RefusalCode;
use crate::net::NetError;
use crate::net::message::{Lane, Message};
use crate::testing::{config, endpoint};

/// Starts `n` voters with a non-empty cluster audit chain.
async fn world_at(feature_level: u32, n: u64) -> World {
    let world = World::start_at(feature_level, n, config()).await;
    let described = cluster::Command::DescribeNode {
        stamp: Stamp::default(),
        cluster: cluster(),
        node: NodeId(1),
        facts: NodeFacts {
            api: "https://api-1:1".into(),
            raft: "raft-1:1".into(),
            version: "1".into(),
            feature_level,
            incarnation: Incarnation::default(),
        },
    };
    world.leader().await.propose_cluster(described, soon()).await.unwrap();
    until("every node has applied it", || {
        let mut nodes = world.nodes.values();
        nodes.all(|node| node.view().state().cluster.audit_head().1 > 0)
    })
    .await;
    world
}

/// Returns all messages that only leaders and candidates send.
fn leading(node: u64, term: u64) -> Vec<(Lane, Message)> {
    let current = crate::net::golden::current();
    let begin = (Lane::Snapshot, Message::SnapshotBegin { current });
    spoken_for(node, term).into_iter().chain([begin]).collect()
}

async fn refused(line: &Line, message: Message) {
    let what = format!("{message:?}");
    match line.ask(message, Vec::new()).await {
        Err(NetError::Refused { code, detail }) => {
            assert_eq!(code, RefusalCode::NotAMember, "{what}");
            assert!(detail.contains("node 9 is not a member"), "{detail}");
        }
        other => panic!("{what}: {other:?}"),
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_certified_node_that_was_never_invited_cannot_write_the_log() {
    // The lowest level that a release has stored, and the highest.
    for feature_level in [2, FEATURE_LEVEL] {
        assert_stranger_is_refused(&world_at(feature_level, 1).await).await;
    }
}

async fn assert_stranger_is_refused(world: &World) {
    let node = &world.nodes[&1];
    let before = node.status();
    for (lane, message) in leading(9, before.term + 50) {
        let counted = node.refusals().get(RefusalCode::NotAMember);
        refused(&world.speak(9, 1, lane), message).await;
        assert_eq!(node.refusals().get(RefusalCode::NotAMember), counted + 1);
    }
    // Forged proofs: for the empty chain, for an existing entry, and for a missing entry.
    for sequence in [0, 1, u64::MAX] {
        let line = world.speak(9, 1, Lane::Control);
        let proof = super::super::vouch::proof(Hash::default(), sequence, NodeId(9), NodeId(1));
        refused(&line, Message::Vouch { sequence, proof }).await;
    }
    let after = node.status();
    assert_eq!((after.term, after.role), (before.term, before.role), "nothing changed");
    world.propose(register(1)).await;
}

impl World {
    /// Starts a new node and makes it a voter.
    async fn add(&mut self, node: u64) {
        self.boot(node).await;
        let leader = self.leader().await;
        leader.add_learner(NodeId(node), endpoint(node), soon()).await.unwrap();
        leader.add_voter(NodeId(node), soon()).await.unwrap();
    }

    async fn lead(&self, node: u64) {
        let leader = self.leader().await;
        leader.transfer_leadership(Some(NodeId(node)), soon()).await.unwrap();
        until("it leads", || self.nodes[&node].status().is_leader()).await;
    }

    async fn remove(&mut self, node: u64) {
        let leader = self.leader().await;
        let removed = leader.remove_node(NodeId(node), "alice".into(), "old".into(), true, soon());
        removed.await.unwrap();
        self.nodes
            .remove(&node)
            .unwrap()
            .shutdown(Duration::from_secs(10))
            .await
            .ok();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn returning_follower_accepts_leader_added_while_it_was_down() {
    let mut world = world_at(FEATURE_LEVEL, 3).await;
    let old = world.leader().await.node().0;
    let away = world.besides(&world.leader().await)[0];
    world.stop(away).await;
    world.add(4).await;
    world.lead(4).await;
    world.stop(old).await;
    // The quorum is three of four voters, so nothing commits without the node that was down.
    world.boot(away).await;
    world.propose(register(1)).await;
    let follower = &world.nodes[&away];
    until("it knows the new member", || {
        follower.status().members.iter().any(|member| member.node == NodeId(4))
    })
    .await;
    assert_eq!(follower.refusals().get(RefusalCode::NotAMember), 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_follower_comes_back_after_all_others_were_replaced() {
    let mut world = world_at(FEATURE_LEVEL, 3).await;
    let leader = world.leader().await;
    let (old, followers) = (leader.node().0, world.besides(&leader));
    drop(leader);
    world.stop(followers[0]).await;
    world.add(4).await;
    world.add(5).await;
    world.remove(followers[1]).await;
    world.lead(4).await;
    world.remove(old).await;
    world.boot(followers[0]).await;
    let back = world.nodes[&followers[0]].clone();
    until("it knows the members of today", || {
        let members: Vec<u64> = back.status().members.iter().map(|member| member.node.0).collect();
        members == [followers[0], 4, 5]
    })
    .await;
    // A new node first receives old log entries, which name only one current member, and not the leader.
    world.add(6).await;
    assert_eq!(world.nodes[&6].refusals().get(RefusalCode::NotAMember), 0);
    // The returned node counts again, so one of the four voters may stop.
    world.stop(5).await;
    world.propose(register(1)).await;
}
