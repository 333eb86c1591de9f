//! The rebalancer under partitions and mixed faults.

use crate::{chaos, text};

fn holds(seed: &str) -> String {
    let output = chaos(&["rebalance", "--seed", seed, "--trace"]);
    assert!(output.status.success(), "{}", text(&output));
    text(&output)
}

#[test]
fn plans_survive_a_partition_of_the_leader_at_every_step() {
    let log = holds("1");
    for expected in [
        "power-loss 0,",
        "plan paused",
        "plan resumed",
        "plan cancelled",
        "move abandoned",
    ] {
        assert!(log.contains(expected), "`{expected}` is missing:\n{log}");
    }
}

#[test]
fn concurrent_moves_survive_mixed_faults_and_the_seed_replays_exactly() {
    let (first, second) = (holds("5"), holds("5"));
    for fault in ["power loss of", "partition of", "hold on", "loss on", "reset on"] {
        assert!(first.contains(fault), "`{fault}` is missing:\n{first}");
    }
    assert_eq!(first.lines().zip(second.lines()).find(|(a, b)| a != b), None);
}
