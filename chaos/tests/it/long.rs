//! Tests that only `./check long` runs, because each takes a core for seconds. The other modules keep a few of each scenario.

mod rebalance;
mod regions;
mod services;

crate::seeds::seeds! {
    seed_1 1, seed_2 2, seed_3 3, seed_4 4, seed_5 5, seed_6 6, seed_7 7, seed_8 8, seed_9 9, seed_10 10, seed_11 11,
    seed_12 12, seed_13 13, seed_14 14, seed_15 15, seed_16 16, seed_17 17, seed_18 18, seed_19 19,
    seed_with_a_short_snapshot 187_668_042,
}
