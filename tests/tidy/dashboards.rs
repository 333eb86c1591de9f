//! Every Grafana panel is described, stays within one scrape job, and reads only documented metrics and labels.

use std::process::Command;

use serde_json::{Value, json};

use super::{promql::Metrics, tree::File};

pub fn complaints(files: &[File]) -> Vec<String> {
    let metrics = Metrics::documented(files);
    let mut complaints = Vec::new();
    for file in files
        .iter()
        .filter(|file| file.path.starts_with("deploy/grafana/dashboards/"))
    {
        let dashboard: Value = serde_json::from_str(&file.text).unwrap();
        let variables = dashboard["templating"]["list"].as_array().unwrap();
        for panel in dashboard["panels"].as_array().unwrap() {
            if panel["type"] != "row" {
                let faults = panel_faults(panel, variables, &metrics).into_iter();
                complaints.extend(faults.map(|fault| format!("{}: {} {fault}", file.path, panel["title"])));
            }
        }
    }
    complaints
}

fn panel_faults(panel: &Value, variables: &[Value], metrics: &Metrics) -> Vec<String> {
    let mut faults = Vec::new();
    if panel["description"].as_str().is_none_or(str::is_empty) {
        faults.push("has no description".to_owned());
    }
    for target in panel["targets"].as_array().unwrap() {
        let expression = target["expr"].as_str().unwrap();
        let unknown = metrics.unknown(expression, target["legendFormat"].as_str().unwrap());
        faults.extend(unknown.iter().map(|name| format!("reads the unknown {name}")));
        let selectors = expression.matches("meshkit_").count() + expression.matches("up{").count();
        let selectors = selectors - expression.matches("_up{").count();
        let limited: usize = expression.split("meshkit_").map(limited_selectors).sum();
        if selectors != limited {
            faults.push("has a selector that is not limited to its scrape job".to_owned());
        }
        for rest in expression.split('$').skip(1).filter(|rest| !rest.starts_with("__")) {
            let name = rest.split('"').next().unwrap();
            if !variables.iter().any(|variable| variable["name"] == name) {
                faults.push(format!("uses the unknown variable {name}"));
            }
        }
    }
    faults
}

/// Counts the selectors that name their job, in the part of a query that follows a `meshkit_`.
///
/// Links between dashboards pass variables on by name, so the agents' job and the nodes' job must not share one.
fn limited_selectors(part: &str) -> usize {
    let variable = if part.starts_with("agent_") { "agents" } else { "mesh" };
    part.matches(&format!(r#"{{job="${variable}""#)).count()
}

#[test]
fn faulty_panels_are_found() {
    let count = |description: &str, expression: &str| {
        let dashboard = json!({
            "templating": {"list": [{"name": "mesh"}]},
            "panels": [{"description": description, "targets": [{"expr": expression, "legendFormat": ""}]}],
        });
        let files = [
            File::new("deploy/grafana/dashboards/a.json", &dashboard.to_string()),
            File::new(
                "docs/reference/metrics.md",
                "| `meshkit_disk` | gauge | | Free space | |\n| `meshkit_agent_streams` | gauge | | Streams | |",
            ),
        ];
        complaints(&files).len()
    };
    assert_eq!(count("Disk", r#"meshkit_disk{job="$mesh"}"#), 0);
    assert_eq!(count("", r#"meshkit_disk{job="$mesh"}"#), 1);
    assert_eq!(count("Disk", r#"meshkit_dusk{job="$mesh"}"#), 1);
    assert_eq!(count("Disk", "meshkit_disk"), 1);
    assert_eq!(count("Streams", r#"meshkit_agent_streams{job="$mesh"}"#), 1);
    assert_eq!(count("Disk", r#"meshkit_disk{job="$mesh", instance="$node"}"#), 1);
}

#[test]
fn dashboards_match_their_source() {
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/../../deploy/grafana/source/build.py");
    let output = Command::new("python3")
        .args(["-B", script, "--check"])
        .output()
        .unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}
