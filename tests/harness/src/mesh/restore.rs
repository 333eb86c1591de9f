//! Replaces a cluster by one that is restored from a backup.

use std::path::Path;

use super::{Mesh, NODE};
use crate::{Error, error::Doing, setup};

impl Mesh {
    /// Kills all nodes, deletes their data, and restores node 1 as a cluster with a new name. The nodes keep their
    /// addresses, and are not started. `longest_lease` is the value of that flag of `meshkit-node restore`.
    ///
    /// # Errors
    /// A file cannot be replaced, or the restore fails.
    pub fn restore(&mut self, backup: &Path, cluster: &str, longest_lease: &str) -> Result<(), Error> {
        self.kill_all()?;
        cluster.clone_into(&mut self.info.clusters[0].id);
        let nodes = &self.info.clusters[0].nodes;
        for node in nodes {
            std::fs::remove_dir_all(&node.data).doing(node.data.display())?;
            for file in ["node.crt", "node.key"].map(|name| node.config.with_file_name(name)) {
                std::fs::remove_file(&file).doing(file.display())?;
            }
            setup::write_node_files(&self.programs, &self.info, cluster, node, nodes)?;
        }
        let [config, backup] = [&self.node(1)?.config, backup].map(|path| path.display().to_string());
        let files = ["restore", "--config", &config, "--backup", &backup];
        let flags = ["--confirm", cluster, "--longest-lease", longest_lease];
        let output = self.programs.run(NODE, files.iter().chain(&flags), &[], self.scratch());
        output.ok().map(drop)
    }
}
