//! The regions and hosts of a run, and their names on the network.

use std::fmt;

use api_client::Endpoint;

use super::Result;

/// The mesh that is simulated.
pub(crate) const MESH: &str = "sim";
/// The number of clients that are admins.
pub(crate) const CLIENTS: u64 = 4;
const API_PORT: u16 = 7400;
const RAFT_PORT: u16 = 7500;

/// Returns the SPIFFE id of a client.
pub(crate) fn client_uri(client: &str) -> String {
    format!("spiffe://{MESH}/client/{client}")
}

/// Returns the SPIFFE id of a data-plane peer.
pub(crate) fn peer_uri(id: &str) -> String {
    format!("spiffe://{MESH}/peer/{id}")
}

/// A region with one cluster of the same name. `East` is active at first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Region {
    East,
    West,
    South,
}

impl Region {
    pub const ALL: [Self; 3] = [Self::East, Self::West, Self::South];

    pub const fn name(self) -> &'static str {
        match self {
            Self::East => "east",
            Self::West => "west",
            Self::South => "south",
        }
    }

    /// Returns the region that a cluster id or an endpoint names.
    pub fn named_in(text: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|region| text.contains(region.name()))
    }
}

impl fmt::Display for Region {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// A host on the simulated network.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Host {
    Node(Region, u64),
    Witness,
    /// The clients and peers inside a region. They stay with it if it is isolated.
    Clients(Region),
    /// A client with a machine and links of its own.
    Process(Region, u8),
    /// Reaches every host during every cut.
    Operator,
}

impl Host {
    pub fn region(self) -> Option<Region> {
        match self {
            Self::Node(region, _) | Self::Clients(region) | Self::Process(region, _) => Some(region),
            Self::Witness | Self::Operator => None,
        }
    }

    pub fn api(self) -> String {
        format!("{self}:{API_PORT}")
    }

    pub fn endpoint(self) -> Result<Endpoint> {
        Ok(format!("https://{}", self.api()).parse()?)
    }

    pub fn raft(self) -> String {
        format!("{self}:{RAFT_PORT}")
    }

    /// Returns the SPIFFE id of the host's certificate.
    pub fn uri(self) -> String {
        match self {
            Self::Node(region, node) => format!("spiffe://{MESH}/cluster/{region}/node/{node}"),
            Self::Witness => format!("spiffe://{MESH}/witness"),
            Self::Clients(_) | Self::Process(..) => client_uri("c2"),
            Self::Operator => client_uri("c1"),
        }
    }
}

impl fmt::Display for Host {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Node(region, node) => write!(f, "{region}-{node}"),
            Self::Witness => f.write_str("witness"),
            Self::Clients(region) => write!(f, "{region}-clients"),
            Self::Process(region, number) => write!(f, "{region}-process-{number}"),
            Self::Operator => f.write_str("operator"),
        }
    }
}

/// The number of nodes in each region of [`Region::ALL`]; 0 if the region is absent.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Layout(pub [u64; 3]);

impl Layout {
    pub fn regions(self) -> Vec<Region> {
        let is_present = |region: &Region| self.0[*region as usize] > 0;
        Region::ALL.into_iter().filter(is_present).collect()
    }

    pub fn nodes(self, region: Region) -> Vec<Host> {
        let numbers = 1..=self.0[region as usize];
        numbers.map(|node| Host::Node(region, node)).collect()
    }

    /// Returns all nodes, and the witness if there are several regions.
    pub fn servers(self) -> Vec<Host> {
        let nodes = Region::ALL.into_iter().flat_map(|region| self.nodes(region));
        nodes.chain(self.witness()).collect()
    }

    fn witness(self) -> Option<Host> {
        (self.regions().len() > 1).then_some(Host::Witness)
    }

    /// Returns the hosts inside a region, and those outside it except the operator.
    pub fn split(self, region: Region) -> (Vec<Host>, Vec<Host>) {
        let hosts = self.servers().into_iter().chain(Region::ALL.map(Host::Clients));
        hosts.partition(|host| host.region() == Some(region))
    }
}

impl fmt::Display for Layout {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let clusters = self.regions().into_iter();
        let clusters = clusters.map(|region| format!("{region} {}", self.nodes(region).len()));
        let parts: Vec<_> = clusters.chain(self.witness().map(|host| host.to_string())).collect();
        f.write_str(&parts.join(", "))
    }
}
