//! A cluster that is set up without `meshkit-node dev`: on a [`Network`] of its own, or as one of several regions.

use super::{Mesh, NODE, Options, READY_TIMEOUT};
use crate::error::Doing;
use crate::{Cluster, DevFile, Error, Network, Node, Programs, free_addresses, setup};

/// Description of a cluster to set up.
pub(crate) struct ClusterPlan<'p> {
    pub mesh: &'p str,
    pub cluster: &'p str,
    pub nodes: u64,
    /// The CA and tokens to use. New ones are made if there are none.
    pub credentials: Option<&'p DevFile>,
    pub environment: Vec<(String, String)>,
    pub network: Option<Network>,
    /// Number of network slots that earlier clusters use.
    pub slot_offset: u64,
}

impl Mesh {
    /// Starts a mesh with one node in each slot of a network, and waits until all are ready. Uses only the environment
    /// from `options`.
    ///
    /// # Errors
    /// The set-up fails, or a node does not become ready. The error includes the programs' output.
    pub fn start_in_network(network: Network, options: Options) -> Result<Self, Error> {
        let mut mesh = Self::prepare(network.nodes(), Some(network), options.environment)?;
        mesh.bootstrap()?;
        Ok(mesh)
    }

    /// Writes the files of a mesh whose nodes take the first slots of `network`, or else free ports. Starts nothing: see
    /// [`Mesh::init_as`] and [`Mesh::spawn_node`].
    pub fn prepare(nodes: u64, network: Option<Network>, environment: Vec<(String, String)>) -> Result<Self, Error> {
        Self::set_up(ClusterPlan {
            mesh: "apart",
            cluster: "main",
            nodes,
            credentials: None,
            environment,
            network,
            slot_offset: 0,
        })
    }

    /// Returns the nodes' network.
    ///
    /// # Errors
    /// The nodes run on the host's network.
    pub fn network(&self) -> Result<&Network, Error> {
        self.network
            .as_ref()
            .ok_or_else(|| Error::new("the nodes run on the host's network"))
    }

    /// Writes a cluster's certificates and configurations. Starts nothing.
    pub(crate) fn set_up(plan: ClusterPlan<'_>) -> Result<Self, Error> {
        let programs = Programs::find()?;
        let directory = tempfile::Builder::new().prefix("meshkit-test-").tempdir();
        let directory = directory.doing("making a directory")?;
        let mut info = match plan.credentials {
            Some(shared) => shared.clone(),
            None => setup::create_credentials(&programs, plan.mesh, directory.path())?,
        };
        let mut nodes = Vec::new();
        for id in 1..=plan.nodes {
            let slot = plan.slot_offset + id;
            let addresses = match &plan.network {
                Some(network) => [network.api(slot), network.raft(slot)],
                None => free_addresses()?,
            };
            nodes.push(Node::in_directory(
                id,
                addresses,
                &directory.path().join(format!("node-{id}")),
            ));
        }
        for node in &nodes {
            setup::write_node_files(&programs, &info, plan.cluster, node, &nodes)?;
        }
        let id = plan.cluster.to_owned();
        info.clusters = vec![Cluster { id, nodes }];
        info.context = directory.path().join("admin.toml");
        let mut mesh = Self::open(directory, info, plan.environment)?;
        (mesh.network, mesh.slot_offset) = (plan.network, plan.slot_offset);
        Ok(mesh)
    }

    /// Runs `meshkit-node init` for node 1.
    pub(crate) fn init(&self) -> Result<(), Error> {
        self.init_as(NODE)
    }

    /// Runs `init` for node 1 with any program, such as [`Programs::RELEASED_NODE`].
    pub fn init_as(&self, program: &str) -> Result<(), Error> {
        let arguments = ["init".as_ref(), "--config".as_ref(), self.node(1)?.config.as_os_str()];
        self.programs
            .run(program, arguments, &[], self.scratch())
            .ok()
            .map(drop)
    }

    /// Initializes a new mesh on empty nodes, and waits until all are ready.
    ///
    /// # Errors
    /// The set-up fails, or a node does not become ready.
    pub fn bootstrap(&mut self) -> Result<(), Error> {
        self.init()?;
        for node in self.ids() {
            self.restart(node)?;
        }
        for node in self.ids() {
            self.wait_ready(node, READY_TIMEOUT)
                .map_err(|error| Error::new(format!("{error}\n{}", self.logs())))?;
        }
        Ok(())
    }

    /// Returns the network slots of the nodes.
    pub(crate) fn slots(&self) -> Vec<u64> {
        self.ids().iter().map(|id| self.slot_offset + id).collect()
    }

    /// Returns the variables that every node is started with.
    pub(crate) fn environment(&self) -> &[(String, String)] {
        &self.environment
    }
}
