//! A seed always gives the same log, and different seeds give different logs.

use crate::{chaos, text};

fn trace(seed: u64) -> String {
    text(&chaos(&["run", "--seed", &seed.to_string(), "--trace"]))
}

#[test]
fn seed_that_is_run_twice_gives_the_same_log_and_another_seed_another() {
    let traces = [3, 11].map(|seed| {
        let (first, second) = (trace(seed), trace(seed));
        let differs = first.lines().zip(second.lines()).find(|(a, b)| a != b);
        assert_eq!(differs, None, "seed {seed}");
        assert_eq!(first.lines().count(), second.lines().count(), "seed {seed}");
        assert!(first.lines().count() > 300, "seed {seed} has no log:\n{first}");
        first
    });
    assert_ne!(traces[0], traces[1]);
}
