//! The status screen: health, leader, lag and alarms.

use proto::v1::{Node, Status, node};

use super::{
    DisplayOptions, alarms, distribution, enum_label, findings, format_counts, sanitize, style,
    table::{self, Text},
    time::{relative, rfc3339},
};

/// Returns why the mesh is unhealthy, and what to do. `None` if it is healthy.
pub fn unhealthy_reason(status: &Status) -> Option<(String, String)> {
    outage(status).or_else(|| {
        let critical = || status.findings.iter().filter(|found| found.severity == "critical");
        Some((findings::headline(critical()), critical().next()?.hint.clone()))
    })
}

/// Returns why nothing can be committed, and what to do.
pub fn outage(status: &Status) -> Option<(String, String)> {
    if status.unhealthy_reason.is_empty() {
        return None;
    }
    let reason = format!("{}, as node {} sees it", status.unhealthy_reason, status.answered_by);
    let hint = format!(
        "{}; query another node with --endpoints to see whether this one is cut off",
        status.unhealthy_hint
    );
    Some((reason, hint))
}

/// Returns the progress of a snapshot transfer to the node, if one is running.
fn snapshot_percent(node: &Node) -> Option<u64> {
    let rebuild = node.rebuild.as_ref().filter(|rebuild| !rebuild.installed)?;
    let percent = rebuild
        .sent_bytes
        .saturating_mul(100)
        .checked_div(rebuild.total_bytes)?;
    // The size is an estimate, so stay below 100 % until the snapshot is installed.
    Some(percent.min(99))
}

fn voter_count(status: &Status) -> usize {
    status.nodes.iter().filter(|node| node.voter).count()
}

/// Lays out the whole screen. Each warning is paired with its node. `transport` is the protocol of the response.
/// `services` is the part about services, which comes first.
pub fn render(
    status: &Status,
    services: &str,
    warnings: &[(u64, String)],
    transport: &str,
    display: DisplayOptions,
) -> String {
    let has_notices = status.findings.iter().any(|found| found.severity == "notice");
    let remarks = match (status.alarms.is_empty(), warnings.is_empty()) {
        (false, _) => Some("alarms"),
        (true, false) => Some("warnings"),
        (true, true) => has_notices.then_some("notices"),
    };
    let problems = match findings::headline(status.findings.iter().filter(|found| found.severity != "notice")) {
        none if none.is_empty() => none,
        problems => format!(": {problems}"),
    };
    let suffix = match remarks {
        None => String::new(),
        Some(remarks) if problems.is_empty() => format!(", with {remarks}"),
        Some(remarks) => format!("; see also the {remarks} below"),
    };
    let (colour, health) = match (unhealthy_reason(status), status.health != "healthy") {
        (Some(_), _) => (style::RED, format!("UNHEALTHY{problems}")),
        (None, true) => (style::YELLOW, format!("degraded{problems}{suffix}")),
        (None, false) if suffix.is_empty() => (style::GREEN, "healthy".to_owned()),
        (None, false) => (style::YELLOW, format!("healthy{suffix}")),
    };
    let health = style::paint(display.colour, colour, &health);
    let mut out = format!(
        "mesh {}, cluster {}: {health}\n\n",
        sanitize(&status.mesh),
        sanitize(&status.cluster)
    );
    if !services.is_empty() {
        out.push_str(services);
        out.push('\n');
    }
    out.push_str(&table::fields(&summary(status, transport, display), display));
    out.push('\n');
    out.push_str(&table::rows(
        &header(display),
        status.nodes.iter().map(|node| row(node, display)),
        display,
    ));
    if !status.findings.is_empty() {
        out.push('\n');
        out.push_str(&findings::render(
            &status.findings,
            status.findings_omitted,
            &status.alarms,
            display,
        ));
    }
    if !status.alarms.is_empty() {
        out.push('\n');
        let alarms = status.alarms.iter().map(|alarm| {
            vec![
                Text::new(&alarm.name).styled(style::RED),
                alarms::node(alarm),
                since(alarm.since.as_ref(), display),
                Text::new(&alarm.detail),
            ]
        });
        out.push_str(&table::rows(&["alarm", "node", "since", "detail"], alarms, display));
    }
    if !warnings.is_empty() {
        out.push('\n');
        let warnings = warnings.iter().map(|(node, line)| {
            let line = Text::new(line);
            vec![(*node).into(), line.styled(style::YELLOW)]
        });
        out.push_str(&table::rows(&["node", "warning"], warnings, display));
    }
    if display.wide && !status.credentials.is_empty() {
        out.push('\n');
        out.push_str(&credentials(status, display));
    }
    out
}

/// Lists everything that expires.
fn credentials(status: &Status, display: DisplayOptions) -> String {
    let rows = status.credentials.iter().map(|credential| {
        let date = since(credential.expires_at.as_ref(), display);
        let date = match credential.severity.as_str() {
            "" => date,
            "critical" => date.styled(style::RED),
            _ => date.styled(style::YELLOW),
        };
        vec![Text::new(&credential.kind), Text::new(&credential.holder), date]
    });
    let mut out = table::rows(&["credential", "holder", "expires"], rows, display);
    if status.credentials_omitted > 0 {
        out.push_str(&format!("and {} more that expire later\n", status.credentials_omitted));
    }
    out
}

fn since(time: Option<&prost_types::Timestamp>, display: DisplayOptions) -> Text {
    let text = if display.wide {
        rfc3339(time)
    } else {
        relative(time, display.now)
    };
    text.into()
}

fn cluster_role(status: &Status) -> Text {
    let (role, active) = (&status.role, &status.active_cluster);
    if active.is_empty() || *active == status.cluster {
        return super::replication::role(role);
    }
    Text::from(format!("{role}; {active} is active")).styled(style::YELLOW)
}

fn summary(status: &Status, transport: &str, display: DisplayOptions) -> Vec<(&'static str, Text)> {
    let leader = match &status.leader {
        Some(leader) if leader.api.is_empty() => format!("node {}, term {}", leader.id, status.term).into(),
        Some(leader) => Text::from(format!("node {} at {}, term {}", leader.id, leader.api, status.term)),
        None => Text::from(format!("none, term {}", status.term)).styled(style::RED),
    };
    let voters = voter_count(status);
    let quorum = match (status.quorum, status.voters_reachable) {
        // A follower has contact only with its leader.
        (false, 0) => format!(
            "no contact with a leader; {} of {voters} voters are needed",
            status.voters_needed
        ),
        (true, 0) => format!("in contact with the leader; only it knows how many of {voters} voters respond"),
        (false, reachable) if reachable >= status.voters_needed => {
            let rebuilt = status.nodes.iter().filter(|node| node.voter && node.rebuild.is_some());
            let causes = rebuilt.map(|node| format!("node {} is being rebuilt", node.id));
            let verdict = format!("none: nothing can be committed, although {reachable} of {voters} voters respond");
            std::iter::once(verdict).chain(causes).collect::<Vec<_>>().join("; ")
        }
        (_, reachable) => format!(
            "{reachable} of {voters} voters respond, {} needed",
            status.voters_needed
        ),
    };
    let quorum = Text::from(quorum).styled(if status.quorum { style::GREEN } else { style::RED });
    let alarms = match status.alarms.len() {
        0 => Text::new("none"),
        count => Text::from(count).styled(style::RED),
    };
    let mut lines = vec![
        ("quorum", quorum),
        ("leader", leader),
        (
            "revision",
            format!("{}, epoch {}", status.revision, status.epoch).into(),
        ),
        ("peers", peers(status)),
        ("shards", shards(status)),
        ("operations", format!("{} running", status.operations_running).into()),
        ("alarms", alarms),
        ("answered by", format!("node {}", status.answered_by).into()),
    ];
    if !status.role.is_empty() {
        lines.insert(0, ("role", cluster_role(status)));
    }
    if display.wide {
        lines.push(("transport", Text::new(transport)));
    }
    if display.wide && status.certificate_expires_at.is_some() {
        lines.push((
            "certificates expire",
            since(status.certificate_expires_at.as_ref(), display),
        ));
    }
    if display.wide {
        lines.extend([
            ("timeline", Text::new(&status.timeline)),
            ("digest", Text::new(&status.digest)),
            ("feature level", status.feature_level.into()),
            ("node version", Text::new(&status.node_version)),
        ]);
    }
    lines
}

/// Returns `18 (17 alive, 1 dead), of which 1 draining`. Health comes first, because a dead peer's status is `active`.
fn peers(status: &Status) -> Text {
    let by_status = status.peers.unwrap_or_default();
    let withdrawn = [
        (by_status.cordoned, "cordoned"),
        (by_status.draining, "draining"),
        (by_status.drained, "drained"),
    ];
    let total = sum(&withdrawn).saturating_add(by_status.active);

    let by_health = status.peers_by_health.unwrap_or_default();
    let dead = by_health.dead.saturating_sub(by_health.stopped);
    let health = [
        (by_health.alive, "alive"),
        (by_health.suspect, "suspect"),
        (dead, "dead"),
        (by_health.stopped, "stopped"),
        (by_health.unknown, "without a heartbeat yet"),
    ];

    let mut text = match sum(&health) {
        0 => total.to_string(),
        all if all == by_health.unknown => format!("{total} (none sends heartbeats)"),
        _ => format!("{total} ({})", format_counts(&health)),
    };
    if sum(&withdrawn) > 0 {
        text += &format!(", of which {}", format_counts(&withdrawn));
    }

    if by_health.suspect > 0 || dead > 0 {
        Text::from(text).styled(style::YELLOW)
    } else {
        text.into()
    }
}

/// Returns `96 (95 active, 1 disabled); 4 unserved`.
fn shards(status: &Status) -> Text {
    let shards = status.shards.unwrap_or_default();
    let by_status = [
        (shards.active, "active"),
        (shards.moving, "moving"),
        (shards.paused, "paused"),
        (shards.disabled, "disabled"),
    ];
    let unowned = match shards.unowned {
        0 => String::new(),
        unowned => format!("; {unowned} without an owner"),
    };
    let silent = distribution::describe_silent_owners(Some(shards.owned_by_silent.into()));
    let silent = match status.peers_by_health.unwrap_or_default() {
        peers
            if silent.is_some()
                && peers.stopped > 0
                && (peers.suspect, peers.unknown, peers.dead) == (0, 0, peers.stopped) =>
        {
            format!("; {} owned by stopped peers", shards.owned_by_silent)
        }
        _ => silent.map_or_else(String::new, |parts| format!("; {parts}")),
    };
    let unserved = match shards.unserved {
        0 => String::new(),
        unserved => format!("; {unserved} unserved"),
    };
    let is_healthy = unowned.is_empty() && unserved.is_empty() && silent.is_empty();
    let text = Text::from(format!("{}{unserved}{unowned}{silent}", format_with_total(&by_status)));
    if is_healthy { text } else { text.styled(style::YELLOW) }
}

fn sum(kinds: &[(u32, &str)]) -> u32 {
    kinds.iter().fold(0, |total, (count, _)| total.saturating_add(*count))
}

/// Formats the total, followed by the count of each kind.
fn format_with_total(kinds: &[(u32, &str)]) -> String {
    let total = sum(kinds);
    match format_counts(kinds).as_str() {
        "" => total.to_string(),
        kinds => format!("{total} ({kinds})"),
    }
}

/// The columns of a table of nodes.
pub fn header(display: DisplayOptions) -> Vec<&'static str> {
    let mut header = vec!["node", "role", "voter", "lag", "last contact", "api"];
    if display.wide {
        header.extend(["raft", "version", "level"]);
    }
    header
}

/// One node, a cell for each column.
pub fn row(node: &Node, display: DisplayOptions) -> Vec<Text> {
    let role = Text::from(enum_label(node.role().as_str_name()));
    let role = match node.role() {
        node::Role::Leader => role.styled(style::GREEN),
        node::Role::Unreachable => role.styled(style::RED),
        node::Role::Learner if node.read_only => Text::new("read-only"),
        node::Role::Candidate | node::Role::Learner => role.styled(style::YELLOW),
        node::Role::Follower | node::Role::Unspecified => role,
    };
    let contact = match node.last_contact_ms {
        Some(ms) if ms >= 10_000 => format!("{} ago", super::time::format_duration(ms / 1_000)),
        Some(ms) => format!("{ms}ms ago"),
        None => "-".to_owned(),
    };
    let lag = match (snapshot_percent(node), node.lag_entries) {
        (Some(percent), _) => format!("snapshot {percent}%"),
        (None, Some(lag)) => lag.to_string(),
        (None, None) => "-".to_owned(),
    };
    let mut row = vec![
        node.id.into(),
        role,
        Text::new(match (node.voter, node.read_only) {
            (true, _) => "yes",
            (false, false) => "no",
            (false, true) => "never",
        }),
        lag.into(),
        contact.into(),
        Text::new(&node.api),
    ];
    if display.wide {
        row.extend([
            Text::new(&node.raft),
            Text::new(&node.version),
            match node.feature_level {
                0 => Text::new(""),
                level => level.into(),
            },
        ]);
    }
    row
}
