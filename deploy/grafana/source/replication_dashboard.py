"""Dashboard of replication between clusters, and of failover."""

from panels import CLUSTER_VARIABLE, MESH_VARIABLE, ORANGE_FROM_ONE, dashboard, graph, stat, timeline
from queries import CLUSTER, MESH, NEWEST_NODE, on_nodes, rate, state_number

# If nodes disagree, the later state is shown.
ROLES = {"empty": "text", "passive": "blue", "active": "green", "fenced": "red"}
LINKS = {"streaming": "green", "seeding": "yellow", "seed_needed": "orange", "down": "red", "refused": "dark-red"}
STEPS = {"preflight": "yellow", "frozen": "orange", "handed_over": "blue"}
# In the metrics of a link, `cluster` is the follower. The leaders at both ends report it.
FOLLOWER = f'{MESH}, cluster=~"$cluster"'
ROLE = f"max by (cluster) ({state_number('meshkit_replication_role', CLUSTER, 'role', ROLES)})"
LAG = f"max by (cluster) (meshkit_replication_lag_seconds{{{FOLLOWER}}})"
STEP = f"{state_number('meshkit_failover_step', CLUSTER, 'step', STEPS)} or 0 * meshkit_failover_step{{{CLUSTER}}}"
NO_LINK = "No link reported"


def per_cluster(series: str) -> str:
    """Sums a value over each cluster's nodes."""
    return f"sum by (node_cluster) ({series})"


def last_hour(counter: str) -> str:
    """Returns each cluster's increase of a counter in the last hour."""
    return f"round({per_cluster(f'increase({counter}{{{CLUSTER}}}[1h])')})"


DASHBOARD = dashboard(
    "replication",
    "Replication",
    "Replication and failover between the clusters of one mesh. Most panels are empty if the mesh has one cluster.",
    [MESH_VARIABLE, CLUSTER_VARIABLE],
    [
        stat("Roles", "Each cluster's role, as its own nodes report it.", (ROLE, "{{cluster}}"), states=ROLES),
        stat(
            "Lag",
            "Age of the oldest write that each passive cluster lacks. An emergency failover would cut it off.",
            (LAG, "{{cluster}}"),
            unit="s",
            thresholds=[(None, "green"), (5, "orange")],
            empty=NO_LINK,
        ),
        stat(
            "Writes",
            "Refused: the active cluster's leader lacks its lease, or its first contact with the other clusters.",
            (f"max(meshkit_replication_serving{{{MESH}}})", "writes"),
            states={"refused": "red", "accepted": "green"},
            first=0,
            empty="Not reported",
        ),
        stat(
            "Witness",
            "Up if the witness responds to each cluster's leader and votes.",
            (f"min by (node_cluster) (meshkit_replication_witness_up{{{CLUSTER}}})", "from {{node_cluster}}"),
            states={"away": "red", "up": "green"},
            first=0,
            empty="Not reported",
        ),
        stat(
            "Epoch",
            "The mesh's fencing number. An emergency failover raises it.",
            (f"max(meshkit_replication_epoch{{{MESH}}})", "epoch"),
        ),
        stat(
            "Cut revisions",
            "Revisions that a failover cut off, and that the cluster keeps for review.",
            (f"max by (node_cluster) (meshkit_replication_tail_revisions{{{CLUSTER}}})", "{{node_cluster}}"),
            thresholds=ORANGE_FROM_ONE,
            empty="Not reported",
        ),
    ],
    "Links",
    [
        timeline(
            "Link state",
            "State of the link to each passive cluster. If the two ends disagree, the worse state is shown.",
            (f"max by (cluster) ({state_number('meshkit_replication_link', FOLLOWER, 'state', LINKS)})", "{{cluster}}"),
            LINKS,
            empty=NO_LINK,
        ),
        graph(
            "Lag in time",
            "Age of the oldest write that each passive cluster lacks. While the link is down, this is only a bound.",
            (LAG, "{{cluster}}"),
            unit="s",
            empty=NO_LINK,
        ),
        graph(
            "Lag in revisions",
            "Revisions that each passive cluster lacks.",
            (f"max by (cluster) (meshkit_replication_lag_revisions{{{FOLLOWER}}})", "{{cluster}}"),
            empty=NO_LINK,
        ),
    ],
    [
        graph(
            "Staleness of passive nodes",
            "Time since each node was last known to have every acknowledged write.",
            (f"meshkit_replication_staleness_seconds{{{CLUSTER}}}", "{{instance}}"),
            unit="s",
            empty="No passive node reported",
        ),
        graph(
            "Traffic",
            "Compressed bytes of revisions and seeds.",
            (per_cluster(rate("meshkit_replication_sent_bytes_total", CLUSTER)), "{{node_cluster}} sent"),
            (per_cluster(rate("meshkit_replication_received_bytes_total", CLUSTER)), "{{node_cluster}} received"),
            unit="binBps",
            empty=NO_LINK,
        ),
        graph(
            "Faults and seedings in the last hour",
            "A fault is a response with missing or damaged revisions. Three in a minute start a seeding.",
            (last_hour("meshkit_replication_faults_total"), "{{node_cluster}} faults"),
            (last_hour("meshkit_replication_seeds_total"), "{{node_cluster}} seedings"),
            empty=NO_LINK,
        ),
    ],
    "Failover",
    [
        timeline("Role history", "Each cluster's role, as its own nodes report it.", (ROLE, "{{cluster}}"), ROLES),
        timeline(
            "Planned failover",
            "Step of the running planned failover. One that ends between two scrapes does not appear here.",
            (f"max by (node_cluster) ({STEP})", "{{node_cluster}}"),
            {"none": "green", **STEPS},
            first=0,
            empty=NO_LINK,
        ),
        graph(
            "Lease left",
            "Time left on the active cluster's lease. At 0, the cluster stops acknowledging writes.",
            (f"max by (node_cluster) (meshkit_replication_lease_seconds{{{CLUSTER}}})", "{{node_cluster}}"),
            unit="s",
            empty="No lease reported",
        ),
    ],
    [
        stat(
            "Last planned failover",
            "Outcome and end of the last planned failover.",
            (
                "1000 * " + on_nodes(NEWEST_NODE, f"meshkit_failover_ended_timestamp_seconds{{{MESH}}}", "outcome"),
                "{{outcome}}",
            ),
            unit="dateTimeFromNow",
            empty="None reported",
        ),
    ],
)
