//! Warns about timeouts that are too short for the round trip between the nodes.
//!
//! Raft extends its timeouts by the measured round trip, so the defaults suit any usual distance. A configured value is
//! also only a lower bound. It gets a warning if Raft waits longer than configured.

use std::time::Duration;

use raft::timing::{ROUND_TRIP_MAX, connect_timeout_for, election_timeout_for, request_timeout_for};

use crate::config::sections::Raft;

/// Returns a warning for each setting that is too short for the round trip, with a sufficient value.
pub(crate) fn timeout_warnings(raft: &Raft, round_trip: Option<Duration>) -> Vec<String> {
    let Some(round_trip) = round_trip else {
        return Vec::new();
    };
    let defaults = Raft::default();
    let ms = |time: Duration| u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
    let trip = ms(round_trip);
    let mut warnings = Vec::new();
    let extended = [
        (
            "election_timeout_max_ms",
            (raft.election_timeout_max_ms, defaults.election_timeout_max_ms),
            ms(election_timeout_for(round_trip)),
        ),
        (
            "request_timeout_ms",
            (raft.request_timeout_ms, defaults.request_timeout_ms),
            ms(request_timeout_for(round_trip)),
        ),
    ];
    for (name, (value, default), needed) in extended {
        if value != default && value < needed {
            warnings.push(format!(
                "raft.{name} = {value} is too short for the round trip of {trip} ms to the other nodes, so consensus waits \
                 longer: set {needed} or more, or leave it out"
            ));
        }
    }
    let (value, needed) = (raft.connect_timeout_ms, ms(connect_timeout_for(round_trip)));
    if value < needed {
        warnings.push(format!(
            "raft.connect_timeout_ms = {value} is too short for the round trip of {trip} ms to the other nodes, so connections \
             to them fail: set {needed} or more"
        ));
    }
    if round_trip > ROUND_TRIP_MAX {
        warnings.push(format!(
            "the round trip of {trip} ms to the other nodes exceeds the maximum that Raft supports ({} ms): the leader may not be \
             confirmed in time",
            ms(ROUND_TRIP_MAX)
        ));
    }
    warnings
}

#[cfg(test)]
mod tests {
    use super::*;

    fn warnings(raft: &Raft, round_trip_ms: u64) -> Vec<String> {
        timeout_warnings(raft, Some(Duration::from_millis(round_trip_ms)))
    }

    #[test]
    fn defaults_are_never_too_short() {
        assert_eq!(warnings(&Raft::default(), 900), Vec::<String>::new());
    }

    #[test]
    fn too_short_timeout_warns_with_sufficient_value() {
        let raft = Raft {
            election_timeout_max_ms: 150,
            request_timeout_ms: 300,
            ..Raft::default()
        };
        assert_eq!(warnings(&raft, 20), Vec::<String>::new());
        let warnings = warnings(&raft, 200);
        assert!(
            warnings[0].contains("raft.election_timeout_max_ms = 150") && warnings[0].contains("set 600"),
            "{warnings:?}"
        );
        assert!(
            warnings[1].contains("raft.request_timeout_ms = 300") && warnings[1].contains("set 1000"),
            "{warnings:?}"
        );
        let suits = Raft {
            election_timeout_max_ms: 600,
            request_timeout_ms: 1_000,
            connect_timeout_ms: 500,
            ..raft
        };
        let warnings = self::warnings(&suits, 200);
        assert!(
            warnings.len() == 1
                && warnings[0].contains("raft.connect_timeout_ms = 500")
                && warnings[0].contains("set 600"),
            "{warnings:?}"
        );
    }
}
