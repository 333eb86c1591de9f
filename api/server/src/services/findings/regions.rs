//! Findings about the other regions and the witness.

use std::time::Duration;

use prost_types::Timestamp;
use proto::v1::{ReplicationStatus, replication_status::Cluster, status::Finding};
use statemachine::{MeshState, State, cluster::FenceCause, record::ClusterPhase};

use super::{CRITICAL, NOTICE, WARNING, finding};

/// A shorter silence may be an election or a restart.
const SILENCE_MAX: Duration = Duration::from_secs(5);
const HINT: &str = "run `mesh replication status` for the next step";
/// The effect of an active cluster's silence on the services.
const UNWATCHED: &str =
    "this cluster cannot see the services, whose exclusive owners stop if their leases end without an active cluster";

/// Returns the findings of a leader that has led for `watched`.
pub(super) fn of_regions(
    status: &ReplicationStatus,
    mesh: &MeshState,
    wall_ms: u64,
    watched: Duration,
) -> Vec<Finding> {
    let silence = |contact: Option<Timestamp>| {
        let contact_ms =
            contact.and_then(|at| u64::try_from(at.seconds * 1_000 + i64::from(at.nanos / 1_000_000)).ok());
        Duration::from_millis(wall_ms.saturating_sub(contact_ms.unwrap_or(0))).min(watched)
    };
    let is_retired = |id: &str| {
        let mut clusters = mesh.clusters_after(None);
        clusters.any(|cluster| cluster.id.as_str() == id && cluster.state == ClusterPhase::Maintenance)
    };
    // A new leader, and each side of a failover, has no current measure of the lag.
    let is_settled = watched > SILENCE_MAX && status.failover.is_none();
    let lag_max = is_settled.then(|| Duration::from_millis(mesh.settings().failover_lag_max_ms).max(SILENCE_MAX));
    // A passive cluster has a link only to the active one.
    let linked = status.clusters.iter();
    let linked = linked.filter(|row| (!row.link.is_empty() || row.id == status.active) && !is_retired(&row.id));
    let mut found: Vec<Finding> = linked
        .filter_map(|row| of_cluster(row, row.id == status.active, silence(row.last_contact), lag_max))
        .collect();
    if let Some(witness) = status.witness.as_ref().filter(|witness| !witness.why.is_empty()) {
        // The settings name the witness, and a new one has not been called yet.
        let changed_ms = mesh.config().map_or(0, |config| config.meta.changed_wall_ms);
        let configured = Duration::from_millis(wall_ms.saturating_sub(changed_ms));
        let (address, why, known) = (&witness.address, &witness.why, watched.min(configured));
        let silent = witness.last_contact.map_or(known, |at| silence(Some(at)));
        if silent > SILENCE_MAX {
            let summary = format!("the witness {address} does not respond");
            found.push(finding("WITNESS_UNREACHABLE", CRITICAL, summary, why, HINT));
        } else if is_settled && known > SILENCE_MAX && silent < Duration::from_secs(1) {
            let summary = format!("the witness {address} does not vote");
            found.push(finding("WITNESS_ABSTAINS", WARNING, summary, why, HINT));
        }
    }
    if is_settled && status.outage.is_none() && !status.fencing_note.is_empty() {
        let summary = "the protection against two active clusters (fencing) is not as configured".to_owned();
        found.push(finding(
            "FENCING_INCOMPLETE",
            NOTICE,
            summary,
            &status.fencing_note,
            HINT,
        ));
    }
    found.extend(status.auto_failover.as_ref().and_then(|auto| {
        let (name, summary) = match auto.state.as_str() {
            "used" => ("AUTO_FAILOVER_USED", "an automatic failover may have cut off writes"),
            "blocked" if is_settled => ("AUTO_FAILOVER_BLOCKED", "no cluster would take over by itself"),
            _ => return None,
        };
        Some(finding(name, WARNING, summary.to_owned(), &auto.detail, HINT))
    }));
    found.extend(mesh.failovers_warning().map(|warning| {
        let (summary, hint) = ("few planned failovers are left", "avoid needless failovers");
        finding("FAILOVERS_LOW", NOTICE, summary.to_owned(), &warning, hint)
    }));
    found
}

/// Returns the finding of a cluster that has fenced itself, because the other regions know writes that it has lost.
pub(super) fn of_rollback(state: &State) -> Option<Finding> {
    if state.cluster.fence()?.cause != FenceCause::RolledBack {
        return None;
    }

    let cluster = state.cluster.cluster()?;
    let summary = format!("the disks of cluster {cluster} were rolled back, so it takes no writes and gives no leases");
    let detail = "another region has kept the newer history";
    let hint = "promote the region with the newer history in an emergency; `mesh replication status` there names the \
                command";
    Some(finding("ROLLED_BACK", CRITICAL, summary, detail, hint))
}

fn of_cluster(row: &Cluster, is_active: bool, silence: Duration, lag_max: Option<Duration>) -> Option<Finding> {
    let (name, severity, state) = match row.link.as_str() {
        "refused" => ("REGION_REFUSED", CRITICAL, "cannot replicate".to_owned()),
        _ if silence > SILENCE_MAX => ("REGION_UNREACHABLE", CRITICAL, "does not respond".to_owned()),
        "seeding" | "seed_needed" => ("REGION_BEHIND", WARNING, "has no current copy of the mesh".to_owned()),
        _ if row.lag_seconds > lag_max?.as_secs_f64() => {
            ("REGION_BEHIND", WARNING, format!("is {:.0} s behind", row.lag_seconds))
        }
        _ => return None,
    };
    // The reason of a cluster that can take over only says how.
    let why = if row.can_take_over { "" } else { &row.why };
    let effect = if is_active && silence > SILENCE_MAX {
        UNWATCHED
    } else {
        ""
    };
    let detail = Vec::from_iter([why, effect].into_iter().filter(|part| !part.is_empty())).join("; ");
    Some(finding(
        name,
        severity,
        format!("cluster {} {state}", row.id),
        &detail,
        HINT,
    ))
}

#[cfg(test)]
mod tests {
    use proto::v1::replication_status::{AutoFailover, Witness};

    use super::*;
    use crate::wire::convert::time;

    const NOW_MS: u64 = 1_000_000;

    /// Returns the findings about a passive cluster and a witness that were last heard `silent_ms` ago, if ever.
    fn names(link: &str, lag_seconds: f64, silent_ms: Option<u64>, watched_s: u64) -> Vec<String> {
        let contact = silent_ms.map(|silent_ms| time(NOW_MS - silent_ms));
        let status = ReplicationStatus {
            clusters: vec![Cluster {
                id: "west".to_owned(),
                link: link.to_owned(),
                lag_seconds,
                last_contact: contact.or(Some(time(0))),
                ..Cluster::default()
            }],
            witness: Some(Witness {
                address: "witness:1".to_owned(),
                last_contact: contact,
                why: if link == "down" { "refused" } else { "" }.to_owned(),
            }),
            ..ReplicationStatus::default()
        };
        let found = of_regions(&status, &MeshState::default(), NOW_MS, Duration::from_secs(watched_s));
        found.into_iter().map(|finding| finding.name).collect()
    }

    #[test]
    fn lasting_silence_is_reported_but_a_restart_or_an_election_is_not() {
        let gone = ["REGION_UNREACHABLE", "WITNESS_UNREACHABLE"];
        assert_eq!(names("down", 0.0, Some(6_000), 600), gone);
        assert_eq!(names("down", 0.0, None, 6), gone);
        assert!(names("down", 4.0, Some(4_000), 600).is_empty());
        assert!(names("down", 900.0, None, 4).is_empty());
    }

    #[test]
    fn only_the_silence_of_the_active_cluster_hides_the_services() {
        let row = Cluster {
            why: "silent for 6 s".to_owned(),
            ..Cluster::default()
        };
        let detail = |is_active| {
            of_cluster(&row, is_active, Duration::from_secs(6), None)
                .unwrap()
                .detail
        };
        assert_eq!(detail(false), "silent for 6 s");
        assert_eq!(detail(true), format!("silent for 6 s; {UNWATCHED}"));
    }

    #[test]
    fn blocked_failover_is_reported_right_after_a_change_of_settings() {
        let status = ReplicationStatus {
            auto_failover: Some(AutoFailover {
                state: "blocked".to_owned(),
                ..AutoFailover::default()
            }),
            ..ReplicationStatus::default()
        };
        // The settings of an empty mesh date from time 0.
        let found = of_regions(&status, &MeshState::default(), 0, Duration::from_secs(600));
        assert_eq!(found[0].name, "AUTO_FAILOVER_BLOCKED");
    }

    #[test]
    fn region_that_responds_but_does_not_keep_up_is_reported() {
        assert!(names("streaming", 1.0, Some(0), 600).is_empty());
        assert_eq!(names("streaming", 60.0, Some(0), 600), ["REGION_BEHIND"]);
        assert_eq!(names("seed_needed", 0.0, Some(0), 600), ["REGION_BEHIND"]);
        assert_eq!(names("refused", 0.0, Some(0), 600), ["REGION_REFUSED"]);
    }
}
