//! `dev.json`: the description that a development mesh writes once it is ready.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use serde::Deserialize;

use crate::Error;
use crate::error::Doing;

/// The contents of `dev.json`.
#[derive(Clone, Debug, Deserialize)]
pub struct DevFile {
    /// The mesh's id.
    pub mesh: String,
    /// The CA's certificate.
    pub ca: PathBuf,
    /// A context file for the CLI.
    pub context: PathBuf,
    /// Bearer tokens for tests.
    pub tokens: Tokens,
    /// The clusters, by region.
    pub clusters: Vec<Cluster>,
}

/// Tokens, named after their highest scope. `admin2` is a second admin.
#[derive(Clone, Deserialize)]
pub struct Tokens {
    /// `mesh.read`
    pub read: String,
    /// `mesh.observe`
    pub observe: String,
    /// `mesh.operate`
    pub operate: String,
    /// `mesh.admin`
    pub admin: String,
    /// `mesh.admin`, for a second principal.
    pub admin2: String,
}

impl std::fmt::Debug for Tokens {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Tokens")
    }
}

impl Tokens {
    /// Returns the tokens by name.
    pub fn by_name(&self) -> BTreeMap<&'static str, &str> {
        BTreeMap::from([
            ("read", self.read.as_str()),
            ("observe", self.observe.as_str()),
            ("operate", self.operate.as_str()),
            ("admin", self.admin.as_str()),
            ("admin2", self.admin2.as_str()),
        ])
    }
}

/// One cluster.
#[derive(Clone, Debug, Deserialize)]
pub struct Cluster {
    /// Its id.
    pub id: String,
    /// Its nodes.
    pub nodes: Vec<Node>,
}

/// One node.
#[derive(Clone, Debug, Deserialize)]
pub struct Node {
    /// Its number, from 1.
    pub id: u64,
    /// Its process id. The harness updates it on a restart.
    pub pid: u32,
    /// `https://host:port`
    pub api: String,
    /// `host:port`
    pub raft: String,
    /// Its configuration file.
    pub config: PathBuf,
    /// Its data directory.
    pub data: PathBuf,
    /// Its log file.
    pub log: PathBuf,
}

impl Node {
    /// Describes a node that does not run yet, with its files in `directory`.
    pub(crate) fn in_directory(id: u64, [api, raft]: [String; 2], directory: &Path) -> Self {
        Self {
            id,
            pid: 0,
            api: format!("https://{api}"),
            raft,
            config: directory.join("node.toml"),
            data: directory.join("data"),
            log: directory.join("node.log"),
        }
    }

    /// Returns the `host:port` of its API.
    pub fn address(&self) -> &str {
        self.api.trim_start_matches("https://")
    }
}

impl DevFile {
    /// Reads and parses the file.
    pub fn read(path: &Path) -> Result<Self, Error> {
        let text = std::fs::read_to_string(path).doing(path.display())?;
        serde_json::from_str(&text).doing(path.display())
    }
}
