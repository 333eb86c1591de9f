"""Dashboard of one service's agents."""

from panels import SERVICE_VARIABLE, dashboard, graph
from queries import MESH, quantile, rate

DASHBOARD = dashboard(
    "agent",
    "Agents",
    "The agents and proxies of one scrape job.",
    [SERVICE_VARIABLE],
    [
        graph(
            "Requests",
            "A forwarded request also counts as local at its owner.",
            (f"sum by (outcome) ({rate('meshkit_agent_requests_total', MESH)})", "{{outcome}}"),
            unit="reqps",
        ),
        graph(
            "Held requests",
            "Requests wait for an owner while their shard moves.",
            (f"sum({rate('meshkit_agent_held_requests_total', MESH)})", "held per second"),
            (f"sum(meshkit_agent_waiting_requests{{{MESH}}})", "waiting now"),
        ),
        graph(
            "Latency",
            "Time until the start of the response, waits included.",
            (quantile(0.5, "meshkit_agent_request_duration_seconds", MESH), "p50"),
            (quantile(0.99, "meshkit_agent_request_duration_seconds", MESH), "p99"),
            unit="s",
        ),
    ],
)
