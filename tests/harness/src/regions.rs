//! A mesh of several regions and a witness, set up with the commands that an operator would use.

mod faults;
mod witness;

use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use api_client::context::{Environment, Flags};
use api_client::{Client, Context};
use serde_json::Value;

use crate::error::Doing;
use crate::mesh::ClusterPlan;
use crate::{Error, Mesh, Network, Node, Output, setup, wait_until};

pub use faults::Site;
pub use witness::Witness;

/// Time limit for the passives and the lease, from the last progress of a seeding.
const READY_TIMEOUT: Duration = Duration::from_secs(60);
/// Time limit for seedings that make progress. Their size grows with the history.
const SEEDING_TIMEOUT: Duration = Duration::from_secs(300);

/// Size and fencing of a mesh of regions.
#[derive(Clone, Debug)]
pub struct RegionOptions {
    /// Number of regions. Region 0 starts as the active one.
    pub regions: usize,
    /// Number of nodes in each region.
    pub nodes: u16,
    /// Starts a witness.
    pub witness: bool,
    /// Uses lease fencing instead of manual fencing.
    pub lease: bool,
    /// Variables for the environment of the nodes and the witness.
    pub environment: Vec<(String, String)>,
}

impl Default for RegionOptions {
    fn default() -> Self {
        Self {
            regions: 2,
            nodes: 1,
            witness: true,
            lease: true,
            environment: Vec::new(),
        }
    }
}

impl RegionOptions {
    /// Returns the number of network slots to pass to [`Network::enter`].
    pub fn slots(&self) -> u64 {
        self.regions as u64 * u64::from(self.nodes) + u64::from(self.witness)
    }
}

/// Running regions, numbered from 0. Each is a [`Mesh`] that knows only its own nodes. Dropping it kills all processes.
///
/// Methods panic if they are given the number of a region that does not exist.
#[derive(Debug)]
pub struct Regions {
    // Dropped first, because its files are in the directory of region 0.
    witness: Option<Witness>,
    regions: Vec<Mesh>,
    lease: bool,
    /// Pairs of network slots. Packets from the first to the second are dropped.
    cuts: BTreeSet<(u64, u64)>,
}

impl Regions {
    /// Starts the regions `dev-1`, `dev-2`, … on loopback, and waits as [`Regions::wait_ready`] does.
    pub fn start(options: RegionOptions) -> Result<Self, Error> {
        Self::start_on(None, options)
    }

    /// Starts the regions with each process in a network namespace, so that links can be cut.
    pub fn start_in_network(network: Network, options: RegionOptions) -> Result<Self, Error> {
        Self::start_on(Some(network), options)
    }

    fn start_on(network: Option<Network>, options: RegionOptions) -> Result<Self, Error> {
        let mut first = Mesh::set_up(ClusterPlan {
            mesh: "dev",
            cluster: "dev-1",
            nodes: options.nodes.into(),
            credentials: None,
            environment: options.environment,
            network,
            slot_offset: 0,
        })?;
        first.bootstrap()?;
        let mut regions = Self::from_mesh(first);
        regions.set_lease(options.lease)?;
        if options.witness {
            regions.add_witness()?;
        }
        for _ in 1..options.regions {
            regions.add_region(options.nodes)?;
        }
        regions.wait_ready(0)?;
        Ok(regions)
    }

    /// Takes a running mesh of one cluster as region 0, under manual fencing.
    pub fn from_mesh(mesh: Mesh) -> Self {
        Self {
            witness: None,
            regions: vec![mesh],
            lease: false,
            cuts: BTreeSet::new(),
        }
    }

    /// Registers and starts a passive region, and returns its number. [`Regions::wait_ready`] waits until it is seeded.
    pub fn add_region(&mut self, nodes: u16) -> Result<usize, Error> {
        let region = self.prepare_region(nodes)?;
        self.restart(region)?;
        Ok(region)
    }

    /// Registers a passive region and writes its files. [`Regions::restart`] starts it.
    pub fn prepare_region(&mut self, nodes: u16) -> Result<usize, Error> {
        let (first, region) = (&self.regions[0], self.regions.len());
        let added = Mesh::set_up(ClusterPlan {
            mesh: &first.info().mesh,
            cluster: &format!("dev-{}", region + 1),
            nodes: nodes.into(),
            credentials: Some(first.info()),
            environment: first.environment().to_vec(),
            network: first.network().ok().cloned(),
            slot_offset: self.regions.iter().flat_map(Mesh::slots).max().unwrap_or(0),
        })?;
        self.regions.push(added);
        self.init_passive(region)?;
        self.apply_descriptor(region)?;
        Ok(region)
    }

    /// Starts a witness, and names it in the mesh's settings.
    pub fn add_witness(&mut self) -> Result<(), Error> {
        let witness = self.witness.insert(Witness::set_up(&self.regions[0])?);
        witness.start(&self.regions[0])?;
        let setting = format!("replication.witness={}", witness.address);
        self.mesh(0, ["config", "set", &setting, "--reason", "set-up", "--yes"])
            .ok()
            .map(drop)
    }

    /// Writes lease fencing or manual fencing into every region's descriptor.
    pub fn set_lease(&mut self, lease: bool) -> Result<(), Error> {
        self.lease = lease;
        (0..self.count()).try_for_each(|region| self.apply_descriptor(region))
    }

    fn apply_descriptor(&self, region: usize) -> Result<(), Error> {
        let (id, number) = (self.id(region), region + 1);
        let fencing = if self.lease { "lease" } else { "manual" };
        let mut line = format!(
            "clusters apply {id} --region region-{number} --priority {number}0 --fencing {fencing} --owner tests \
             --reason set-up --yes"
        );
        for node in self.nodes(region) {
            line.push_str(&format!(" --replication-endpoint {}", node.address()));
        }
        let existing = self.mesh(0, ["clusters", "get", id, "-o", "json"]);
        if existing.success() {
            line.push_str(&format!(
                " --if-match {}",
                existing.json()?["etag"].as_str().unwrap_or_default()
            ));
        }
        self.mesh(0, line.split(' ')).ok().map(drop)
    }

    /// Configures an empty region to follow all others.
    fn init_passive(&self, region: usize) -> Result<(), Error> {
        let others = (0..self.count()).filter(|other| *other != region);
        let addresses: Vec<_> = others
            .flat_map(|other| self.nodes(other))
            .map(|node| node.address().to_owned())
            .collect();
        for node in self.nodes(region) {
            setup::set_follow(node, &addresses)?;
        }
        self.regions[region].init()
    }

    /// Returns the number of regions.
    pub fn count(&self) -> usize {
        self.regions.len()
    }

    /// Returns the id of a region's cluster.
    pub fn id(&self, region: usize) -> &str {
        &self.regions[region].info().clusters[0].id
    }

    /// Returns a region's nodes.
    pub fn nodes(&self, region: usize) -> &[Node] {
        &self.regions[region].info().clusters[0].nodes
    }

    /// Returns one region. Clients that use its contexts remember the other regions' endpoints between runs.
    pub fn region(&self, region: usize) -> &Mesh {
        &self.regions[region]
    }

    /// Returns one region, for killing or restarting single nodes.
    pub fn region_mut(&mut self, region: usize) -> &mut Mesh {
        &mut self.regions[region]
    }

    /// Returns the witness, if there is one.
    pub fn witness(&self) -> Option<&Witness> {
        self.witness.as_ref()
    }

    /// Writes a context for `principal` that names one region. It is in a new folder, so it has no cached endpoints.
    pub fn context(&self, region: usize, principal: &str) -> Result<PathBuf, Error> {
        let region = &self.regions[region];
        let folder = tempfile::tempdir_in(region.scratch()).doing("making a directory")?;
        let context = folder.keep().join("context.toml");
        std::fs::copy(region.context(principal), &context).doing(context.display())?;
        Ok(context)
    }

    /// Returns an SDK client for `principal`, configured with the endpoints of one region.
    pub fn client(&self, region: usize, principal: &str) -> Result<Client, Error> {
        let flags = Flags {
            context: Some(self.context(region, principal)?),
            ..Flags::default()
        };
        let context = Context::load(&flags, &Environment::default()).doing("reading a context")?;
        Client::new(&context).doing("making a client")
    }

    /// Runs `mesh` as `admin`, configured with the endpoints of one region.
    pub fn mesh<I: IntoIterator<Item = S>, S: AsRef<OsStr>>(&self, region: usize, arguments: I) -> Output {
        self.mesh_as(region, "admin", arguments)
    }

    /// Runs `mesh` as `principal`, configured with the endpoints of one region.
    pub fn mesh_as<I: IntoIterator<Item = S>, S: AsRef<OsStr>>(
        &self,
        region: usize,
        principal: &str,
        arguments: I,
    ) -> Output {
        let mesh = &self.regions[region];
        match self.context(region, principal) {
            Ok(context) => mesh.programs().run(
                "mesh",
                arguments,
                &[("MESH_CONTEXT", context.as_os_str())],
                mesh.scratch(),
            ),
            Err(error) => Output {
                command: "mesh".to_owned(),
                stdout: String::new(),
                stderr: error.to_string(),
                code: None,
            },
        }
    }

    /// Returns `mesh replication status -o json` as one region sees it.
    pub fn status(&self, region: usize) -> Result<Value, Error> {
        self.mesh(region, ["replication", "status", "-o", "json"]).json()
    }

    /// Waits until every region sees that `active` is active, every passive can take over, and the fencing is in force.
    pub fn wait_ready(&self, active: usize) -> Result<(), Error> {
        let (began, mut last, mut seedings) = (Instant::now(), String::new(), BTreeSet::new());
        let mut is_ready = false;
        while !is_ready {
            let known = seedings.len();
            let progress = wait_until(READY_TIMEOUT, "the regions to be ready", || {
                is_ready = (0..self.count()).all(|region| {
                    let status = self.status(region);
                    last = status
                        .as_ref()
                        .map_or_else(Error::to_string, |status| format!("{status:#}"));
                    seedings.extend(status.iter().flat_map(seeding_progress));
                    status.is_ok_and(|status| self.is_ready(&status, region, active))
                });
                is_ready || (seedings.len() > known && began.elapsed() < SEEDING_TIMEOUT)
            });
            progress.map_err(|error| Error::new(format!("{error}; last: {last}\n{}", self.logs())))?;
        }
        Ok(())
    }

    fn is_ready(&self, status: &Value, viewer: usize, active: usize) -> bool {
        let can_take_over = |region: usize| {
            let mut clusters = status["clusters"].as_array().into_iter().flatten();
            clusters.any(|cluster| {
                cluster["id"] == self.id(region) && cluster["role"] == "passive" && cluster["canTakeOver"] == true
            })
        };
        let has_lease = status["fencing"] == "lease" && status["fencingNote"].as_str().is_none_or(str::is_empty);
        let needs_lease = self.lease && (self.count() > 1 || self.witness.is_some());
        let mut passives = (0..self.count()).filter(|region| *region != active && [active, *region].contains(&viewer));
        status["active"] == self.id(active) && (has_lease || !needs_lease) && passives.all(can_take_over)
    }

    /// Returns the end of every log.
    pub fn logs(&self) -> String {
        self.regions
            .iter()
            .map(Mesh::logs)
            .chain(self.witness.iter().map(Witness::log_tail))
            .collect()
    }
}

/// Returns what a replication status says of each seeding, which includes the bytes sent.
fn seeding_progress(status: &Value) -> impl Iterator<Item = String> {
    let clusters = status["clusters"].as_array().into_iter().flatten();
    let seeded = clusters.filter(|cluster| cluster["link"] == "seeding");
    seeded.map(|cluster| format!("{} {}", cluster["id"], cluster["why"]))
}
