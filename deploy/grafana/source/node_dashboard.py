"""Dashboard of single nodes: API, watches, consensus and storage."""

from panels import CLUSTER_VARIABLE, MESH_VARIABLE, NODE_VARIABLE, RED_FROM_ONE, Query, dashboard, graph, stat
from queries import NODE, quantile, rate

DAY = 86400
FREE = f"meshkit_disk_free_bytes{{{NODE}}}"
MARK = f"meshkit_disk_mark_bytes{{{NODE}}}"


def gauge(metric: str) -> Query:
    """Returns a query with one series per node."""
    return f"{metric}{{{NODE}}}", "{{instance}}"


def total(counter: str, by: str) -> str:
    """Returns a counter's rate, summed over the selected nodes."""
    return f"sum by ({by}) ({rate(counter, NODE)})"


def log_index(at: str) -> str:
    """Returns one position in each node's log."""
    return f'max by (instance) (meshkit_raft_log_index{{{NODE}, at="{at}"}})'


DASHBOARD = dashboard(
    "node",
    "Node",
    "The selected nodes. Panels without a series per node combine all of them.",
    [MESH_VARIABLE, CLUSTER_VARIABLE, NODE_VARIABLE],
    [
        stat(
            "Nodes down",
            "Selected nodes whose last scrape failed.",
            (f"sum(1 - up{{{NODE}}})", "down"),
            thresholds=RED_FROM_ONE,
        ),
        stat(
            "Disk headroom",
            "Free space above the mark on the fullest node. At 0, that node refuses mutations.",
            (f"min({FREE} - {MARK})", "headroom"),
            unit="bytes",
            thresholds=[(None, "red"), (1, "orange"), (2**30, "green")],
        ),
        stat(
            "Certificates expire in",
            "Time until the first node certificate and the first authority expire.",
            (f"min by (use) (meshkit_certificate_expiry_seconds{{{NODE}}}) - time()", "{{use}}"),
            unit="s",
            thresholds=[(None, "red"), (7 * DAY, "orange"), (30 * DAY, "green")],
        ),
        stat(
            "Panics",
            "Request handlers that panicked in the selected time range. The node's log names each request.",
            (f"round(sum(increase(meshkit_api_panics_total{{{NODE}}}[$__range])))", "panics"),
            thresholds=RED_FROM_ONE,
        ),
    ],
    "API",
    [
        graph(
            "Requests by action",
            "Requests per second, for the actions that were called.",
            (total("meshkit_api_requests_total", "action") + " > 0", "{{action}}"),
            unit="reqps",
        ),
        graph(
            "Latency by action",
            "99th percentile of the time until the response begins. Long polls wait on purpose.",
            (quantile(0.99, "meshkit_api_request_duration_seconds", NODE, "action") + " > 0", "{{action}}"),
            unit="s",
        ),
        graph(
            "Requests by transport",
            "Requests per second over HTTP/3, HTTP/2 and HTTP/1.1, and requests that were forwarded to the leader.",
            (total("meshkit_api_requests_total", "transport"), "{{transport}}"),
            (f"sum({rate('meshkit_api_forwarded_total', NODE)})", "forwarded"),
            unit="reqps",
        ),
    ],
    [
        graph("Requests in flight", "Requests under way, without watches.", gauge("meshkit_api_requests_in_flight")),
        graph(
            "Downgrades from HTTP/3",
            "Requests per second from clients that fell back to TCP, by their reason. `timeout` means that UDP is lost.",
            (total("meshkit_api_transport_downgrades_total", "reason") + " > 0", "{{reason}}"),
            unit="reqps",
            empty="None reported",
        ),
        graph("Connections", "Open API connections.", gauge("meshkit_api_connections")),
        graph(
            "Refused or closed connections",
            "Connections per second that the node refused or closed, on the API port and the node-to-node port.",
            (total("meshkit_api_connections_cut_total", "reason") + " > 0", "API {{reason}}"),
            (total("meshkit_raft_refused_connections_total", "reason") + " > 0", "Raft {{reason}}"),
            unit="cps",
            empty="None reported",
        ),
    ],
    "Watches",
    [
        graph(
            "Open watches",
            "Watches over gRPC and server-sent events.",
            (f"sum by (instance) (meshkit_api_watches{{{NODE}}})", "{{instance}}"),
            empty="No watches reported",
        ),
        graph(
            "Watch messages",
            "Messages per second that were handed to watches.",
            (total("meshkit_api_watch_messages_total", "action"), "{{action}}"),
            unit="mps",
            empty="No watches reported",
        ),
        graph(
            "Watch lag",
            "Revisions that the slowest watch is behind its node.",
            gauge("meshkit_api_watch_lag_revisions"),
        ),
    ],
    "Consensus",
    [
        graph("Term", "The Raft term. Every election raises it.", gauge("meshkit_raft_term")),
        graph(
            "Apply backlog",
            "Log entries that are committed but not yet applied.",
            (f"clamp_min({log_index('committed')} - {log_index('applied')}, 0)", "{{instance}}"),
        ),
        graph(
            "Round trips",
            "Median round trip from each node to the others that it has measured.",
            (f"meshkit_raft_member_round_trip_seconds{{{NODE}}}", "{{instance}} to {{node}}"),
            unit="s",
        ),
    ],
    [
        graph(
            "Log entries",
            "Entries per second that were written to the Raft log.",
            (rate("meshkit_raft_log_entries_total", NODE), "{{instance}}"),
            unit="wps",
        ),
        graph(
            "Log syncs",
            "Disk syncs of the Raft log per second. Under load, one sync covers many entries.",
            (rate("meshkit_raft_log_syncs_total", NODE), "{{instance}}"),
            unit="ops",
        ),
        graph(
            "Log throughput",
            "Bytes per second that were written to the Raft log.",
            (rate("meshkit_raft_log_bytes_total", NODE), "{{instance}}"),
            unit="binBps",
        ),
    ],
    "Storage",
    [
        graph(
            "Free disk space",
            "Free space without the ballast. Below its mark, a node refuses mutations.",
            (FREE, "{{instance}}"),
            (f"max({MARK})", "highest mark"),
            unit="bytes",
        ),
        graph(
            "Storage memory",
            "Memory of RocksDB: block caches, memtables and table readers.",
            (f"sum by (instance) (meshkit_storage_memory_bytes{{{NODE}}})", "{{instance}}"),
            unit="bytes",
        ),
        graph(
            "Audit file backlog",
            "Applied revisions that are not yet in the node's audit files.",
            (f"clamp_min(meshkit_revision{{{NODE}}} - meshkit_audit_file_revision{{{NODE}}}, 0)", "{{instance}}"),
            empty="No audit files reported",
        ),
    ],
)
