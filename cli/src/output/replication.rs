//! The replication screen: each cluster's role and lag.

pub mod failover;
pub mod tails;

use proto::v1::{ReplicationStatus, replication_status::Cluster};

use super::{
    DisplayOptions, format_count, sanitize, style,
    table::{self, Text},
    time,
};

/// Contact within this many seconds counts as fresh.
const FRESH_CONTACT_S: i64 = 3;

/// Lays out a status, without the next command.
pub fn render(status: &ReplicationStatus, display: DisplayOptions) -> String {
    let role = find(status, &status.answered_by).map_or("unknown", |own| &own.role);
    // A cluster that was cut off may not know of its successor yet.
    let doubt = if role == "active" && status.outage.is_some() {
        " by its own records, but takes no writes"
    } else {
        ""
    };
    let title = format!(
        "mesh {}, epoch {} · answered by {}, which is {role}{doubt}",
        status.mesh, status.epoch, status.answered_by
    );
    let mut header = vec!["cluster", "role", "revision", "behind", "can take over"];
    if display.wide {
        header.extend(["region", "link", "transport", "last contact", "endpoints"]);
    }
    let mut clusters: Vec<&Cluster> = status.clusters.iter().collect();
    clusters.sort_by_key(|cluster| cluster.id != status.active);
    let rows = clusters.into_iter().map(|cluster| row(status, cluster, display));
    let mut text = format!("{}\n{}", sanitize(&title), table::rows(&header, rows, display));
    for note in notes(status, display) {
        text.push_str(&format!("{}\n", sanitize(&note)));
    }
    text
}

/// Summarises the topology record, for a watch.
pub fn topology(topology: &proto::v1::Topology) -> String {
    let clusters = format_count(topology.clusters.len() as u64, "cluster");
    match &topology.failover {
        Some(failover) => format!(
            "{clusters}, failover from {} to {}: {}",
            failover.from, failover.to, failover.step
        ),
        None => format!(
            "{clusters}, {}",
            format_count(topology.voters.len() as u64, "lease voter")
        ),
    }
}

/// Colours a cluster's role.
pub fn role(role: &str) -> Text {
    match role {
        "active" => Text::new(role).styled(style::GREEN),
        "passive" => Text::new(role),
        _ => Text::new(role).styled(style::YELLOW),
    }
}

/// Formats seconds: `0 s`, `0.25 s`, `41 s`.
pub fn format_seconds(seconds: f64) -> String {
    let scale = if seconds < 10.0 { 100.0 } else { 1.0 };
    format!("{} s", (seconds * scale).round() / scale)
}

fn find<'a>(status: &'a ReplicationStatus, id: &str) -> Option<&'a Cluster> {
    status.clusters.iter().find(|cluster| cluster.id == id)
}

fn last_contact(cluster: &Cluster) -> Option<&prost_types::Timestamp> {
    cluster.last_contact.as_ref().filter(|time| time.seconds > 0)
}

fn row(status: &ReplicationStatus, cluster: &Cluster, display: DisplayOptions) -> Vec<Text> {
    let is_active = cluster.id == status.active;
    let is_cut_off = find(status, &status.answered_by).is_some_and(|own| own.lag_is_bound);
    let may_have_more = cluster.id != status.answered_by && (cluster.lag_is_bound || is_active && is_cut_off);
    let mut row = vec![
        Text::new(&cluster.id),
        role(&cluster.role),
        format!("{}{}", if may_have_more { "≥ " } else { "" }, cluster.revision).into(),
        if is_active {
            Text::new("–")
        } else {
            lag_cell(status, cluster, display)
        },
        if is_active {
            Text::new(&cluster.why)
        } else {
            can_take_over(cluster)
        },
    ];
    if display.wide {
        row.extend([
            Text::new(&cluster.region),
            Text::new(&cluster.link),
            Text::new(&cluster.transport),
            time::rfc3339(last_contact(cluster)).into(),
            Text::new(&cluster.endpoints.join(",")),
        ]);
    }
    row
}

fn lag_cell(status: &ReplicationStatus, cluster: &Cluster, display: DisplayOptions) -> Text {
    let lag = match cluster.lag_revisions {
        0 => format_seconds(cluster.lag_seconds),
        revisions => format!(
            "{} ({})",
            format_seconds(cluster.lag_seconds),
            format_count(revisions, "revision")
        ),
    };
    if !cluster.lag_is_bound {
        return lag.into();
    }
    if is_unmeasured(status, cluster) {
        return Text::new("–");
    }
    let bound = if status.answered_by == status.active {
        "at most"
    } else {
        "at least"
    };
    // A cluster's own lag is unknown since its last contact with the active cluster.
    let silent = if cluster.id == status.answered_by {
        find(status, &status.active)
    } else {
        Some(cluster)
    };
    let text = match silent.and_then(last_contact) {
        None => "unknown, no contact yet".to_owned(),
        since => format!("{bound} {lag}, unknown since {}", time::time_of_day(since, display.now)),
    };
    Text::from(text).styled(style::YELLOW)
}

/// Returns true if a passive cluster reports on another one that is in contact. Only the active cluster measures that lag.
fn is_unmeasured(status: &ReplicationStatus, cluster: &Cluster) -> bool {
    let now = find(status, &status.answered_by).and_then(last_contact);
    let is_fresh = now
        .zip(last_contact(cluster))
        .is_some_and(|(now, last)| now.seconds - last.seconds <= FRESH_CONTACT_S);
    is_fresh && status.answered_by != status.active && cluster.id != status.answered_by
}

fn can_take_over(cluster: &Cluster) -> Text {
    let (verdict, colour) = if cluster.can_take_over {
        ("yes", style::GREEN)
    } else {
        ("no", style::YELLOW)
    };
    let text = match cluster.why.as_str() {
        "" => verdict.to_owned(),
        why if why.split([',', ':']).next() == Some(verdict) => why.to_owned(),
        why => format!("{verdict}, {why}"),
    };
    Text::from(text).styled(colour)
}

/// Returns the lines below the table. Healthy fencing is shown only in the wide format.
fn notes(status: &ReplicationStatus, display: DisplayOptions) -> Vec<String> {
    let with_reason = |line: String, why: &str| match why {
        "" => display.wide.then_some(line),
        why => Some(format!("{line} ({why})")),
    };
    let mut notes = Vec::from_iter(with_reason(
        format!("Fencing: {}", status.fencing),
        &status.fencing_note,
    ));
    if let Some(witness) = &status.witness {
        notes.extend(with_reason(format!("Witness: {}", witness.address), &witness.why));
    }
    if let Some(auto) = &status.auto_failover {
        notes.push(format!("Automatic failover: {} ({})", auto.state, auto.detail));
    }
    if let Some(failover) = &status.failover {
        notes.push(format!(
            "Failover: {} to {}, {} since {} (operation {})",
            failover.from,
            failover.to,
            failover.step.replace('_', " "),
            time::time_of_day(failover.since.as_ref(), display.now),
            failover.operation
        ));
    }
    for cluster in status.clusters.iter().filter(|cluster| cluster.tails > 0) {
        let tails = format_count(cluster.tails.into(), "cut tail");
        notes.push(format!("{} keeps {tails}: see `mesh replication tail`", cluster.id));
    }
    notes
}
