//! The audit files across a seeding that cuts history.

#![allow(clippy::unwrap_used)]

use raft::testing::identity;
use statemachine::cluster::{Command, FenceCause, NodeFacts};
use statemachine::{ClusterId, FEATURE_LEVEL, NodeId, RestoreMesh, Stamp, TimelineId};
use tokio::time::{Instant, sleep};

use super::tests::{kinds, mesh, note, propose};
use super::*;

#[tokio::test]
async fn seeding_that_cuts_history_is_written_as_a_fork_without_a_new_unit() {
    let deadline = Instant::now() + Duration::from_secs(30);
    let (node, disks) = mesh().await;
    // The source starts from a copy of the node's disks, and continues under another cluster's timeline.
    let network = raft::testing::Network::default();
    let source = raft::testing::start_node(&network, 1, disks.fork().open(), raft::testing::config())
        .await
        .unwrap();
    source.wait_recovered(deadline).await.unwrap();
    let restore = RestoreMesh {
        mesh: identity(1).mesh,
        cluster: ClusterId::new("c2").unwrap(),
        timeline: TimelineId(8),
    };
    propose(&source, restore.into()).await;

    let directory = tempfile::tempdir().unwrap();
    let log = Log::open(directory.path(), 1 << 20, 1).unwrap();
    let _running = log.start(node.clone(), &mut Registry::default());
    let written = async |count| loop {
        let text = std::fs::read(directory.path().join("audit-00000001.jsonl")).unwrap_or_default();
        if text.ends_with(b"\n") && kinds(&text).len() >= count {
            return kinds(&text);
        }
        assert!(Instant::now() < deadline, "fewer than {count} lines");
        sleep(Duration::from_millis(10)).await;
    };
    propose(&node, note()).await;
    propose(&node, note()).await;
    written(3).await;

    let (stamp, term) = (Stamp::default(), source.view().state().mesh.term());
    let facts = NodeFacts {
        api: String::new(),
        raft: String::new(),
        version: String::new(),
        feature_level: FEATURE_LEVEL,
        incarnation: Default::default(),
    };
    let describe = Command::DescribeNode {
        stamp,
        cluster: identity(1).cluster,
        node: NodeId(1),
        facts,
    };
    for command in [
        describe,
        Command::Fence {
            stamp,
            term,
            cause: FenceCause::Recovered,
        },
    ] {
        node.propose_cluster(command, deadline).await.unwrap();
    }
    let (mut backup, mut seeder) = (source.backup().await.unwrap(), node.seeder());
    while let Some(bytes) = backup.next().await.unwrap() {
        seeder.push(&bytes, deadline).await.unwrap();
    }
    seeder.finish(deadline).await.unwrap();
    assert_eq!(
        written(5).await[3..],
        [("fork".to_owned(), 1), ("record".to_owned(), 2)]
    );
}
