"""Dashboard of the services, as their clients see them."""

from panels import MESH_VARIABLE, SERVICE_VARIABLE, dashboard, graph, stat, timeline
from queries import ACTIVE_LEADER, SERVICE, on_nodes, rate, state_number

SEVERITIES = {"notice": "blue", "warning": "orange", "critical": "red"}


def _gauge(metric: str, by: str) -> str:
    return on_nodes(ACTIVE_LEADER, f"{metric}{{{SERVICE}}}", by)


SERVED = _gauge("meshkit_service_keys_served_ratio", "service, namespace")
# Each leader counts the requests of its own term.
REQUESTS = f"sum by (service) ({rate('meshkit_service_requests_total', SERVICE)})"
FAILURES = f"sum by (service) ({rate('meshkit_service_requests_failed_total', SERVICE)})"
FINDINGS = state_number("meshkit_finding", f'{SERVICE}, service!=""', "severity", SEVERITIES)

DASHBOARD = dashboard(
    "services",
    "Services",
    "The services of one mesh. For the past of a key, run `mesh why`.",
    [MESH_VARIABLE, SERVICE_VARIABLE],
    [
        stat(
            "Keys served now",
            "The share of keys that are known to be served, in each service's worst namespace.",
            (f"min by (service) ({SERVED})", "{{service}}"),
            unit="percentunit",
            thresholds=[(None, "orange"), (1, "green")],
        )
    ],
    [
        graph(
            "Keys served",
            "The share of each namespace's keys. In a gap, no leader could be scraped.",
            (SERVED, "{{namespace}}"),
            unit="percentunit",
        ),
        graph(
            "Unserved shards by cause",
            "Shards that clients cannot reach.",
            (_gauge("meshkit_service_shards_unserved", "namespace, cause"), "{{namespace}}: {{cause}}"),
            stacked=True,
            empty="None",
        ),
    ],
    [
        graph("Reported requests", "The requests that peers report.", (REQUESTS, "{{service}}"), unit="reqps"),
        graph(
            "Share of failed requests",
            "Requests that got a server's error, or no response in time.",
            (f"{FAILURES} / ({REQUESTS} > 0)", "{{service}}"),
            unit="percentunit",
        ),
        graph(
            "Latency of the slowest peer",
            "The 99th percentile of the time to a response.",
            (_gauge("meshkit_service_latency_p99_seconds", "service"), "{{service}}"),
            unit="s",
        ),
    ],
    [
        timeline(
            "Findings",
            "The services' part of `mesh status`.",
            (on_nodes(ACTIVE_LEADER, FINDINGS, "service, name"), "{{service}}: {{name}}"),
            states=SEVERITIES,
            empty="None",
        ),
        graph(
            "Peers of the services",
            "Stopped peers have left cleanly.",
            (f"sum by (health) ({_gauge('meshkit_service_peers', 'service, health')})", "{{health}}"),
            stacked=True,
        ),
    ],
)
