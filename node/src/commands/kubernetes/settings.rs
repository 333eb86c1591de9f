//! The controller's settings. The chart writes them as JSON, in `templates/_config.tpl`.

use std::path::Path;
use std::time::Duration;

use serde::{Deserialize, Deserializer, de};

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Settings {
    /// The name of the StatefulSet, and the prefix of other names.
    pub name: String,
    pub mesh: String,
    pub cluster: String,
    /// The checksum of the StatefulSet that was rendered with these settings.
    pub checksum: String,
    /// The URL of each node's API, from node 1 on. The release of a witness has none.
    pub endpoints: Vec<String>,
    /// The time for which the pods' readiness must stay unchanged before one is replaced.
    pub min_ready_seconds: u64,
    /// The CA that signs `certificates`. Without one, cert-manager issues them.
    pub authority: Option<AuthoritySettings>,
    pub certificates: Vec<CertificateSettings>,
    /// CA certificates for the bundle, as PEM.
    pub trust: String,
    /// The Kubernetes namespaces that get the clients' ConfigMap.
    pub client_namespaces: Vec<String>,
    /// The mesh's namespaces as `mesh apply` takes them.
    pub namespaces: serde_json::Map<String, serde_json::Value>,
    /// The read-only nodes, if the controller has the right to add and remove them.
    pub read_only: Option<ReadOnlySettings>,
    pub regions: Option<RegionSettings>,
    /// The Secret in which the controller creates the key of the backups, if they need one.
    pub backup_key_secret: Option<String>,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RegionSettings {
    /// The ids of the other clusters, in the order in which they take over.
    pub passives: Vec<String>,
    /// `host:port` of the witness.
    pub witness: String,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct AuthoritySettings {
    /// The Secret with `ca.crt` and `ca.key`.
    pub secret: String,
    /// True if the controller creates and replaces the CA. Otherwise it only reads the Secret.
    pub is_managed: bool,
    pub days: u32,
    /// The time between the steps of a replacement.
    #[serde(deserialize_with = "duration")]
    pub overlap: Duration,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct CertificateSettings {
    /// The Secret with `tls.crt` and `tls.key`.
    pub secret: String,
    /// The SPIFFE id.
    pub identity: String,
    pub hosts: Vec<String>,
    pub days: u32,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct ReadOnlySettings {
    /// The end of the Raft address of every read-only node of this chart, including those that are no longer wanted.
    pub raft_suffix: String,
    /// The read-only nodes that must be members.
    pub nodes: Vec<ReadOnlyNode>,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ReadOnlyNode {
    pub id: u64,
    /// `host:port` of its API.
    pub api: String,
    /// `host:port` of its node-to-node port.
    pub raft: String,
}

impl Settings {
    pub fn load(file: &Path) -> Result<Self, String> {
        let failed = |why: String| {
            let file = file.display();
            format!("cannot read {file}: {why}. Use the chart and the image of one release")
        };
        let text = std::fs::read(file).map_err(|error| failed(error.to_string()))?;
        serde_json::from_slice(&text).map_err(|error| failed(error.to_string()))
    }
}

fn duration<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Duration, D::Error> {
    api_input::duration::parse(&String::deserialize(deserializer)?).map_err(de::Error::custom)
}
