//! The rows of replication. The table runs on one cluster, so most of them are refusals.

use serde_json::json;

use super::{
    environment::{Ask, World},
    rows::{Row, nothing, of_cluster, read},
};

fn refused(rpc: &'static str, code: &'static str, ask: fn(&World<'_>) -> Ask) -> Row {
    Row {
        refused_alone: Some(code),
        ..read(rpc, ask)
    }
}

pub fn rows() -> Vec<Row> {
    vec![
        read("GetReplication", nothing),
        read("ListTail", nothing),
        read("ListClusterTrail", nothing),
        refused("GetHandOver", "not_found", nothing),
        refused("FailbackCluster", "cluster_not_ready", nothing),
        refused("Reseed", "cluster_not_ready", |_| of_cluster("dev-1")),
        refused("ImportTail", "replication_not_configured", |_| {
            Ask::new(json!({ "tail": "t1", "last": true }), "")
        }),
        refused("DeliverHandOver", "invalid_argument", |_| {
            Ask::new(json!({ "signed": "AAAA" }), "")
        }),
    ]
}
