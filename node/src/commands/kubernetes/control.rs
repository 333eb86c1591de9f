//! `meshkit-node kubernetes control`: the chart's controller. The mesh serves without it.

use std::path::PathBuf;
use std::time::Duration;

use api_https::kubernetes::Api;
use serde_json::{Value, json};

use super::progress::{Progress, set_ready};
use super::rollout::{self, Pod, PodObserver};
use super::settings::{RegionSettings, Settings};
use super::{backup_secret, certificates, founding, read_only};
use crate::certs::files::{self, Secrecy};
use crate::commands::mesh;
use crate::commands::paths::input_file;
use crate::commands::printing::println;
use crate::commands::regions_file;
use crate::exit::{Exit, Failure};

const BUSY_INTERVAL: Duration = Duration::from_secs(2);
const IDLE_INTERVAL: Duration = Duration::from_secs(10);
const MESH_TIMEOUT: Duration = Duration::from_secs(30);

/// Arguments of `meshkit-node kubernetes control`.
#[derive(Debug, clap::Args)]
pub struct Options {
    /// The settings that the chart has rendered.
    #[arg(long, value_name = "FILE", value_parser = input_file())]
    settings: PathBuf,
    /// The folder for the context of `mesh`, and for the file `ready`, which exists while nothing is left to do.
    #[arg(long, value_name = "DIR")]
    state_dir: PathBuf,
}

/// Runs until it is dropped.
pub async fn run(options: &Options) -> Result<(), Failure> {
    let invalid = |why: String| Failure::new(Exit::Config, why);
    let mut controller = Controller {
        settings: Settings::load(&options.settings).map_err(invalid)?,
        api: Api::in_cluster().map_err(invalid)?,
        state_dir: options.state_dir.clone(),
        observer: PodObserver::default(),
        placement: Progress::default(),
        nonce: rand::random(),
        is_mesh_configured: false,
    };
    let mut progress = Progress::default();
    loop {
        let result = controller.reconcile().await;
        set_ready(&options.state_dir, result.is_ok())?;
        let (state, interval) = match &result {
            Ok(()) => ("all nodes are current and ready", IDLE_INTERVAL),
            Err(why) => (why.as_str(), BUSY_INTERVAL),
        };
        progress.report(state);
        tokio::time::sleep(interval).await;
    }
}

struct Controller {
    settings: Settings,
    api: Api,
    state_dir: PathBuf,
    observer: PodObserver,
    placement: Progress,
    /// Makes this process's idempotency keys unique.
    nonce: u64,
    /// True once the services' namespaces, the regions and the read-only nodes have matched the settings.
    is_mesh_configured: bool,
}

impl Controller {
    /// Does all that is due. The error lists what is left.
    async fn reconcile(&mut self) -> Result<(), String> {
        if self.settings.endpoints.is_empty() {
            return certificates::maintain(&self.api, &self.settings).await;
        }
        // This also keeps the values of a refused upgrade from reaching the certificates.
        let pods = self.observer.observe(&self.api, &self.settings).await?;
        self.placement.report(
            rollout::shared_machine(&pods)
                .as_deref()
                .unwrap_or("no two voters share a machine"),
        );
        let certificates = certificates::maintain(&self.api, &self.settings).await;
        let backup_key = match &self.settings.backup_key_secret {
            Some(name) => backup_secret::maintain(&self.api, name).await,
            None => Ok(()),
        };
        let nodes = self.maintain_nodes(&pods).await;
        let left: Vec<_> = [certificates, backup_key, nodes]
            .into_iter()
            .filter_map(Result::err)
            .collect();
        if left.is_empty() { Ok(()) } else { Err(left.join("\n")) }
    }

    async fn maintain_nodes(&mut self, pods: &[Pod]) -> Result<(), String> {
        let is_serving = pods.iter().any(|pod| pod.is_ready);
        self.check_marker(is_serving).await?;
        let client = certificates::load_client_files(&self.api, &self.settings, self.api.namespace()).await?;
        rollout::advance(&self.api, pods, client.value("ca.crt")).await?;
        // Only current nodes are sure to have this controller's grant.
        if !self.is_mesh_configured {
            // `mesh` finds and trusts the nodes by these files.
            for name in ["ca.crt", "context.toml"] {
                self.write(name, client.value(name))?;
            }
            if !self.settings.namespaces.is_empty() {
                self.apply(&json!({ "namespaces": self.settings.namespaces }).to_string())
                    .await?;
            }
            if let Some(regions) = &self.settings.regions {
                self.enrol(regions).await?;
            }
            read_only::reconcile(&self.settings, self.nonce, MESH_TIMEOUT).await?;
            self.is_mesh_configured = true;
        }
        Ok(())
    }

    /// Writes the marker of a serving mesh that has none. Fails if the cluster's size is not that of the StatefulSet.
    async fn check_marker(&self, is_serving: bool) -> Result<(), String> {
        let Settings {
            name, mesh, cluster, ..
        } = &self.settings;
        let own = founding::founded(mesh, cluster, self.settings.endpoints.len());
        let mut marker = founding::load_marker(&self.api, name).await?;
        if is_serving && !marker.data.contains_key("founded") {
            marker.data.clone_from(&own);
            marker.store(&self.api).await?;
            println!("recorded that cluster {cluster} of mesh {mesh} exists");
        }
        if marker.data.get("founded") == own.get("founded") && marker.data.get("size") != own.get("size") {
            let size = marker.value("size");
            return Err(format!(
                "cannot replace nodes safely: cluster {cluster} was founded with {size} nodes. Install it again with \
                 `size: {size}`"
            ));
        }
        Ok(())
    }

    /// Writes a file for `mesh`, and returns its path.
    fn write(&self, name: &str, text: &str) -> Result<String, String> {
        let file = self.state_dir.join(name);
        files::replace(&file, text.as_bytes(), Secrecy::Public)
            .map_err(|error| format!("cannot write {}: {error}", file.display()))?;
        Ok(file.display().to_string())
    }

    async fn enrol(&self, regions: &RegionSettings) -> Result<(), String> {
        let cluster = format!("--in-cluster={}", self.settings.cluster);
        let listed = mesh::run(
            &["clusters", "list", "--json", &cluster, "--consistency=local"],
            MESH_TIMEOUT,
        )
        .await?;
        let listed: Value =
            serde_json::from_str(&listed).map_err(|error| format!("cannot list the clusters: {error}"))?;
        let is_described = |id: &str| {
            listed["items"]
                .as_array()
                .into_iter()
                .flatten()
                .any(|one| one["id"] == id)
        };
        let ids = std::iter::once(&self.settings.cluster).chain(&regions.passives);
        self.apply(&regions_file::text(Some(&regions.witness), ids, is_described))
            .await
    }

    /// Applies the keys that the values name. It keeps all others, and deletes nothing.
    async fn apply(&self, content: &str) -> Result<(), String> {
        let file = format!("--file={}", self.write("values.yaml", content)?);
        // After a failover, the active region may not know this cluster's tokens. So compare here first.
        let cluster = format!("--in-cluster={}", self.settings.cluster);
        if mesh::run(
            &["diff", &file, "--keep-omitted", &cluster, "--consistency=local"],
            MESH_TIMEOUT,
        )
        .await
        .is_err()
        {
            let arguments = [
                "apply",
                &file,
                "--keep-omitted",
                "--yes",
                "--reason=values of the Helm chart",
            ];
            println!("{}", mesh::run(&arguments, MESH_TIMEOUT).await?.trim_end());
        }
        Ok(())
    }
}
