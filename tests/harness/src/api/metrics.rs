//! Reads the metrics of a node.

use super::{clients::caller, wire::Wire};
use crate::Mesh;

/// Returns a node's metrics in the text format.
pub fn metrics_of(mesh: &Mesh, node: u64) -> String {
    caller(mesh, node, Wire::H2, "observe").get("/metrics").ok().text
}

/// Returns the sum of a node's metric samples whose name and labels contain all these words.
pub fn counted(mesh: &Mesh, node: u64, words: &[&str]) -> u64 {
    let text = metrics_of(mesh, node);
    let samples = text
        .lines()
        .filter(|line| !line.starts_with('#') && words.iter().all(|word| line.contains(word)));
    samples
        .map(|line| line.rsplit(' ').next().unwrap().parse::<u64>().unwrap())
        .sum()
}

/// Returns how many connections a node has cut for this reason.
pub fn connections_cut(mesh: &Mesh, node: u64, reason: &str) -> u64 {
    counted(
        mesh,
        node,
        &["meshkit_api_connections_cut_total{", &format!("reason=\"{reason}\"")],
    )
}

/// Returns how many requests a node has begun to forward to the leader.
pub fn forwarded_requests(mesh: &Mesh, node: u64) -> u64 {
    counted(mesh, node, &["meshkit_api_forwarded_total"])
}

/// Returns a node's certificate expiry samples for one use.
pub fn certificate_expiries(mesh: &Mesh, node: u64, of: &str) -> Vec<String> {
    let text = metrics_of(mesh, node);
    let begin = format!("meshkit_certificate_expiry_seconds{{use=\"{of}\"");
    text.lines()
        .filter(|line| line.starts_with(&begin))
        .map(str::to_owned)
        .collect()
}

/// Returns true if a node exports exactly this sample.
pub fn has_metric(mesh: &Mesh, node: u64, line: &str) -> bool {
    let text = metrics_of(mesh, node);
    text.lines().any(|found| found == line)
}
