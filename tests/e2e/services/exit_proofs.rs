//! A crash is reported at once, also when none of the nodes in the peer's context is left.

use super::{for_each_sdk, regional_crash::crash_after_failover};

for_each_sdk!(crash_is_reported_to_a_region_that_was_added_after_the_join);

fn crash_is_reported_to_a_region_that_was_added_after_the_join(sdk: &'static str) {
    crash_after_failover(&[sdk], None);
}
