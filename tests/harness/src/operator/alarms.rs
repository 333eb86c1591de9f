//! Waits for the alarms and findings that `mesh` shows.

use serde_json::Value;

use crate::{Mesh, SOON, api::metrics::has_metric, wait_until};

/// Returns the name and node of each alarm.
pub fn alarms(mesh: &Mesh) -> Vec<(String, u64)> {
    let output = mesh.mesh(["alarms", "list", "-o", "json"]);
    let shown: Value = serde_json::from_str(&output.stdout).unwrap_or_default();
    let items = shown["items"].as_array().cloned().unwrap_or_default();
    let alarm = |item: Value| {
        let node = item["node"].as_u64().or_else(|| item["node"].as_str()?.parse().ok());
        (item["name"].as_str().unwrap().to_owned(), node.unwrap())
    };
    items.into_iter().map(alarm).collect()
}

/// Waits until exactly these alarms are raised.
pub fn until_alarms(mesh: &Mesh, expected: &[(&str, u64)]) {
    let expected: Vec<_> = expected
        .iter()
        .map(|(name, node)| ((*name).to_owned(), *node))
        .collect();
    let mut last = Vec::new();
    let so = wait_until(SOON, "alarms", || {
        last = alarms(mesh);
        last == expected
    });
    assert!(so.is_ok(), "{last:?}, not {expected:?}");
}

/// Waits until `mesh status` fails with exactly these critical findings, and the leader exports them. Returns the status.
pub fn until_unhealthy(mesh: &Mesh, expected: &[&str]) -> Value {
    let mut status = Value::Null;
    let found = wait_until(SOON, "an unhealthy mesh", || {
        let output = mesh.mesh(["status", "-o", "json"]);
        status = serde_json::from_str(&output.stdout).unwrap_or_default();
        let findings = status["findings"].as_array().into_iter().flatten();
        let critical = findings.filter(|found| found["severity"] == "critical");
        output.code == Some(1) && critical.map(|found| &found["name"]).eq(expected)
    });
    assert!(found.is_ok() && status["health"] == "unhealthy", "{status}");
    let findings = status["findings"].as_array().unwrap().iter();
    for found in findings.filter(|found| found["severity"] == "critical") {
        let labels = ["name", "severity", "service", "namespace"].map(|label| format!("{label}={}", found[label]));
        let line = format!("meshkit_finding{{{}}} 1", labels.join(","));
        assert!(
            has_metric(mesh, status["answeredBy"].as_u64().unwrap(), &line),
            "{line}"
        );
    }
    status
}
