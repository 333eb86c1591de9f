//! Tests that only `./check long` runs, because each takes a core for a quarter of a minute or more.

crate::seeds::seeds! {
    seed_6 6, seed_7 7, seed_8 8, seed_9 9, seed_10 10, seed_11 11, seed_12 12, seed_13 13, seed_14 14, seed_15 15,
    seed_16 16, seed_17 17, seed_18 18, seed_19 19,
}
