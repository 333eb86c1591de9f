//! Adds nodes to a running mesh.

use std::fs::{File, OpenOptions};
use std::path::Path;
use std::process::Stdio;

use super::Mesh;
use crate::error::Doing;
use crate::process::Running;
use crate::{Error, Node, free_addresses, setup};

impl Mesh {
    /// Creates the directory, certificate and configuration of a new node, with free ports. Adds the node to
    /// [`Mesh::ids`], but does not start it.
    ///
    /// # Errors
    /// `meshkit-node certs` fails, or a file cannot be written.
    pub fn new_node(&mut self, id: u64) -> Result<Node, Error> {
        self.add_node(id, free_addresses()?)
    }

    /// Creates a new node as [`Mesh::new_node`] does, in a free slot of the mesh's network.
    ///
    /// # Errors
    /// As [`Mesh::new_node`], or the nodes run on the host's network.
    pub fn new_node_in_slot(&mut self, id: u64, slot: u64) -> Result<Node, Error> {
        let network = self.network()?;
        let addresses = [network.api(slot), network.raft(slot)];
        self.added_slots.insert(id, slot);
        self.add_node(id, addresses)
    }

    fn add_node(&mut self, id: u64, addresses: [String; 2]) -> Result<Node, Error> {
        let directory = self.directory.path().join(format!("node-{id}"));
        let node = self.write_node(id, addresses, &directory)?;
        self.info.clusters[0].nodes.push(node.clone());
        self.write_contexts()?;
        Ok(node)
    }

    /// Creates a node's files in `directory` without adding it to [`Mesh::ids`]. Two such nodes may have the same id.
    ///
    /// # Errors
    /// As [`Mesh::new_node`].
    pub fn prepare_node(&self, id: u64, directory: &Path) -> Result<Node, Error> {
        self.write_node(id, free_addresses()?, directory)
    }

    fn write_node(&self, id: u64, addresses: [String; 2], directory: &Path) -> Result<Node, Error> {
        let node = Node::in_directory(id, addresses, directory);
        setup::write_node_files(&self.programs, &self.info, &self.info.clusters[0].id, &node, &[])?;
        Ok(node)
    }

    /// Starts a node of [`Mesh::new_node`] with `meshkit-node join`. [`Mesh::join_output`] returns its output.
    ///
    /// # Errors
    /// The node is already running, or cannot be started.
    pub fn join(&mut self, id: u64, token: &Path) -> Result<(), Error> {
        self.join_as(id, token, super::NODE)
    }

    /// Joins a node with another program, such as [`Programs::RELEASED_NODE`](crate::Programs::RELEASED_NODE).
    ///
    /// # Errors
    /// As [`Mesh::join`].
    pub fn join_as(&mut self, id: u64, token: &Path, program: &str) -> Result<(), Error> {
        if self.is_running(id)? {
            return Err(Error::new(format!("node {id} is already running")));
        }
        let node = self.node(id)?.clone();
        let running = self.start_join_as(&node, token, program)?;
        let mut nodes = self.info.clusters.iter_mut().flat_map(|cluster| &mut cluster.nodes);
        if let Some(node) = nodes.find(|node| node.id == id) {
            node.pid = running.pid();
        }
        self.children.insert(id, running);
        Ok(())
    }

    /// Starts any prepared node with `meshkit-node join`. Dropping the result kills the node.
    ///
    /// # Errors
    /// The node cannot be started.
    pub fn start_join(&self, node: &Node, token: &Path) -> Result<Running, Error> {
        self.start_join_as(node, token, super::NODE)
    }

    fn start_join_as(&self, node: &Node, token: &Path, program: &str) -> Result<Running, Error> {
        let log = OpenOptions::new().append(true).create(true).open(&node.log);
        let output_file = node.config.with_file_name("join.out");
        let mut command = self.node_command(node.id, program);
        command
            .arg("join")
            .arg("--die-with-parent")
            .arg(std::process::id().to_string())
            .arg("--config")
            .arg(&node.config)
            .arg("--token-file")
            .arg(token)
            .envs(self.environment.iter().map(|(name, value)| (name, value)))
            .stdin(Stdio::null())
            .stdout(File::create(&output_file).doing(output_file.display())?)
            .stderr(log.doing(node.log.display())?);
        Running::start(command)
    }

    /// Returns the standard output of a joining node so far.
    pub fn join_output(&self, id: u64) -> String {
        let output_file = self.node(id).map(|node| node.config.with_file_name("join.out"));
        output_file
            .ok()
            .and_then(|output_file| std::fs::read_to_string(output_file).ok())
            .unwrap_or_default()
    }

    /// Removes a former member from [`Mesh::ids`]. Kills it if it is running.
    ///
    /// # Errors
    /// The node cannot be killed, or the contexts cannot be written.
    pub fn remove_node(&mut self, id: u64) -> Result<(), Error> {
        if self.is_running(id)? {
            self.kill(id)?;
        }
        for cluster in &mut self.info.clusters {
            cluster.nodes.retain(|node| node.id != id);
        }
        self.children.remove(&id);
        self.write_contexts()
    }
}
