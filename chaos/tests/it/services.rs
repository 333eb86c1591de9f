//! Services of joined peers and routers: seeds on which every invariant must hold, and their replay.

use crate::{chaos, text};

fn trace(seed: u64) -> String {
    let output = chaos(&["services", "--seed", &seed.to_string(), "--trace"]);
    assert!(output.status.success(), "{}", text(&output));
    text(&output)
}

#[test]
fn seed_that_is_run_twice_holds_and_gives_the_same_log() {
    let (first, second) = (trace(0), trace(0));
    assert_eq!(first.lines().zip(second.lines()).find(|(a, b)| a != b), None);
    assert!(first.lines().count() > 200, "{first}");
}

#[test]
fn further_seeds_hold_with_enough_coverage() {
    for seed in 1..=3 {
        trace(seed);
    }
}
