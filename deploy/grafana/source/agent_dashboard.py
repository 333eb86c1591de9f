"""Dashboard of agents and proxies."""

from panels import AGENT_VARIABLES, dashboard, graph
from queries import AGENT_SERVICE, quantile, rate

FIRST_HAND = f'{AGENT_SERVICE}, source!="peer"'

DASHBOARD = dashboard(
    "agent",
    "Agents",
    "The agents and proxies of one scrape job.",
    AGENT_VARIABLES,
    [
        graph(
            "Requests",
            "A forwarded request also counts as local at its owner.",
            (f"sum by (outcome) ({rate('meshkit_agent_requests_total', AGENT_SERVICE)})", "{{outcome}}"),
            unit="reqps",
        ),
        graph(
            "Held requests",
            "Requests wait for an owner while their shard moves.",
            (f"sum({rate('meshkit_agent_held_requests_total', AGENT_SERVICE)})", "held per second"),
            (f"sum(meshkit_agent_waiting_requests{{{AGENT_SERVICE}}})", "waiting now"),
        ),
        graph(
            "Latency",
            "Time until the start of the response, waits included.",
            (quantile(0.5, "meshkit_agent_request_duration_seconds", AGENT_SERVICE), "p50"),
            (quantile(0.99, "meshkit_agent_request_duration_seconds", AGENT_SERVICE), "p99"),
            unit="s",
        ),
    ],
    [
        graph(
            "Failures by cause",
            "Each failure counts at the agent where it arose.",
            (f"sum by (cause) ({rate('meshkit_agent_failures_total', AGENT_SERVICE)})", "{{cause}}"),
            unit="reqps",
        ),
        graph(
            "Abandoned requests",
            "The client gave up at this stage. Uploads and streams are no fault of the service.",
            (f"sum by (stage) ({rate('meshkit_agent_abandoned_requests_total', AGENT_SERVICE)})", "{{stage}}"),
            unit="reqps",
        ),
        graph(
            "Responses by status",
            "The service's responses and the agents' own.",
            (f"sum by (status) ({rate('meshkit_agent_responses_total', FIRST_HAND)})", "{{status}}"),
            unit="reqps",
        ),
    ],
    [
        graph(
            "Running requests",
            "Requests that the service has to answer, open streams, and keys with a process of their own.",
            (f"sum(meshkit_agent_running_requests{{{AGENT_SERVICE}}})", "requests"),
            (f"sum(meshkit_agent_open_streams{{{AGENT_SERVICE}}})", "streams"),
            (f"sum(meshkit_agent_awake_keys{{{AGENT_SERVICE}}})", "awake keys"),
        ),
        graph(
            "Time without a lease",
            "An agent without a lease serves no exclusive shard.",
            (f"max by (service) (meshkit_agent_lease_lost_seconds{{{AGENT_SERVICE}}})", "{{service}}"),
            unit="s",
        ),
        graph(
            "Request that blocks a move",
            "The age of the oldest request that a move waits for.",
            (f"max by (service) (meshkit_agent_move_blocker_seconds{{{AGENT_SERVICE}}})", "{{service}}"),
            unit="s",
        ),
    ],
)
