//! The machines that the arguments name, and the mesh that they belong to.

use std::path::Path;

use statemachine::record::Topology;

use super::Options;
use super::host::Host;
use crate::commands::certs::validate_id;
use crate::config::Config;
use crate::exit::{Exit, Failure};

pub struct Cluster {
    pub id: String,
    /// Empty if it runs already.
    pub hosts: Vec<Host>,
    /// The API addresses of its nodes.
    pub addresses: Vec<String>,
}

pub struct Plan {
    pub mesh: String,
    /// The active cluster comes first.
    pub clusters: Vec<Cluster>,
    pub witness: Option<Host>,
    pub api_port: u16,
    pub raft_port: u16,
    /// The configuration of a node, if the mesh runs already.
    pub existing: Option<Config>,
}

fn invalid(why: impl Into<String>) -> Failure {
    Failure::new(Exit::Config, why.into())
}

impl Cluster {
    fn new<'a>(id: &str, hosts: impl Iterator<Item = &'a str>, port: u16) -> Result<Self, Failure> {
        let hosts = Host::parse_all(hosts).map_err(invalid)?;
        validate_id("cluster", id)?;
        Ok(Self {
            id: id.to_owned(),
            addresses: hosts.iter().map(|host| host.with_port(port)).collect(),
            hosts,
        })
    }
}

impl Plan {
    pub fn new(options: &Options) -> Result<Self, Failure> {
        let existing = options.existing.as_deref().map(load_existing).transpose()?;
        let mesh = existing
            .as_ref()
            .map_or(&options.mesh, |config| &config.mesh.id)
            .clone();
        validate_id("mesh", &mesh)?;
        let (api, raft) = existing.as_ref().map_or((7401, 7501), |config| {
            (config.api.listen.port(), config.raft.listen.port())
        });
        let (api_port, raft_port) = (options.api_port.unwrap_or(api), options.raft_port.unwrap_or(raft));
        if existing.is_none() && options.witness.is_none() && !options.passive.is_empty() {
            return Err(invalid(
                "cannot set up regions without a witness, which breaks their ties. Name its host with --witness",
            ));
        }
        let mut clusters = vec![match &existing {
            Some(Config { mesh, .. }) => Cluster {
                id: mesh.cluster.clone(),
                hosts: Vec::new(),
                addresses: mesh.members.0.iter().map(|member| member.api.clone()).collect(),
            },
            None => Cluster::new(&options.cluster, options.hosts.iter().map(String::as_str), api_port)?,
        }];
        for text in &options.passive {
            let refuse = |why: &str| invalid(format!("cannot use --passive {text:?}: {why}"));
            let (id, hosts) = text
                .split_once('=')
                .ok_or_else(|| refuse("it names no cluster. Write CLUSTER=HOST,HOST,HOST"))?;
            if clusters.iter().any(|other| other.id == id) {
                return Err(refuse("its id is taken. Give each cluster its own"));
            }
            if clusters.len() == Topology::CLUSTERS_MAX {
                return Err(refuse(&format!("a mesh has at most {} clusters", clusters.len())));
            }
            let hosts = hosts.split([',', ' ']).filter(|host| !host.is_empty());
            clusters.push(Cluster::new(id, hosts, api_port)?);
        }
        let witness = options
            .witness
            .as_deref()
            .map(Host::parse)
            .transpose()
            .map_err(invalid)?;
        let running = clusters[0].addresses.iter().filter(|_| existing.is_some());
        let mut running = Vec::from_iter(running.filter_map(|address| Host::parse(address.rsplit_once(':')?.0).ok()));
        running.dedup();
        let new = clusters.iter().flat_map(|cluster| &cluster.hosts).chain(&witness);
        Host::check_together(&Vec::from_iter(running.iter().chain(new))).map_err(invalid)?;
        Ok(Self {
            mesh,
            clusters,
            witness,
            api_port,
            raft_port,
            existing,
        })
    }
}

fn load_existing(file: &Path) -> Result<Config, Failure> {
    let refuse = |why: &str| invalid(format!("cannot use --existing {}: {why}", file.display()));
    let config = Config::load(file).map_err(|why| refuse(&format!("it is no valid node.toml\n{why}")))?;
    if config.mesh.members.0.is_empty() {
        return Err(refuse(
            "it has no `mesh.members`. Give the node.toml of a node that founded its cluster",
        ));
    }
    Ok(config)
}
