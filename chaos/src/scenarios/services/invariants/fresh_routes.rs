//! A route that is not `believed` was committed, and is at most seconds out of date.

use std::time::Duration;

use crate::{scenarios::services::evidence::Evidence, world::findings::Findings};

/// A node without a leader ends its watches within 7 s, and a router trusts a silent watch for 3 s.
const LAG_MAX: Duration = Duration::from_secs(10);
/// A passive cluster serves watches until its data is this old.
const PASSIVE_LAG_MAX: Duration = Duration::from_secs(10);

pub(super) fn check(evidence: &Evidence) -> Findings {
    let mut findings = Findings::default();
    let lag_max = LAG_MAX + PASSIVE_LAG_MAX * u32::from(evidence.has_passives);
    for route in &evidence.routes {
        let lag = evidence.lag(&route.fact, route.from, route.until, |commit| commit.until);
        findings.check(lag.is_some_and(|lag| lag <= lag_max), || match lag {
            Some(lag) => format!("a router confirmed {route}, which was {lag:?} out of date"),
            None => format!("a router confirmed {route}, which the mesh never had"),
        });
    }
    findings
}

#[cfg(test)]
mod tests {
    use super::{super::hand_over, *};
    use crate::scenarios::services::evidence::OPEN;

    #[test]
    fn confirmed_route_may_lag_by_ten_seconds_or_twenty_with_passives() {
        for (until, has_passives, holds) in [
            (20, false, true),
            (21, false, false),
            (30, true, true),
            (31, true, false),
        ] {
            let mut evidence = hand_over();
            (evidence.routes[0].until, evidence.has_passives) = (Duration::from_secs(until), has_passives);
            assert_eq!(check(&evidence).violations.is_empty(), holds, "{until}");
        }
    }

    #[test]
    fn route_that_is_stale_until_the_end_is_found() {
        let mut evidence = hand_over();
        evidence.routes[0].until = OPEN;
        assert_eq!(check(&evidence).violations.len(), 1);
    }

    #[test]
    fn route_that_was_never_committed_is_found() {
        let mut evidence = hand_over();
        evidence.routes[1].fact.peer = "c".to_owned();
        assert!(check(&evidence).violations[0].ends_with("never had"));
    }
}
