//! Evaluates the Grafana dashboards' queries with `promtool`.

use std::fs;

use harness::root;
use serde_json::{Value, json};

use super::promtool::promtool;

/// Returns each query's panel title and expression, with all parts of the mesh `prod` selected.
fn queries() -> Vec<(String, String)> {
    let mut queries = Vec::new();
    for entry in fs::read_dir(root().join("deploy/grafana/dashboards")).unwrap() {
        let text = fs::read_to_string(entry.unwrap().path()).unwrap();
        let text = text
            .replace("$mesh", "prod")
            .replace("$agents", "prod-agents")
            .replace("$cluster", ".*")
            .replace("$service", ".*")
            .replace("$node", ".*");
        let text = text.replace("$__rate_interval", "2m").replace("$__range", "1h");
        let dashboard: Value = serde_json::from_str(&text).unwrap();
        for panel in dashboard["panels"].as_array().unwrap() {
            for target in panel["targets"].as_array().into_iter().flatten() {
                let title = panel["title"].as_str().unwrap();
                queries.push((title.to_owned(), target["expr"].as_str().unwrap().to_owned()));
            }
        }
    }
    assert!(queries.len() > 50, "only {} queries were found", queries.len());
    queries
}

#[test]
#[cfg_attr(missing = "promtool", ignore = "needs promtool")]
fn every_dashboard_query_parses() {
    let rules: Vec<Value> = queries()
        .iter()
        .map(|(title, expression)| json!({"record": "panel", "expr": expression, "labels": {"title": title}}))
        .collect();
    let groups = json!({"groups": [{"name": "panels", "rules": rules}]});
    promtool(["check", "rules"], &groups.to_string());
}

/// Returns a mesh after an emergency failover to `eu`, whose node 3 is partitioned.
///
/// `us` has a higher revision, but in an older epoch.
fn diverged_mesh() -> Vec<Value> {
    let nodes = [("eu", 1), ("eu", 2), ("eu", 3), ("us", 1)];
    let series = [
        ("up", "", ["1x5", "1x5", "1x5", "1x5"]),
        ("meshkit_epoch", "", ["2x5", "2x5", "2x5", "1x5"]),
        ("meshkit_revision", "", ["50x5", "50x5", "40x5", "60x5"]),
        ("meshkit_raft_role", r#"role="leader""#, ["1x5", "_", "_", "_"]),
        ("meshkit_raft_voters", "", ["3x5", "3x5", "3x5", "3x5"]),
        ("meshkit_raft_voters_reachable", "", ["2x5", "0x5", "1x5", "1x5"]),
        (
            "meshkit_replication_role",
            r#"role="active""#,
            ["1x5", "1x5", "1x5", "0x5"],
        ),
        (
            "meshkit_shards",
            r#"status="active""#,
            ["90x5", "90x5", "100x5", "70x5"],
        ),
        ("meshkit_shards", r#"status="moving""#, ["10x5", "10x5", "0x5", "30x5"]),
        ("meshkit_shards_unowned", "", ["0x5", "0x5", "7x5", "9x5"]),
        ("meshkit_peers_seen", r#"health="dead""#, ["1x5", "1x5", "4x5", "5x5"]),
        ("meshkit_alarm", r#"name="CLOCK", node="2""#, ["1x5", "1x5", "1x5", "_"]),
        (
            "meshkit_rebalancer_plan_stalled_seconds",
            "",
            ["8x5", "0x5", "0x5", "0x5"],
        ),
        (
            "meshkit_shard_moves_total",
            r#"end="moved""#,
            ["0+30x5", "0+30x5", "0x5", "0x5"],
        ),
        (
            "meshkit_api_transport_downgrades_total",
            r#"reason="timeout""#,
            ["0+60x5", "0+120x5", "0x5", "0x5"],
        ),
    ];
    let mut input = Vec::new();
    for (metric, labels, values) in series {
        for ((cluster, node), values) in nodes.into_iter().zip(values) {
            let target = format!(r#"job="prod", node_cluster="{cluster}", instance="{cluster}-{node}""#);
            input.push(json!({"series": format!("{metric}{{{target}, {labels}}}"), "values": values}));
        }
    }
    input
}

#[test]
#[cfg_attr(missing = "promtool", ignore = "needs promtool")]
fn panels_count_replicated_metrics_once_and_ignore_stale_nodes() {
    let expected: [(&str, &[(&str, u32)]); 9] = [
        (
            "Quorum",
            &[(r#"{node_cluster="eu"}"#, 1), (r#"{node_cluster="us"}"#, 0)],
        ),
        ("Shards", &[("{}", 100)]),
        (
            "Shards by status",
            &[(r#"{status="active"}"#, 90), (r#"{status="moving"}"#, 10)],
        ),
        ("Unowned shards", &[("{}", 0)]),
        ("Silent peers", &[("{}", 1)]),
        ("Alarms", &[("{}", 1)]),
        ("Time without progress", &[("{}", 8)]),
        ("Finished moves", &[(r#"{end="moved"}"#, 30)]),
        ("Downgrades from HTTP/3", &[(r#"{reason="timeout"}"#, 3)]),
    ];
    let queries = queries();
    let checks = expected.map(|(title, samples)| {
        let (_, expression) = queries.iter().find(|(panel, _)| panel == title).expect(title);
        let samples: Vec<Value> = samples
            .iter()
            .map(|(labels, value)| json!({"labels": labels, "value": value}))
            .collect();
        json!({"expr": expression, "eval_time": "5m", "exp_samples": samples})
    });
    let test = json!({"interval": "1m", "input_series": diverged_mesh(), "promql_expr_test": checks});
    promtool(["test", "rules"], &json!({"tests": [test]}).to_string());
}
