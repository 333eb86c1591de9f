//! A cluster that is set up without `meshkit-node dev`: on a [`Network`] of its own, or as one of several regions.

use super::{Mesh, Options, READY_WITHIN};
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
    /// Places in the network that other clusters have taken.
    pub places_before: u64,
}

impl Mesh {
    /// Starts a mesh with one node in each place of a network, and waits until all are ready. Uses only the environment
    /// from `options`.
    ///
    /// # Errors
    /// The set-up fails, or a node does not become ready. The error includes the programs' output.
    pub fn start_apart(network: Network, options: Options) -> Result<Self, Error> {
        let mut mesh = Self::set_up(ClusterPlan {
            mesh: "apart",
            cluster: "main",
            nodes: network.nodes(),
            credentials: None,
            environment: options.environment,
            network: Some(network),
            places_before: 0,
        })?;
        mesh.found()?;
        Ok(mesh)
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
            None => setup::credentials(&programs, plan.mesh, directory.path())?,
        };
        let mut nodes = Vec::new();
        for id in 1..=plan.nodes {
            let place = plan.places_before + id;
            let addresses = match &plan.network {
                Some(network) => [network.api(place), network.raft(place)],
                None => free_addresses()?,
            };
            nodes.push(Node::at(id, addresses, &directory.path().join(format!("node-{id}"))));
        }
        for node in &nodes {
            setup::node(&programs, &info, plan.cluster, node, &nodes)?;
        }
        let id = plan.cluster.to_owned();
        info.clusters = vec![Cluster { id, nodes }];
        info.context = directory.path().join("admin.toml");
        let mut mesh = Self::open(directory, info, plan.environment)?;
        (mesh.network, mesh.places_before) = (plan.network, plan.places_before);
        Ok(mesh)
    }

    /// Runs `meshkit-node init` for node 1.
    pub(crate) fn init(&self) -> Result<(), Error> {
        let arguments = ["init".as_ref(), "--config".as_ref(), self.node(1)?.config.as_os_str()];
        self.programs.node(arguments).ok().map(drop)
    }

    /// Initializes a new mesh on empty nodes, and waits until all are ready.
    pub(crate) fn found(&mut self) -> Result<(), Error> {
        self.init()?;
        for node in self.ids() {
            self.restart(node)?;
        }
        for node in self.ids() {
            self.wait_ready(node, READY_WITHIN)
                .map_err(|error| Error::new(format!("{error}\n{}", self.logs())))?;
        }
        Ok(())
    }

    /// Returns the places of the nodes in their network.
    pub(crate) fn places(&self) -> Vec<u64> {
        self.ids().iter().map(|id| self.places_before + id).collect()
    }

    /// Returns the variables that every node is started with.
    pub(crate) fn environment(&self) -> &[(String, String)] {
        &self.environment
    }
}
