//! The machines that the arguments name, and the mesh that they belong to.

use std::collections::BTreeMap;
use std::num::NonZeroU32;
use std::path::Path;

use statemachine::record::Topology;

use super::Options;
use super::host::Host;
use crate::commands::certs::validate_id;
use crate::config::Config;
use crate::config::sections::Member;
use crate::exit::{Exit, Failure};

pub struct Cluster {
    pub id: String,
    /// The nodes that get a folder, by their ids.
    pub hosts: BTreeMap<u64, Host>,
    /// All its nodes, including those that run already.
    pub members: Vec<Member>,
    /// True if the cluster does not exist yet, so that its node 1 creates it.
    pub is_new: bool,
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
    fn new<'a>(id: &str, hosts: impl Iterator<Item = &'a str>, ports: [u16; 2]) -> Result<Self, Failure> {
        let hosts = Host::parse_all(hosts).map_err(invalid)?;
        validate_id("cluster", id)?;

        let hosts: BTreeMap<u64, Host> = (1..).zip(hosts).collect();
        Ok(Self {
            id: id.to_owned(),
            members: members_on(&hosts, ports),
            hosts,
            is_new: true,
        })
    }

    /// Returns the cluster of a running node, with the nodes of `--node`. Each replaces a member of its id or address.
    fn existing(config: &Config, nodes: &[String], ports: [u16; 2]) -> Result<Self, Failure> {
        let mut hosts = BTreeMap::new();
        for text in nodes {
            let refuse = |why: &str| invalid(format!("cannot use --node {text:?}: {why}"));
            let (id, host) = text
                .split_once('=')
                .and_then(|(id, host)| Some((id.parse::<NonZeroU32>().ok()?, host)))
                .ok_or_else(|| refuse("it has no node id. Write ID=HOST, with an id from 1"))?;
            let host = Host::parse(host).map_err(invalid)?;
            if hosts.insert(u64::from(id.get()), host).is_some() {
                return Err(refuse("its id is taken. Give each node its own"));
            }
        }

        let added = members_on(&hosts, ports);
        let mut members = config.mesh.members.0.clone();
        members.retain(|old| !added.iter().any(|new| new.id == old.id || new.api == old.api));
        members.extend(added);
        Ok(Self {
            id: config.mesh.cluster.clone(),
            hosts,
            members,
            is_new: false,
        })
    }

    /// Returns the hosts of the members that get no folder.
    fn running_hosts(&self) -> Vec<Host> {
        let running = self
            .members
            .iter()
            .filter(|member| !self.hosts.contains_key(&member.id));
        let mut hosts = Vec::from_iter(running.filter_map(|member| Host::parse(member.api.rsplit_once(':')?.0).ok()));
        hosts.dedup();
        hosts
    }
}

fn members_on(hosts: &BTreeMap<u64, Host>, [api_port, raft_port]: [u16; 2]) -> Vec<Member> {
    let members = hosts.iter().map(|(&id, host)| Member {
        id,
        raft: host.with_port(raft_port),
        api: host.with_port(api_port),
    });
    members.collect()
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
        let ports = [api_port, raft_port];
        let mut clusters = vec![match &existing {
            Some(config) => Cluster::existing(config, &options.node, ports)?,
            None => Cluster::new(&options.cluster, options.hosts.iter().map(String::as_str), ports)?,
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
            clusters.push(Cluster::new(id, hosts, ports)?);
        }
        let witness = options
            .witness
            .as_deref()
            .map(Host::parse)
            .transpose()
            .map_err(invalid)?;
        let running = clusters[0].running_hosts();
        let new = clusters
            .iter()
            .flat_map(|cluster| cluster.hosts.values())
            .chain(&witness);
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
