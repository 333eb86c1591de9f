//! The service of a development mesh: a namespace that the user's own processes join.

use std::path::PathBuf;

use clap::ValueEnum;
use http::Method;
use serde::Serialize;
use serde_json::json;
use tokio::time::Instant;

use super::api::Api;
use super::credentials;
use super::plan::Process;
use super::ready::{REASON, retry};

/// The ownership policy of the service's namespace.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Ownership {
    /// An owner stops serving when its lease expires.
    Exclusive,
    /// A shard may have two owners for a while: owners keep serving without the control plane. For caches.
    Affinity,
}

/// A service with one namespace of the same name, as `dev.json` lists it.
#[derive(Debug, Serialize)]
pub struct Service {
    pub name: String,
    /// A context with the credential that the service's processes share.
    pub context: PathBuf,
    /// 0 if the namespace is elastic.
    pub shards: u32,
    #[serde(skip)]
    pub readers_max: u32,
    #[serde(skip)]
    pub ownership: Ownership,
}

/// Parses a service's name, which also names its token and its context file.
pub fn parse_name(text: &str) -> Result<String, String> {
    if text == "context" || credentials::is_operator_token(text) {
        return Err("a development mesh uses this name for one of its own files; choose another".to_owned());
    }
    super::parse_id(text)
}

impl Service {
    pub fn is_elastic(&self) -> bool {
        self.shards == 0
    }

    /// Adjusts the settings for experiments on one machine, creates the namespace, and waits until it is active.
    pub async fn create(&self, api: &Api, node: &Process, deadline: Instant) -> Result<(), String> {
        let mut settings = json!({"rebalance.ramp": "0s"});
        if self.is_elastic() {
            settings["rebalance.mode"] = json!("auto");
        }
        let patch = json!({"settings": settings, "reason": REASON});
        let configure = || api.call(node.port, Method::PATCH, "/meshkit/config", Some(&patch));
        retry(node, deadline, configure).await?;

        let mut request = json!({
            "id": self.name,
            "service": self.name,
            "shards": self.shards,
            "ownership": match self.ownership {
                Ownership::Exclusive => "OWNERSHIP_EXCLUSIVE",
                Ownership::Affinity => "OWNERSHIP_AFFINITY",
            },
            "rebalance": {"shardRest": "0s"},
            "idempotencyKey": "dev-service",
            "reason": REASON,
        });
        if self.is_elastic() {
            request["elastic"] = json!({"readersMax": self.readers_max});
        }
        let create = || api.call(node.port, Method::POST, "/meshkit/namespaces", Some(&request));
        retry(node, deadline, create).await?;

        let path = format!("/meshkit/namespaces/{}", self.name);
        let check_active = || async {
            let namespace = api.get(node.port, &path).await?;
            match namespace["phase"].as_str() {
                Some("ACTIVE") => Ok(()),
                _ => Err(format!("namespace {} is {}", self.name, namespace["phase"])),
            }
        };
        retry(node, deadline, check_active).await
    }
}
