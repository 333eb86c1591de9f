//! Brings started processes to a ready mesh, through the API as an operator would.

use std::time::Duration;

use http::Method;
use serde_json::{Value, json};
use tokio::time::Instant;

use super::api::Api;
use super::plan::{Plan, Process, Region};

const RETRY_INTERVAL: Duration = Duration::from_millis(100);

pub const REASON: &str = "set up the development mesh";

/// Registers the regions, and waits until all processes are ready, every passive can take over, and any lease is in
/// force.
///
/// # Errors
/// After `deadline`, with the last response of the process that is not ready.
pub async fn set_up_and_wait(plan: &Plan, api: &Api, deadline: Instant) -> Result<(), String> {
    let first = plan.processes().next().ok_or("there is no node")?;
    let is_replicated = plan.regions.len() > 1 || plan.witness.is_some();
    if is_replicated {
        for (number, region) in (1..).zip(&plan.regions) {
            retry(first, deadline, || apply_descriptor(api, first, plan, region, number)).await?;
        }
    }
    if let Some(witness) = &plan.witness {
        let patch = json!({"settings": {"replication.witness": witness.address()}, "reason": REASON});
        retry(first, deadline, || {
            api.call(first.port, Method::PATCH, "/meshkit/config", Some(&patch))
        })
        .await?;
    }
    for process in plan.processes() {
        retry(process, deadline, || api.get(process.port, "/readyz")).await?;
    }
    if let Some(service) = &plan.service {
        service.create(api, first, deadline).await?;
    }
    for node in plan
        .processes()
        .filter(|process| is_replicated && !process.is_witness())
    {
        let check = || async { check_status(plan, &api.get(node.port, "/meshkit/replication").await?) };
        retry(node, deadline, check).await?;
    }
    Ok(())
}

/// Repeats a call to `process` until it succeeds or the deadline has passed.
pub async fn retry<T, F: Future<Output = Result<T, String>>>(
    process: &Process,
    deadline: Instant,
    attempt: impl Fn() -> F,
) -> Result<T, String> {
    loop {
        match attempt().await {
            Ok(result) => return Ok(result),
            Err(why) if Instant::now() >= deadline => return Err(format!("{}: {why}", process.name)),
            Err(_) => tokio::time::sleep(RETRY_INTERVAL).await,
        }
    }
}

/// Writes a region's descriptor through `node`.
async fn apply_descriptor(
    api: &Api,
    node: &Process,
    plan: &Plan,
    region: &Region,
    number: u32,
) -> Result<Value, String> {
    api.get(node.port, "/readyz").await?;
    let listed = api.get(node.port, "/meshkit/clusters").await?;
    let existing = find_cluster(&listed["items"], region);
    let descriptor = json!({
        "region": format!("region-{number}"),
        "priority": 10 * number,
        "fencing": if plan.witness.is_some() { "LEASE" } else { "MANUAL" },
        "replicationEndpoints": region.addresses().collect::<Vec<_>>(),
        "owners": ["dev-admin"],
        "ifMatch": existing.and_then(|existing| existing["etag"].as_str()).unwrap_or_default(),
        "reason": REASON,
    });
    let path = format!("/meshkit/clusters/{}", region.cluster);
    api.call(node.port, Method::PUT, &path, Some(&descriptor)).await
}

fn find_cluster<'v>(clusters: &'v Value, region: &Region) -> Option<&'v Value> {
    clusters
        .as_array()?
        .iter()
        .find(|cluster| cluster["id"] == region.cluster)
}

/// Checks one node's replication status. The active cluster reports on all passives, and a passive only on itself.
fn check_status(plan: &Plan, status: &Value) -> Result<(), String> {
    let viewer = &status["answeredBy"];
    for region in plan
        .regions
        .iter()
        .skip(1)
        .filter(|region| *viewer == status["active"] || *viewer == region.cluster)
    {
        let cluster = find_cluster(&status["clusters"], region).unwrap_or(&Value::Null);
        if cluster["canTakeOver"] != true {
            return Err(format!("{} cannot take over: {}", region.cluster, cluster["why"]));
        }
    }
    let note = status["fencingNote"].as_str().unwrap_or_default();
    if plan.witness.is_some() && (status["fencing"] != "lease" || !note.is_empty()) {
        return Err(format!("the lease is not in force: {note}"));
    }
    Ok(())
}
