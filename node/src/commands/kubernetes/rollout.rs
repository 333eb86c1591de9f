//! Replaces outdated node pods one at a time.
//!
//! Kubernetes' own rolling update would stop a ready pod while another is down, so the StatefulSet has `OnDelete`.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use api_https::Client;
use api_https::kubernetes::Api;
use http::Method;
use serde_json::{Value, json};

use super::objects;
use super::settings::Settings;

/// A node's pod. One that is missing or terminating is neither ready nor outdated.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Pod {
    name: String,
    uid: String,
    /// The URL of the node's API.
    endpoint: String,
    is_outdated: bool,
    pub is_ready: bool,
    /// True if the pod exists, but neither its node has started nor its init container runs.
    is_stuck: bool,
    /// The name of its Kubernetes node.
    machine: String,
    /// True if the pod and its state have not changed for `minReadySeconds`.
    is_steady: bool,
}

/// Remembers each pod, and the time at which it last changed.
#[derive(Default)]
pub struct PodObserver {
    changes: BTreeMap<String, (Pod, Instant)>,
}

impl PodObserver {
    /// Reads the nodes' pods. It fails unless the StatefulSet is the one that belongs to `settings`.
    pub async fn observe(&mut self, api: &Api, settings: &Settings) -> Result<Vec<Pod>, String> {
        let revision = update_revision(api, settings).await?;
        let mut pods = Vec::new();
        for (node, endpoint) in (1_u64..).zip(&settings.endpoints) {
            let name = format!("{}-{node}", settings.name);
            let mut pod = Pod {
                endpoint: endpoint.clone(),
                ..Pod::default()
            };
            let object = objects::get(api, &pod_path(api, &name)).await?;
            if let Some(object) = object.filter(|object| object["metadata"]["deletionTimestamp"].is_null()) {
                let mut conditions = object["status"]["conditions"].as_array().into_iter().flatten();
                pod.is_ready = conditions.any(|found| found["type"] == "Ready" && found["status"] == "True");
                pod.is_outdated = object["metadata"]["labels"]["controller-revision-hash"] != revision;
                pod.uid = object["metadata"]["uid"].as_str().unwrap_or_default().to_owned();
                pod.machine = object["spec"]["nodeName"].as_str().unwrap_or_default().to_owned();
                let has_started = |list: &str, name: &str| {
                    let mut containers = object["status"][list].as_array().into_iter().flatten();
                    containers.any(|found| found["name"] == name && found["started"] == true)
                };
                pod.is_stuck =
                    !has_started("containerStatuses", "node") && !has_started("initContainerStatuses", "prepare");
            }
            let current = (pod.clone(), Instant::now());
            let known = self.changes.entry(name.clone()).or_insert_with(|| current.clone());
            // An outdated pod in a crash loop must still become steady.
            if (&known.0.uid, known.0.is_ready) != (&pod.uid, pod.is_ready)
                || !pod.is_outdated && known.0.is_stuck != pod.is_stuck
            {
                *known = current;
            }
            let is_steady = known.1.elapsed() >= Duration::from_secs(settings.min_ready_seconds);
            pods.push(Pod { name, is_steady, ..pod });
        }
        Ok(pods)
    }
}

/// Returns the revision that new pods get.
async fn update_revision(api: &Api, settings: &Settings) -> Result<Value, String> {
    let name = &settings.name;
    let path = format!("/apis/apps/v1/namespaces/{}/statefulsets/{name}", api.namespace());
    let set = objects::get(api, &path).await?.unwrap_or_default();
    if set["metadata"]["annotations"]["meshkit/checksum"] != settings.checksum {
        return Err(format!(
            "waiting for the StatefulSet {name} of this release. Kubernetes refuses a change of `size`, `mesh`, \
             `cluster`, `domain` or `storage`: undo it with `helm rollback`"
        ));
    }
    if set["status"]["observedGeneration"] != set["metadata"]["generation"] {
        return Err(format!("waiting for Kubernetes to process the StatefulSet {name}"));
    }
    Ok(set["status"]["updateRevision"].clone())
}

fn pod_path(api: &Api, name: &str) -> String {
    format!("/api/v1/namespaces/{}/pods/{name}", api.namespace())
}

/// Returns the pod to replace now, or `None` if the rollout is complete. The error says why it must wait.
fn choose(pods: &[Pod]) -> Result<Option<&Pod>, String> {
    // A node that has started may be unready only for lack of a quorum. One that has not may have a bad template.
    let is_unproven = |pod: &&Pod| !pod.is_outdated && !pod.is_ready && (pod.is_stuck || !pod.is_steady);
    if let Some(Pod { name, .. }) = pods.iter().find(is_unproven) {
        return Err(format!(
            "waiting for {name} to start. If its log shows a bad value, run `helm rollback`"
        ));
    }
    // Unready pods go first: the quorum does not depend on them, and the new template may repair them.
    let outdated = || pods.iter().filter(|pod| pod.is_outdated);
    if let Some(unready) = outdated().find(|pod| !pod.is_ready && pod.is_steady) {
        return Ok(Some(unready));
    }
    if let Some(Pod { name, .. }) = pods.iter().find(|pod| !pod.is_ready) {
        return Err(format!(
            "waiting for {name} to become ready. If this lasts, read its log"
        ));
    }
    match (outdated().next_back(), pods.iter().find(|pod| !pod.is_steady)) {
        (Some(_), Some(Pod { name, .. })) => Err(format!("waiting for {name} to stay ready")),
        (next, _) => Ok(next),
    }
}

/// Returns a warning if the loss of one machine would take two voters.
pub fn shared_machine(pods: &[Pod]) -> Option<String> {
    let mut seen = BTreeMap::new();
    pods.iter()
        .filter(|pod| !pod.machine.is_empty())
        .find_map(|Pod { name, machine, .. }| {
            let other = seen.insert(machine, name)?;
            Some(format!(
                "warning: the voters {other} and {name} share the machine {machine}. Set `oneVoterPerMachine: true`"
            ))
        })
}

/// Replaces at most one pod. It succeeds only if all pods are current and ready. `bundle` has the nodes' CAs.
pub async fn advance(api: &Api, pods: &[Pod], bundle: &str) -> Result<(), String> {
    let Some(next) = choose(pods)? else {
        return Ok(());
    };
    // Kubernetes reports the pods of a dead machine as ready for most of a minute, so ask the nodes too.
    let client = Client::direct(Some(bundle.as_bytes()))?;
    for pod in pods.iter().filter(|pod| next.is_ready || pod.name == next.name) {
        match client.get(&format!("{}/readyz", pod.endpoint)).await {
            Err(error) if pod.is_ready => return Err(format!("waiting for {} to serve: {error}", pod.name)),
            Ok(_) if !pod.is_ready => return Err(format!("waiting for {} to become ready", pod.name)),
            Ok(_) | Err(_) => {}
        }
    }
    // Unlike a deletion, an eviction respects the disruption budget, so it cannot coincide with a machine's drain.
    let eviction = json!({
        "apiVersion": "policy/v1",
        "kind": "Eviction",
        "metadata": {"name": next.name},
        "deleteOptions": {"preconditions": {"uid": next.uid}},
    });
    let path = format!("{}/eviction", pod_path(api, &next.name));
    objects::send(api, Method::POST, &path, &eviction).await?;
    Err(format!("replacing {}", next.name))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the name of the chosen pod. Each pod's name lists its state.
    fn chosen(names: [&str; 3]) -> Result<Option<String>, String> {
        let pods = names.map(|name| Pod {
            name: name.to_owned(),
            is_outdated: name.contains("old"),
            is_ready: !name.contains("down"),
            is_stuck: name.contains("stuck"),
            is_steady: !name.contains("just"),
            ..Pod::default()
        });
        choose(&pods).map(|pod| pod.map(|pod| pod.name.clone()))
    }

    #[test]
    fn ready_pod_is_replaced_only_while_all_have_stayed_ready() {
        assert_eq!(chosen(["old", "new", "new"]), Ok(Some("old".to_owned())));
        assert!(chosen(["old", "old", "new, down"]).is_err());
        assert!(chosen(["old", "old", "new, just up"]).is_err());
        assert_eq!(chosen(["new", "new", "new, just up"]), Ok(None));
        assert!(chosen(["new", "new", "new, down"]).is_err());
    }

    #[test]
    fn nothing_is_replaced_until_an_updated_pod_has_started() {
        for updated in ["new, down, stuck", "new, just down"] {
            assert!(chosen(["old, down", "old, down", updated]).is_err());
        }
        let broken = "old, down, stuck";
        assert_eq!(chosen([broken, broken, "new, down"]), Ok(Some(broken.to_owned())));
    }

    #[test]
    fn unready_pod_is_replaced_first_but_not_during_an_election() {
        assert_eq!(chosen(["old, down", "old", "old"]), Ok(Some("old, down".to_owned())));
        assert!(chosen(["old, just down"; 3]).is_err());
    }
}
