//! Every alert rule has a test and a runbook section, and reads only documented metrics and labels.

use super::{promql::Metrics, tree::File};

pub fn complaints(files: &[File]) -> Vec<String> {
    let has = |path: &str, text: String| files.iter().any(|file| file.path == path && file.text.contains(&text));
    let metrics = Metrics::documented(files);
    let mut complaints = Vec::new();
    for rules in files
        .iter()
        .filter(|file| file.path.starts_with("deploy/prometheus/rules/"))
    {
        for alert in rules.text.split("- alert: ").skip(1) {
            let name = alert.lines().next().unwrap_or_default();
            if !has(
                &rules.path.replace("/rules/", "/tests/"),
                format!("alertname=\"{name}\""),
            ) {
                complaints.push(format!("{name} has no test"));
            }
            let link = alert.lines().find_map(|line| line.trim().strip_prefix("runbook: "));
            let runbook = link.and_then(|link| link.strip_suffix(&format!("#{}", name.to_lowercase())));
            if !runbook.is_some_and(|path| has(path, format!("## {name}\n"))) {
                complaints.push(format!("{name} has no runbook section"));
            }
            for unknown in metrics.unknown(expression(alert), "") {
                complaints.push(format!("{name} reads the unknown {unknown}"));
            }
        }
    }
    complaints
}

/// Returns a rule's text from `expr:` up to its labels. That includes `for:`, which names no metric.
fn expression(alert: &str) -> &str {
    let (_, rest) = alert.split_once("expr:").unwrap();
    rest.split("labels:").next().unwrap()
}

#[test]
fn missing_test_runbook_and_metric_are_found() {
    let files = [
        File::new(
            "deploy/prometheus/rules/a.yml",
            "- alert: Full\n  expr: meshkit_disk > 1\n  runbook: docs/a.md#full\n",
        ),
        File::new("deploy/prometheus/tests/a.yml", "alertname=\"Full\""),
        File::new("docs/a.md", "## Full\n"),
        File::new(
            "docs/reference/metrics.md",
            "| `meshkit_disk` | gauge | | Free space | |",
        ),
    ];
    for present in 1..=files.len() {
        assert_eq!(complaints(&files[..present]).len(), files.len() - present);
    }
}
