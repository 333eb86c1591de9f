"""Dashboard of shards, their moves and the rebalancer."""

from panels import MESH_VARIABLE, ORANGE_FROM_ONE, RED_FROM_ONE, dashboard, graph, stat, timeline
from queries import ACTIVE_LEADER, MESH, NEWEST_NODE, from_leader, on_nodes, rate, replicated, state_number

STATES = {
    "steady": "green",
    "investigating": "yellow",
    "draining": "purple",
    "planPending": "orange",
    "executing": "blue",
    "completed": "dark-green",
    "failed": "red",
}
STATE = on_nodes(ACTIVE_LEADER, state_number("meshkit_rebalancer_state", MESH, "state", STATES))
# Every node records every plan, which cancels out in the quotient of these two.
PLAN_SECONDS = f"increase(meshkit_rebalancer_plan_duration_seconds_sum{{{MESH}}}[1h])"
PLAN_COUNT = f"increase(meshkit_rebalancer_plan_duration_seconds_count{{{MESH}}}[1h])"


def per_minute(counter: str, by: str) -> str:
    """Returns the rate of a counter that every node increments for the same event."""
    return f"60 * max by ({by}) ({rate(counter, MESH)})"


DASHBOARD = dashboard(
    "shards",
    "Shards and rebalancing",
    "Shards and the rebalancer of one mesh. For names of shards and peers, run `mesh shards rebalance status`.",
    [MESH_VARIABLE],
    [
        stat("Namespaces", "Namespaces in the mesh.", (replicated("meshkit_namespaces"), "namespaces")),
        stat(
            "Shards",
            "Shards in all namespaces.",
            (f"sum(meshkit_shards{{{MESH}}} and on (instance) {NEWEST_NODE})", "shards"),
        ),
        stat(
            "Unowned shards",
            "Shards without an owner.",
            (replicated("meshkit_shards_unowned"), "unowned"),
            thresholds=RED_FROM_ONE,
        ),
        stat(
            "Unserved shards",
            "Shards that clients cannot reach. The dashboard Services has the causes.",
            (from_leader("meshkit_shards_unserved"), "unserved"),
            thresholds=RED_FROM_ONE,
        ),
        stat("Rebalancer", "State of the rebalancer.", (STATE, "state"), states=STATES, empty="No active leader"),
        stat(
            "Plans awaiting approval",
            "Approve or reject them with `mesh shards rebalance`.",
            (replicated("meshkit_rebalancer_plans_pending"), "pending"),
            thresholds=ORANGE_FROM_ONE,
        ),
    ],
    "Shards",
    [
        graph(
            "Shards by status",
            "Shards in all namespaces. Click a status in the legend to see it alone.",
            (replicated("meshkit_shards", "status"), "{{status}}"),
            stacked=True,
        ),
        graph(
            "Shards at risk",
            "Shards without an owner, and shards whose owner is silent.",
            (replicated("meshkit_shards_unowned"), "unowned"),
            (replicated("meshkit_shards_owned_by_silent"), "on silent peers"),
        ),
        graph(
            "Finished moves",
            "Moves per minute, from any cause. A series begins with its first moves, so the rate omits those.",
            (per_minute("meshkit_shard_moves_total", "end"), "{{end}}"),
            unit="opm",
            empty="No moves reported",
        ),
    ],
    "Balance",
    [
        timeline(
            "Rebalancer state", "State of the rebalancer on the active cluster's leader.", (STATE, "state"), STATES
        ),
        graph(
            "Peers outside the target range",
            "Peers whose smoothed load is outside the target range. No plan helps the waiting ones.",
            (from_leader("meshkit_rebalancer_peers_outside_band"), "outside"),
            (from_leader("meshkit_rebalancer_peers_waiting"), "waiting"),
        ),
        graph(
            "Longest imbalance",
            "Longest time that a peer has been outside the target range, and that one has waited for rebalancing.",
            (from_leader("meshkit_rebalancer_peers_outside_band_seconds"), "outside"),
            (from_leader("meshkit_rebalancer_peer_due_seconds"), "due"),
            unit="s",
        ),
    ],
    "Plans",
    [
        graph(
            "Plan moves in flight",
            "Moves of plans that have begun and not ended.",
            (replicated("meshkit_rebalancer_moves_in_flight"), "in flight"),
        ),
        graph(
            "Finished plan moves",
            "Moves of plans per minute, by outcome.",
            (per_minute("meshkit_rebalancer_moves_total", "outcome"), "{{outcome}}"),
            unit="opm",
        ),
        graph(
            "Time without progress",
            "Time since the executing plan began or ended a move. It is 0 while the plan is paused.",
            (from_leader("meshkit_rebalancer_plan_stalled_seconds"), "stalled"),
            unit="s",
        ),
    ],
    [
        graph(
            "Plans finished in the last hour",
            "Plans by outcome, in a sliding window of one hour.",
            (f"round(max by (outcome) (increase(meshkit_rebalancer_plans_total{{{MESH}}}[1h])))", "{{outcome}}"),
        ),
        graph(
            "Mean plan duration",
            "Mean time from start to end of the plans that finished in the last hour, pauses included.",
            (f"sum({PLAN_SECONDS}) / (sum({PLAN_COUNT}) > 0)", "mean"),
            unit="s",
            empty="No finished plans reported",
        ),
        graph(
            "Guardrail hits",
            "Times per minute that a rule delayed the rebalancer or kept a shard in place.",
            (per_minute("meshkit_rebalancer_guardrail_hits_total", "rule") + " > 0", "{{rule}}"),
            unit="opm",
            empty="No hits reported",
        ),
    ],
    "Elastic shards",
    [
        graph(
            "Splits, merges and readers",
            "Changes to elastic shards per minute.",
            (per_minute("meshkit_rebalancer_resizes_total", "kind"), "{{kind}}"),
        ),
        graph(
            "Hot keys",
            "Isolated keys that are too hot for their servers, because of writes or for lack of readers.",
            (from_leader("meshkit_rebalancer_hot_keys"), "keys"),
        ),
    ],
)
