//! The processes of a development mesh, with their ports and files.

use std::path::PathBuf;

use super::layout::Layout;
use super::ports::Ports;
use super::service::{Ownership, Service};
use super::{Fencing, Options};
use crate::certs::identity::Identity;
use crate::exit::{Exit, Failure};

/// Distance between the ports of two regions.
const REGION_OFFSET: u16 = 10;
/// Distance between a node's API port and its Raft port.
const RAFT_OFFSET: u16 = 100;

/// The whole mesh.
#[derive(Debug)]
pub struct Plan {
    pub mesh: String,
    /// The first one starts as the active cluster.
    pub regions: Vec<Region>,
    /// Present under lease fencing.
    pub witness: Option<Process>,
    pub service: Option<Service>,
}

/// One cluster.
#[derive(Debug)]
pub struct Region {
    pub cluster: String,
    /// A context for the CLI that names only this region's nodes.
    pub context: PathBuf,
    pub nodes: Vec<DevNode>,
}

/// One node.
#[derive(Debug)]
pub struct DevNode {
    pub id: u16,
    pub raft_port: u16,
    pub process: Process,
}

/// The parts that a node and the witness have in common.
#[derive(Clone, Debug)]
pub struct Process {
    /// Its name in messages.
    pub name: String,
    pub identity: Identity,
    /// A node's API port, or the witness's only port.
    pub port: u16,
    pub directory: PathBuf,
}

impl Plan {
    /// Assigns names, ports and directories.
    pub fn new(options: &Options, layout: &Layout) -> Result<Self, Failure> {
        let mut ports = Ports::new(options.base_port);
        let regions = (0..options.regions).map(|index| Region::new(index, options, layout, &mut ports));
        let regions = regions.collect::<Result<_, _>>()?;
        let mesh = options.mesh.clone();
        let witness = match options.fencing() {
            Fencing::Manual => None,
            Fencing::Lease => Some(Process {
                name: "the witness".to_owned(),
                identity: Identity::Witness { mesh: mesh.clone() },
                port: ports.take(0)?,
                directory: layout.file("witness"),
            }),
        };
        let service = options.service.as_ref().map(|name| Service {
            name: name.clone(),
            context: layout.file(&format!("{name}.toml")),
            shards: if options.elastic { 0 } else { options.shards },
            readers_max: options.readers_max.unwrap_or(0),
            ownership: options.ownership.unwrap_or(Ownership::Exclusive),
        });
        Ok(Self {
            mesh,
            regions,
            witness,
            service,
        })
    }

    /// Returns all nodes, then the witness.
    pub fn processes(&self) -> impl Iterator<Item = &Process> {
        self.regions.iter().flat_map(Region::processes).chain(&self.witness)
    }
}

impl Region {
    fn new(index: u16, options: &Options, layout: &Layout, ports: &mut Ports) -> Result<Self, Failure> {
        let cluster = format!("dev-{}", index + 1);
        let directory = layout.file(&cluster);
        let mut nodes = Vec::new();
        for id in 1..=options.nodes {
            let offset = REGION_OFFSET * index + id;
            let process = Process {
                name: match options.regions {
                    1 => format!("node {id}"),
                    _ => format!("{cluster} node {id}"),
                },
                identity: Identity::Node {
                    mesh: options.mesh.clone(),
                    cluster: cluster.clone(),
                    node: id.into(),
                },
                port: ports.take(offset)?,
                directory: directory.join(format!("node-{id}")),
            };
            nodes.push(DevNode {
                id,
                raft_port: ports.take(offset + RAFT_OFFSET)?,
                process,
            });
        }
        Ok(Self {
            cluster,
            context: directory.join("context.toml"),
            nodes,
        })
    }

    pub fn processes(&self) -> impl Iterator<Item = &Process> {
        self.nodes.iter().map(|node| &node.process)
    }

    /// Returns the `host:port` of each node's API.
    pub fn addresses(&self) -> impl Iterator<Item = String> {
        self.processes().map(Process::address)
    }
}

impl DevNode {
    /// Returns the `host:port` of its Raft listener.
    pub fn raft(&self) -> String {
        format!("127.0.0.1:{}", self.raft_port)
    }
}

impl Process {
    pub fn is_witness(&self) -> bool {
        matches!(self.identity, Identity::Witness { .. })
    }

    /// Returns its `host:port`.
    pub fn address(&self) -> String {
        format!("127.0.0.1:{}", self.port)
    }

    /// Returns its file with this extension: `toml`, `crt`, `key` or `log`.
    pub fn file(&self, extension: &str) -> PathBuf {
        let stem = if self.is_witness() { "witness" } else { "node" };
        self.directory.join(stem).with_extension(extension)
    }

    /// Returns its data directory.
    pub fn data(&self) -> PathBuf {
        self.directory.join("data")
    }

    /// Returns the arguments of `meshkit-node` that start it.
    pub fn arguments(&self) -> Vec<String> {
        let mode = self.is_witness().then(|| "witness".to_owned());
        let config = ["--config".to_owned(), self.file("toml").display().to_string()];
        mode.into_iter().chain(config).collect()
    }
}

/// Returns the path of this program.
pub fn program() -> Result<PathBuf, Failure> {
    std::env::current_exe().map_err(|error| Failure::new(Exit::Failed, format!("cannot locate this program: {error}")))
}
