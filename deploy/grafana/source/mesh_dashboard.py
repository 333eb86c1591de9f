"""Overview dashboard: quorum, peers, requests and the audit trail."""

from panels import CLUSTER_VARIABLE, MESH_VARIABLE, ORANGE_FROM_ONE, RED_FROM_ONE, dashboard, graph, stat, timeline
from queries import ACTIVE_LEADER, CLUSTER, MESH, NEWEST_NODE, on_nodes, quantile, rate, replicated, state_number

RAFT_ROLES = {
    "follower": "blue",
    "leader": "green",
    "learner": "purple",
    "candidate": "orange",
    "stopped": "red",
    "read_only": "light-blue",
}
RAFT_ROLE = state_number("meshkit_raft_role", CLUSTER, "role", RAFT_ROLES)
ALARMS = f"max by (node_cluster, name, node) (meshkit_alarm{{{CLUSTER}}})"
REACHABLE = f"meshkit_raft_voters_reachable{{{CLUSTER}}}"
VOTERS = f"meshkit_raft_voters{{{CLUSTER}}}"
# Only a leader counts: it scores 1 with a majority, and 2 with all voters.
QUORUM = (
    f"max by (node_cluster) (({REACHABLE} > bool {VOTERS} / 2) + ({REACHABLE} == bool {VOTERS}) "
    f'and on (instance) meshkit_raft_role{{{CLUSTER}, role="leader"}}) or max by (node_cluster) (0 * up{{{CLUSTER}}})'
)
DURATION = "meshkit_api_request_duration_seconds"

DASHBOARD = dashboard(
    "mesh",
    "Mesh",
    "Health of one mesh. Peers, shards and the audit trail belong to the whole mesh and ignore the cluster filter.",
    [MESH_VARIABLE, CLUSTER_VARIABLE],
    [
        stat(
            "Quorum",
            "Degraded: the leader reaches a majority, but not all voters. None: no scraped leader has a majority.",
            (QUORUM, "{{node_cluster}}"),
            states={"none": "red", "degraded": "orange", "healthy": "green"},
            first=0,
        ),
        stat(
            "Nodes down",
            "Nodes whose last scrape failed.",
            (f"sum(1 - up{{{CLUSTER}}})", "down"),
            thresholds=RED_FROM_ONE,
        ),
        stat(
            "Alarms",
            "Alarms that are up, each counted once per cluster. `mesh alarms list` has the details.",
            (f"count({ALARMS}) or 0 * max({VOTERS})", "alarms"),
            thresholds=RED_FROM_ONE,
        ),
        stat(
            "Silent peers",
            "Peers that are suspect or dead.",
            (f'sum(meshkit_peers_seen{{{MESH}, health=~"suspect|dead"}} and on (instance) {NEWEST_NODE})', "silent"),
            thresholds=ORANGE_FROM_ONE,
        ),
        stat(
            "Unowned shards",
            "Shards without an owner.",
            (replicated("meshkit_shards_unowned"), "unowned"),
            thresholds=RED_FROM_ONE,
        ),
        stat(
            "Running operations",
            "Drains and other long-running work. See `mesh operations list`.",
            (replicated("meshkit_operations_running"), "running"),
        ),
    ],
    "Clusters",
    [
        timeline(
            "Raft roles",
            "Each node's role in its cluster. A node is down if its scrape failed.",
            (f"max by (instance) ({RAFT_ROLE} or (up{{{CLUSTER}}} == 0))", "{{instance}}"),
            {"down": "dark-red", **RAFT_ROLES},
            first=0,
        ),
        timeline(
            "Alarm history",
            "Alarms by cluster and node. Node 0 stands for the whole mesh.",
            (ALARMS, "{{name}} {{node_cluster}}/{{node}}"),
            {"up": "red"},
            empty="No alarms reported",
        ),
    ],
    [
        graph(
            "Reachable voters",
            "The most voters that any node reaches, and the number that a quorum needs.",
            (f"max by (node_cluster) ({REACHABLE})", "{{node_cluster}} reachable"),
            (f"floor(max by (node_cluster) ({VOTERS}) / 2) + 1", "{{node_cluster}} needed"),
        ),
        graph(
            "Node lag",
            "Log entries that each node is behind its leader.",
            (
                f"max by (node_cluster, node) (meshkit_raft_member_lag_entries{{{CLUSTER}}})",
                "{{node_cluster}}/{{node}}",
            ),
        ),
        graph(
            "Clock offset",
            "How far each node's clock is ahead of the voters' median. By default, the alarm goes up at 1 s.",
            (f"max by (node_cluster, node) (meshkit_clock_offset_seconds{{{CLUSTER}}})", "{{node_cluster}}/{{node}}"),
            unit="s",
        ),
    ],
    "Peers",
    [
        graph(
            "Peers by health",
            "Unknown peers have never sent a heartbeat.",
            (replicated("meshkit_peers_seen", "health"), "{{health}}"),
            stacked=True,
        ),
        graph(
            "Peers by status",
            "Peers by administrative status.",
            (replicated("meshkit_peers", "status"), "{{status}}"),
            stacked=True,
        ),
        graph(
            "Heartbeats",
            "Heartbeats per second. With the lease `none`, the peer may not serve.",
            (f"sum by (lease) ({rate('meshkit_api_heartbeats_total', MESH)})", "lease {{lease}}"),
            unit="reqps",
            empty="No heartbeats reported",
        ),
    ],
    "Requests",
    [
        graph(
            "Requests",
            "Requests per second, summed over each cluster's nodes. Includes heartbeats and scrapes.",
            (f"sum by (node_cluster) ({rate('meshkit_api_requests_total', CLUSTER)})", "{{node_cluster}}"),
            unit="reqps",
        ),
        graph(
            "Failed requests",
            "Requests per second by error code, client errors included. The rate omits the first failures of each kind.",
            ("sum by (code) (" + rate("meshkit_api_requests_total", CLUSTER + ', code!="ok"') + ")", "{{code}}"),
            unit="reqps",
            empty="No failures reported",
        ),
        graph(
            "Request latency",
            "Time until the response begins, over all actions. The node dashboard splits it by action.",
            (quantile(0.5, DURATION, CLUSTER), "median"),
            (quantile(0.99, DURATION, CLUSTER), "99th percentile"),
            unit="s",
        ),
    ],
    "Audit trail",
    [
        graph(
            "Commits",
            "Revisions per second on the active cluster's leader. Each has one audit record.",
            (
                on_nodes(ACTIVE_LEADER, f"clamp_min(deriv(meshkit_revision{{{MESH}}}[$__rate_interval]), 0)"),
                "revisions",
            ),
            unit="ops",
        ),
        graph(
            "Unsigned audit records",
            "Records since the last checkpoint. By default, the leader signs every minute or 1,000 records.",
            (replicated("meshkit_audit_unsigned_records"), "unsigned"),
        ),
        graph(
            "Failed authentications",
            "Requests per second with a missing or refused credential. The nodes' audit files name the addresses.",
            (f"sum by (node_cluster) ({rate('meshkit_api_auth_failures_total', CLUSTER)})", "{{node_cluster}}"),
            unit="reqps",
        ),
    ],
)
