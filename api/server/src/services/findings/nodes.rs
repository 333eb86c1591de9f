//! Findings about this cluster: its quorum, nodes, alarms, heartbeats and disks.

use proto::v1::{Alarm, Node, Status, node::Role, status::Finding};
use raft::{DiskForecast, SLOW};
use statemachine::{cluster::AlarmKind, presence::MASS_SILENCE};

use super::{CRITICAL, NOTICE, WARNING, count, finding};

/// A disk that the history fills within this many days is reported.
const FORECAST_DAYS: u64 = 30;
const START_NODE: &str = "start the node if it is stopped; otherwise read its log, and check the network to it";

pub(super) fn of_cluster(status: &Status) -> Vec<Finding> {
    let writes = no_writes(status).into_iter();
    let writes = writes.chain(missing_voters(status));
    let others = status.nodes.iter().filter(|node| !is_slow(status, node));
    let nodes = writes.chain(others.filter_map(of_node));
    let nodes = nodes.chain(missing_read_only_nodes(status));
    let alarms = status.alarms.iter().map(|alarm| of_alarm(alarm, status));
    let suspects = status.peers_by_health.map_or(0, |peers| peers.suspect);
    let suspects = (suspects > 0).then(|| {
        let summary = match suspects {
            1 => "1 peer has missed its heartbeats".to_owned(),
            _ => format!("{suspects} peers have missed their heartbeats"),
        };
        finding("PEERS_SUSPECT", NOTICE, summary, "", "run `mesh presence list`")
    });
    nodes.chain(alarms).chain(suspects).collect()
}

/// A slow node acknowledges late or never. Its alarm names the cause, so it is not reported as unreachable too.
fn is_slow(status: &Status, node: &Node) -> bool {
    status.alarms.iter().any(|one| one.name == SLOW && one.node == node.id)
}

fn no_writes(status: &Status) -> Option<Finding> {
    let (reason, hint) = match status.unhealthy_reason.as_str() {
        "" if status.quorum && status.leader.is_some() => return None,
        "" => (
            "no leader with a quorum is known",
            "start the nodes that are down, and check the network between the nodes",
        ),
        reason => (reason, status.unhealthy_hint.as_str()),
    };
    Some(finding(
        "NO_WRITES",
        CRITICAL,
        "writes have stopped".to_owned(),
        reason,
        hint,
    ))
}

/// Reports voters that do not respond, before the status can name them.
fn missing_voters(status: &Status) -> Option<Finding> {
    let voters = || status.nodes.iter().filter(|node| node.voter);
    let (reachable, all) = (status.voters_reachable as usize, voters().count());
    let expected = voters().filter(|node| !is_slow(status, node)).count();
    let is_unnamed = (1..expected).contains(&reachable) && voters().all(|node| node.role() != Role::Unreachable);
    let summary = is_unnamed.then(|| format!("{reachable} of {all} voters respond"))?;
    Some(finding(
        "NODE_UNREACHABLE",
        WARNING,
        summary,
        "",
        "run `mesh status` again in a few seconds, which then names the node",
    ))
}

/// Reports the read-only nodes that do not respond, and the nodes that get their routers.
fn missing_read_only_nodes(status: &Status) -> Option<Finding> {
    let read_only = status.nodes.iter().filter(|node| node.read_only);
    let (missing, others): (Vec<&Node>, Vec<&Node>) = read_only.partition(|node| node.role() == Role::Unreachable);
    let ids: Vec<String> = missing.iter().map(|node| node.id.to_string()).collect();
    let summary = match ids.as_slice() {
        [] => return None,
        [id] => format!("read-only node {id} does not respond"),
        _ => format!("read-only nodes {} do not respond", ids.join(", ")),
    };
    let routers = match others.len() {
        0 => "routers now watch the voters, which refuse them before they refuse peers".to_owned(),
        left => format!("routers move to the remaining {}", count(left as u64, "read-only node")),
    };
    Some(finding(
        "READ_ONLY_UNREACHABLE",
        WARNING,
        summary,
        &format!("{routers}; the quorum is not affected"),
        "start each node that is down, or remove it with `mesh members remove`",
    ))
}

fn of_node(node: &Node) -> Option<Finding> {
    let (id, severity) = (node.id, if node.voter { WARNING } else { NOTICE });
    if node.role() == Role::Unreachable {
        let summary = format!("node {id} does not respond");
        return (!node.read_only).then(|| finding("NODE_UNREACHABLE", severity, summary, "", START_NODE));
    }
    let rebuild = node.rebuild.as_ref()?;
    let percent = rebuild.sent_bytes.saturating_mul(100).checked_div(rebuild.total_bytes);
    let progress = match (percent.filter(|_| !rebuild.installed), node.lag_entries) {
        // The size is an estimate, so stay below 100 % until the snapshot is installed.
        (Some(percent), _) => format!(
            ": {} MiB of the snapshot sent, {}%",
            rebuild.sent_bytes >> 20,
            percent.min(99)
        ),
        (None, Some(lag)) if rebuild.installed => format!(": it has the snapshot, and is {lag} entries behind"),
        (None, Some(lag)) if lag > 0 => format!(": it is {lag} entries behind"),
        (None, _) => String::new(),
    };
    let summary = format!("node {id} is being rebuilt{progress}");
    let hint = match node.read_only {
        true => "wait: it is read-only, so the quorum does not depend on it",
        false => "wait, and restart no other node",
    };
    Some(finding("NODE_REBUILDING", severity, summary, "", hint))
}

fn of_alarm(alarm: &Alarm, status: &Status) -> Finding {
    let Alarm { name, node, detail, .. } = alarm;
    let leads = status.leader.as_ref().is_some_and(|leader| leader.id == *node);
    let free_space = "free space on that disk or enlarge it, or lower `retention.history`";
    let (severity, summary, hint) = match AlarmKind::parse(name) {
        Some(AlarmKind::NoSpace) if leads => {
            let summary = "the leader's disk is nearly full, so most writes are refused";
            (CRITICAL, summary.to_owned(), free_space)
        }
        Some(AlarmKind::NoSpace) => (WARNING, format!("the disk of node {node} is nearly full"), free_space),
        Some(AlarmKind::Corrupt) => (
            CRITICAL,
            format!("the state of node {node} is damaged"),
            "keep a copy of its data directory, and rebuild the node while the others are healthy",
        ),
        Some(AlarmKind::Clock) => (
            WARNING,
            format!("the clock of node {node} is wrong"),
            "repair the time synchronisation on its machine",
        ),
        None if name == MASS_SILENCE => (
            CRITICAL,
            "too many peers are silent".to_owned(),
            "run `mesh presence list`, and check that those peers run and can reach the nodes",
        ),
        None if name == SLOW => (
            WARNING,
            format!("node {node} is too slow to serve"),
            "check the disk latency and the CPU load of its machine",
        ),
        None => (
            NOTICE,
            format!("node {node} has the alarm {name}"),
            "run `mesh alarms list`, and read that node's log",
        ),
    };
    finding(name, severity, summary, detail, hint)
}

pub(super) fn of_forecast(forecast: DiskForecast) -> Option<Finding> {
    let days = forecast
        .full_in
        .filter(|time| !time.is_zero())?
        .as_secs()
        .div_ceil(86_400);
    (days <= FORECAST_DAYS).then(|| {
        let (node, time) = (forecast.node, count(days, "day"));
        let (held, daily) = (forecast.history_bytes >> 20, forecast.bytes_per_day.div_ceil(1 << 20));
        finding(
            "DISK_FILLING",
            NOTICE,
            format!("the history fills the disk of node {node} within {time}"),
            &format!("it has {held} MiB, and grows by {daily} MiB a day"),
            "lower `retention.history`, or enlarge the disk",
        )
    })
}

#[cfg(test)]
mod tests {
    use proto::v1::{node::Rebuild, status::Leader};

    use super::*;

    #[test]
    fn node_that_is_being_rebuilt_is_named_with_its_progress() {
        for (sent, total, installed, lag_entries, said) in [
            (812, 2_048, false, None, ": 812 MiB of the snapshot sent, 39%"),
            (900, 800, false, None, ": 900 MiB of the snapshot sent, 99%"),
            (
                812,
                812,
                true,
                Some(70),
                ": it has the snapshot, and is 70 entries behind",
            ),
            (0, 0, false, Some(70), ": it is 70 entries behind"),
            (0, 0, false, None, ""),
        ] {
            let rebuild = Rebuild {
                sent_bytes: sent << 20,
                total_bytes: total << 20,
                installed,
            };
            let node = Node {
                id: 2,
                rebuild: Some(rebuild),
                lag_entries,
                ..Node::default()
            };
            assert_eq!(
                of_node(&node).unwrap().summary,
                format!("node 2 is being rebuilt{said}")
            );
        }
    }

    #[test]
    fn silent_read_only_nodes_are_one_warning_that_names_the_routers_fallback() {
        let (up, down) = (Role::Learner, Role::Unreachable);
        let found = |roles: [Role; 2]| -> Vec<String> {
            let nodes = (4..).zip(roles).map(|(id, role)| Node {
                id,
                read_only: true,
                role: role.into(),
                ..Node::default()
            });
            let status = Status {
                quorum: true,
                leader: Some(Leader::default()),
                nodes: nodes.collect(),
                ..Status::default()
            };
            let line = |one: &Finding| format!("{}: {}: {}", one.severity, one.summary, one.detail);
            of_cluster(&status).iter().map(line).collect()
        };
        assert_eq!(found([up, up]), Vec::<String>::new());
        assert_eq!(
            found([up, down]),
            [
                "warning: read-only node 5 does not respond: routers move to the remaining 1 read-only node; the quorum \
              is not affected"
            ]
        );
        assert_eq!(
            found([down, down]),
            [
                "warning: read-only nodes 4, 5 do not respond: routers now watch the voters, which refuse them before \
              they refuse peers; the quorum is not affected"
            ]
        );
    }

    #[test]
    fn alarm_is_critical_only_if_it_stops_service_or_needs_a_repair() {
        let status = Status {
            leader: Some(Leader {
                id: 1,
                api: String::new(),
            }),
            ..Status::default()
        };
        for (name, node, severity) in [
            ("NOSPACE", 1, CRITICAL),
            ("NOSPACE", 2, WARNING),
            ("CORRUPT", 2, CRITICAL),
            ("CLOCK", 2, WARNING),
            (SLOW, 2, WARNING),
            (MASS_SILENCE, 0, CRITICAL),
            ("CERTIFICATE", 1, NOTICE),
        ] {
            let alarm = Alarm {
                name: name.to_owned(),
                node,
                ..Alarm::default()
            };
            assert_eq!(of_alarm(&alarm, &status).severity, severity, "{name} of node {node}");
        }
    }
}
