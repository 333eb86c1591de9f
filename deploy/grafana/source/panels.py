"""Builds Grafana's JSON model of panels, variables and dashboards."""

from typing import Any

from queries import AGENTS, CLUSTER, MESH

Json = dict[str, Any]
# A query is a PromQL expression and its legend.
Query = tuple[str, str]
# The base colour, then the colours that apply from each value upwards.
Thresholds = list[tuple[float | None, str]]

SOURCE = {"type": "prometheus", "uid": "${datasource}"}
GRID_WIDTH = 24
NEUTRAL: Thresholds = [(None, "text")]
ORANGE_FROM_ONE: Thresholds = [(None, "green"), (1, "orange")]
RED_FROM_ONE: Thresholds = [(None, "green"), (1, "red")]
# Series that are named after a health, status or outcome have the same colour in every graph.
SERIES_COLOURS = {
    "green": "alive|active|done|moved|completed|renewed",
    "orange": "suspect|draining|paused|skipped|cancelled",
    "red": "dead|failed|timed_out",
    "blue": "moving|cordoned",
    "purple": "unknown|drained|disabled|stopped",
}


def _panel(kind: str, title: str, description: str, queries: tuple[Query, ...], defaults: Json, options: Json) -> Json:
    # A stat shows the present. A range query would keep showing the last value of a node that is gone.
    instant = kind == "stat"
    targets = [
        {"refId": chr(ord("A") + index), "expr": expr, "legendFormat": legend, "instant": instant, "range": not instant}
        for index, (expr, legend) in enumerate(queries)
    ]
    return {
        "type": kind,
        "title": title,
        "description": description,
        "datasource": SOURCE,
        "targets": targets,
        "fieldConfig": {"defaults": defaults, "overrides": []},
        "options": options,
    }


def _mappings(states: dict[str, str], first: int) -> list[Json]:
    options = {str(n): {"text": text, "color": colour} for n, (text, colour) in enumerate(states.items(), first)}
    return [{"type": "value", "options": options}]


def stat(
    title: str,
    description: str,
    query: Query,
    unit: str = "locale",
    thresholds: Thresholds = NEUTRAL,
    states: dict[str, str] | None = None,
    first: int = 1,
    empty: str = "No data",
) -> Json:
    """Shows current values. `states` gives the name and colour of the values from `first` upwards."""
    defaults = {
        "unit": unit,
        "noValue": empty,
        "color": {"mode": "thresholds"},
        "thresholds": {"mode": "absolute", "steps": [{"value": at, "color": colour} for at, colour in thresholds]},
        "mappings": _mappings(states, first) if states else [],
    }
    options = {
        "reduceOptions": {"calcs": ["lastNotNull"], "values": False},
        "colorMode": "value",
        "graphMode": "none",
        "textMode": "value_and_name" if "{{" in query[1] else "value",
    }
    return _panel("stat", title, description, (query,), defaults, options)


def graph(
    title: str,
    description: str,
    *queries: Query,
    unit: str = "short",
    stacked: bool = False,
    empty: str = "No data",
) -> Json:
    """Shows values over time. The unit `short` is for whole counts."""
    style = {
        "fillOpacity": 30 if stacked else 0,
        "axisSoftMin": 0,
        "stacking": {"mode": "normal" if stacked else "none"},
    }
    defaults: Json = {"unit": unit, "noValue": empty, "color": {"mode": "palette-classic"}, "custom": style}
    if unit == "short":
        style["axisSoftMax"] = 5
    options = {
        "legend": {"showLegend": True, "displayMode": "list", "placement": "bottom"},
        "tooltip": {"mode": "multi", "sort": "desc"},
    }
    panel = _panel("timeseries", title, description, queries, defaults, options)
    if any(legend in ("{{health}}", "{{status}}", "{{outcome}}", "{{end}}", "{{to}}") for _, legend in queries):
        panel["fieldConfig"]["overrides"] = [
            {
                "matcher": {"id": "byRegexp", "options": f"/^({names})$/"},
                "properties": [{"id": "color", "value": {"mode": "fixed", "fixedColor": colour}}],
            }
            for colour, names in SERIES_COLOURS.items()
        ]
    return panel


def timeline(
    title: str, description: str, query: Query, states: dict[str, str], first: int = 1, empty: str = "No data"
) -> Json:
    """Shows states over time. `states` gives the name and colour of the values from `first` upwards."""
    defaults = {
        "noValue": empty,
        "color": {"mode": "fixed", "fixedColor": "text"},
        "mappings": _mappings(states, first),
        "custom": {"fillOpacity": 80},
    }
    options = {"mergeValues": True, "showValue": "auto", "legend": {"showLegend": False}}
    return _panel("state-timeline", title, description, (query,), defaults, options)


def _variable(name: str, label: str, query: str, multi: bool) -> Json:
    variable = {"type": "query", "name": name, "label": label, "datasource": SOURCE, "query": query}
    # Refresh 2 reloads the values whenever the time range changes. Sort 1 is alphabetical.
    variable_options: Json = {"refresh": 2, "sort": 1, "multi": multi, "includeAll": multi}
    if multi:
        variable_options |= {"allValue": ".*", "current": {"text": "All", "value": "$__all"}}
    return variable | variable_options


MESH_VARIABLE = _variable("mesh", "Mesh", "label_values(meshkit_revision, job)", multi=False)
SERVICE_VARIABLE = _variable(
    "service", "Service", f"label_values(meshkit_service_peers{{{MESH}}}, service)", multi=True
)
AGENT_VARIABLES = [
    _variable("agents", "Job", "label_values(meshkit_agent_requests_total, job)", multi=False),
    _variable("service", "Service", f"label_values(meshkit_agent_requests_total{{{AGENTS}}}, service)", multi=True),
]
CLUSTER_VARIABLE = _variable("cluster", "Cluster", f"label_values(up{{{MESH}}}, node_cluster)", multi=True)
NODE_VARIABLE = _variable("node", "Node", f"label_values(up{{{CLUSTER}}}, instance)", multi=True)


def dashboard(name: str, title: str, description: str, variables: list[Json], *lines: str | list[Json]) -> Json:
    """Lays out a dashboard. Each line is a heading, or a list of panels that share the width equally."""
    panels: list[Json] = []
    top = 0
    for line in lines:
        if isinstance(line, str):
            row, height = [{"type": "row", "title": line, "collapsed": False, "panels": []}], 1
        else:
            row, height = line, 4 if line[0]["type"] == "stat" else 8
        width = GRID_WIDTH // len(row)
        for column, panel in enumerate(row):
            position = {"x": column * width, "y": top, "w": width, "h": height}
            panels.append({"id": len(panels) + 1, **panel, "gridPos": position})
        top += height
    source = {"type": "datasource", "name": "datasource", "label": "Data source", "query": "prometheus"}
    return {
        "uid": f"meshkit-{name}",
        "title": f"MeshKit / {title}",
        "description": description,
        "tags": ["meshkit"],
        "schemaVersion": 39,
        "timezone": "browser",
        "time": {"from": "now-1h", "to": "now"},
        "refresh": "30s",
        "graphTooltip": 1,
        "links": [
            {"type": "dashboards", "title": "MeshKit", "tags": ["meshkit"], "includeVars": True, "keepTime": True}
        ],
        "templating": {"list": [source, *variables]},
        "panels": panels,
    }
