//! A planned and an emergency failover between regions.

use crate::{chaos, text};

pub fn holds(flag: &str, value: &str) -> String {
    let output = chaos(&["regions", flag, value]);
    assert!(output.status.success(), "{}", text(&output));
    text(&output)
}

#[test]
fn planned_failover_and_failback_stop_no_shard() {
    holds("--scenario", "planned");
}

#[test]
fn isolated_active_is_replaced_and_returns_with_its_tail() {
    holds("--scenario", "emergency");
}
