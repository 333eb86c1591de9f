//! Within a bound after the faults, every key is claimed, and its router confirms the route to that owner.

use std::time::Duration;

use crate::{
    scenarios::services::{
        evidence::{Evidence, OPEN, Recovery},
        keys::Key,
    },
    world::findings::Findings,
};

/// The sum of the defaults of `presence.suspect_after` and `presence.drift`.
const DETECTION: Duration = Duration::from_secs(6);

impl Recovery {
    /// Returns the time after which `mesh status` reports a shard as unserved: 32 s with the default lease.
    pub fn bound(&self) -> Duration {
        (DETECTION + self.lease) * 2
    }
}

pub(super) fn check(evidence: &Evidence) -> Findings {
    let mut findings = Findings::default();
    let Some(recovery) = evidence.recovery else {
        return findings;
    };
    let is_in_time = recovery.until <= recovery.from + recovery.bound();
    findings.check(is_in_time, || format!("the recovery took {recovery}"));
    for key in &evidence.keys {
        findings.check(evidence.is_served(key), || {
            let last = evidence.claims().rfind(|claim| claim.fact.key == *key);
            let last = last.map_or("none".to_owned(), ToString::to_string);
            format!("{key} has no owner that its router confirms; last claim: {last}")
        });
    }
    findings
}

impl Evidence {
    /// Returns true if a process claims the key now, and the router confirms a route with the claim's epoch.
    pub fn is_served(&self, key: &Key) -> bool {
        let mut claims = self.claims().rev();
        let claim = claims.find(|claim| claim.until == OPEN && claim.fact.key == *key);
        let mut routes = self.routes.iter().rev();
        let route = routes.find(|route| route.until == OPEN && route.fact.key == *key);
        claim
            .zip(route)
            .is_some_and(|(claim, route)| claim.fact.token.shard_epoch == route.fact.shard_epoch)
    }
}

#[cfg(test)]
mod tests {
    use super::{super::hand_over, *};

    #[test]
    fn key_without_a_claim_or_a_matching_route_is_unserved() {
        let tamperings: [fn(&mut Evidence); 3] = [
            |evidence| evidence.ownership[2].until = Duration::from_secs(39),
            |evidence| evidence.routes[1].until = Duration::from_secs(39),
            |evidence| evidence.routes[1].fact.shard_epoch = 1,
        ];
        for tamper in tamperings {
            let mut evidence = hand_over();
            tamper(&mut evidence);
            assert!(check(&evidence).violations[0].starts_with("orders/k has no owner"));
        }
    }

    #[test]
    fn bound_is_32_seconds_and_grows_with_the_lease() {
        for (lease, until, holds) in [(10, 52, true), (10, 53, false), (11, 53, true)] {
            let mut evidence = hand_over();
            let recovery = evidence.recovery.as_mut().unwrap();
            (recovery.lease, recovery.until) = (Duration::from_secs(lease), Duration::from_secs(until));
            assert_eq!(check(&evidence).violations.is_empty(), holds, "{lease} {until}");
        }
    }
}
