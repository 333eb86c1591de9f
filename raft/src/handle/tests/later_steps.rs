//! Removals that fail after their first entry was committed.

use std::pin::pin;
use std::time::Duration;

use statemachine::NodeId;
use tokio::time::sleep;

use super::{cluster_with, leader, remove, soon};
use crate::testing::{Disks, Network, config};
use crate::{Config, Status, Threads};

/// Removes node 3, and moves leadership as soon as `is_reached` holds. Returns the error, after checking that its
/// remedy works.
async fn interrupt_removal(is_reached: fn(&Status) -> bool) -> String {
    let disks: [Disks; 3] = Default::default();
    let inline = Config {
        threads: Threads::Inline,
        ..config()
    };
    let nodes = cluster_with(&Network::default(), &disks, inline).await;
    sleep(Duration::from_secs(3)).await;
    let mut removal = pin!(remove(&nodes[0], NodeId(3), "alice"));
    // The removal takes its next step only when it is polled.
    while !is_reached(&nodes[0].status()) {
        assert!(futures::poll!(&mut removal).is_pending());
        sleep(Duration::from_millis(100)).await;
    }
    nodes[0].transfer_leadership(Some(NodeId(2)), soon()).await.unwrap();
    let error = removal.await.unwrap_err();
    assert!(error.maybe_applied(), "{error}");

    sleep(Duration::from_secs(1)).await;
    let successor = leader(&nodes[..2]).await;
    remove(&successor, NodeId(3), "alice").await.unwrap();
    assert!(successor.view().state().cluster.is_removed(NodeId(3)));
    assert_eq!(successor.voters(), [1, 2].into());
    error.to_string()
}

#[tokio::test(start_paused = true)]
async fn failure_after_the_joint_configuration_reports_the_change_as_begun() {
    let error = interrupt_removal(|status| status.change.is_some()).await;
    for part in [
        "from 1, 2, 3 to 1, 2 has started",
        "not the leader",
        "repeat the request",
    ] {
        assert!(error.contains(part), "{error}");
    }
}

#[tokio::test(start_paused = true)]
async fn failure_to_list_a_removed_node_reports_that_it_has_left() {
    let error = interrupt_removal(|status| status.members.len() == 2).await;
    for part in ["node 3 is no longer a member", "Repeat `mesh members remove 3`"] {
        assert!(error.contains(part), "{error}");
    }
}
