"""PromQL fragments that select the right nodes for each kind of metric."""

MESH = 'job="$mesh"'
CLUSTER = f'{MESH}, node_cluster=~"$cluster"'
SERVICE = f'{MESH}, service=~"$service"'
NODE = f'{CLUSTER}, instance=~"$node"'
# Links between dashboards pass variables on by name. Agents have a job of their own, so its variable is not `mesh`.
AGENTS = 'job="$agents"'
AGENT_SERVICE = f'{AGENTS}, service=~"$service"'

# A partitioned node keeps old counts, and a deposed cluster may have a higher revision in an older epoch.
NEWEST_NODE = f"topk(1, meshkit_revision{{{MESH}}} and meshkit_epoch{{{MESH}}} == scalar(max(meshkit_epoch{{{MESH}}})))"
ACTIVE_LEADER = (
    f'(meshkit_raft_role{{{MESH}, role="leader"}} '
    f'and on (instance) meshkit_replication_role{{{MESH}, role="active"}} == 1)'
)


def on_nodes(nodes: str, series: str, by: str = "") -> str:
    """Returns the maximum of `series` over the nodes that the expression `nodes` selects."""
    grouping = f" by ({by}) " if by else ""
    return f"max{grouping}(({series}) and on (instance) {nodes})"


def replicated(metric: str, by: str = "") -> str:
    """Reads a gauge that every node has a copy of from the most up-to-date node."""
    return on_nodes(NEWEST_NODE, f"{metric}{{{MESH}}}", by)


def from_leader(metric: str) -> str:
    """Reads a gauge that only the active cluster's leader measures."""
    return on_nodes(ACTIVE_LEADER, f"{metric}{{{MESH}}}")


def rate(counter: str, selector: str) -> str:
    """Returns a counter's increase per second."""
    return f"rate({counter}{{{selector}}}[$__rate_interval])"


def quantile(share: float, histogram: str, selector: str, by: str = "") -> str:
    """Returns a quantile of a histogram over all selected nodes."""
    labels = f"le, {by}" if by else "le"
    return f"histogram_quantile({share}, sum by ({labels}) ({rate(histogram + '_bucket', selector)}))"


def state_number(metric: str, selector: str, label: str, states: dict[str, str]) -> str:
    """Turns a gauge that is 1 for the current state into that state's position in `states`, counted from 1."""
    terms = (f'{number} * ({metric}{{{selector}, {label}="{state}"}} == 1)' for number, state in enumerate(states, 1))
    return " or ".join(terms)
