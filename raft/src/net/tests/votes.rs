//! Tests that votes are denied if they would break a leader's lease or lose acknowledged entries.

use std::time::Duration;

use tokio::time::Instant;

use super::{World, register, soon, until};
use crate::net::message::Lane;
use crate::testing::{Disks, config, endpoint};
use crate::types::{LogIdRow, VoteRow};
use crate::{Config, Consistency, Handle, Role};

/// Returns the vote of a candidate in a new term.
fn candidate(node: u64, term: u64) -> VoteRow {
    VoteRow {
        term,
        node,
        committed: false,
    }
}

/// Returns a log id beyond any real log.
fn long(term: u64) -> Option<LogIdRow> {
    Some(LogIdRow { term, index: 1 << 40 })
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn restarted_node_does_not_vote_until_lease_expires() {
    let lease = Duration::from_secs(3);
    let config = Config {
        election_timeout_max: lease,
        ..config()
    };
    let mut world = World::start(3, config).await;
    world.propose(register(1)).await;
    let leader = world.leader().await;
    let (term, followers) = (leader.status().term, world.besides(&leader));
    let (restarted, other) = (followers[0], followers[1]);
    let old = leader.node().0;
    drop(leader);
    for node in [restarted, other, old] {
        world.stop(node).await;
    }
    // The node runs alone, so no leader renews a lease. Only the wait after a restart keeps it from voting.
    for pre in [true, false] {
        let began = Instant::now();
        world.boot(restarted).await;
        let line = world.speak(other, restarted, Lane::Control);
        let asked = candidate(other, term + 10);
        let mut refused = 0;
        while !line.gets_vote(pre, asked, long(term)).await {
            refused += 1;
            assert!(began.elapsed() < lease * 5, "it never votes again");
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        assert!(refused > 0, "it was not asked in time");
        let after = began.elapsed();
        assert!(after >= lease, "pre-vote {pre}: granted {after:?} after its start");
        world.stop(restarted).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn restarted_node_does_not_vote_before_it_has_read_its_log() {
    let mut world = World::start(1, config()).await;
    world.stop(1).await;
    world.config.election_timeout_max = Duration::from_secs(60);
    world.boot(1).await;
    let recovery = &world.nodes[&1].node.recovery;
    let denial = recovery.vote_denial_reason(false, None, Some(9), false).await;
    assert!(denial.unwrap().is_some());
}

/// openraft's own lease is longer, since it cannot follow the round trips.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn follower_votes_only_after_leader_lease_expires() {
    let mut world = World::start(3, config()).await;
    world.propose(register(1)).await;
    let leader = world.leader().await;
    let (old, term) = (leader.node().0, leader.status().term);
    let followers = world.besides(&leader);
    let (asked, other) = (followers[0], followers[1]);
    let line = world.speak(other, asked, Lane::Control);
    for pre in [true, false].repeat(5) {
        assert!(!line.gets_vote(pre, candidate(other, term + 10), long(term)).await);
    }
    assert_eq!(leader.status().term, term, "the term is unchanged");
    drop(leader);
    world.stop(other).await;
    let last_heard = Instant::now();
    world.stop(old).await;
    until_granted(&line, candidate(other, term + 10), long(term)).await;
    let (after, lease) = (last_heard.elapsed(), world.config.election_timeout_max);
    assert!(after >= lease, "{after:?}");
    assert!(
        after < crate::consensus::timing::unconfirmed_after_max(lease),
        "{after:?}"
    );
}

async fn until_granted(line: &super::Line, vote: VoteRow, last: Option<LogIdRow>) {
    let deadline = soon();
    while !line.gets_vote(false, vote, last).await {
        assert!(Instant::now() < deadline, "it never votes again");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

/// A leader that serves lease reads relies on every follower that acknowledges it. So no acknowledgement may come
/// between the last-contact check and the resulting vote.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_message_of_a_leader_is_answered_while_a_vote_is_decided() {
    let world = World::start(3, config()).await;
    let leader = world.leader().await;
    let heard = world.besides(&leader).into_iter().map(|node| {
        let node = &world.nodes[&node].node;
        node.campaign.leader_contact.clone()
    });
    let heard: Vec<_> = heard.collect();
    let ballots = futures::future::join_all(heard.iter().map(|heard| heard.lock_votes())).await;
    until("the leader loses its quorum", || !leader.status().quorum.ok).await;
    drop(ballots);
    until("they answer again", || leader.status().quorum.ok).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_has_not_recovered_neither_votes_nor_campaigns() {
    let mut world = World::start(3, config()).await;
    for n in 0..20 {
        world.propose(register(n)).await;
    }
    let leader = world.leader().await;
    let followers = world.besides(&leader);
    let (wiped, other) = (followers[0], followers[1]);
    let (old, term) = (leader.node().0, leader.status().term);
    world.stop(wiped).await;
    world.disks.insert(wiped, Disks::default());
    // The leader replicates to the node, but the node cannot request a read index to finish recovery.
    world.network.cut(&endpoint(old).raft);
    world.boot(wiped).await;
    let last = leader.status().last_log_index;
    until("it is filled", || world.nodes[&wiped].status().applied_index >= last).await;
    world.stop(other).await;
    drop(leader);
    world.stop(old).await;

    does_nothing(&world, wiped, other, term).await;
    // The recovery state is on disk, so it survives a restart.
    world.stop(wiped).await;
    world.boot(wiped).await;
    does_nothing(&world, wiped, other, term).await;

    // Once the node reaches a leader with the acknowledged entries, it recovers and can vote.
    world.network.restore(&endpoint(old).raft);
    world.boot(old).await;
    world.boot(other).await;
    world.propose(register(100)).await;
    let filled = world.nodes[&wiped].clone();
    let view = filled.read(Consistency::Linearizable, soon()).await.unwrap();
    assert_eq!(view.state().mesh.peer_count(), 21);
    until("it has recovered", || !filled.status().recovering).await;
    let leads = world.leader().await.node().0;
    assert_ne!(leads, wiped, "its log was the shortest");
    world.stop(leads).await;
    // Each of the two remaining nodes needs the other's vote.
    world.propose(register(101)).await;
}

/// Checks that a node neither grants a vote nor campaigns, for longer than any lease and election.
async fn does_nothing(world: &World, wiped: u64, other: u64, term: u64) {
    let node: &Handle = &world.nodes[&wiped];
    until("it has read its vote", || node.status().term > 0).await;
    let before = node.status().term;
    let line = world.speak(other, wiped, Lane::Control);
    let election = world.config.election_timeout_max * 2;
    let until = Instant::now() + election * 2;
    while Instant::now() < until {
        for pre in [true, false] {
            let granted = line.gets_vote(pre, candidate(other, term + 10), long(term)).await;
            assert!(!granted, "pre-vote {pre}");
        }
        assert_ne!(node.status().role, Role::Candidate);
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    assert_eq!(node.status().term, before, "it campaigned");
    assert!(node.status().recovering);
}
