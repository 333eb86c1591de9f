//! The hosts on the command line.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use crate::certs::issue::is_host_name;

/// The longest name. A folder's name, which has a prefix, is limited to 255 bytes.
const NAME_BYTES_MAX: usize = 250;

/// A host in its canonical spelling.
#[derive(Debug, PartialEq, Eq)]
pub enum Host {
    Name(String),
    Address(IpAddr),
}

fn refusal(text: &str, why: &str) -> String {
    let shown: String = text.chars().take(300).collect();
    format!("cannot use {shown:?} as a host: {why}")
}

impl Host {
    /// Parses the hosts of one cluster. The error names the cause and the cure.
    pub fn parse_all<'a>(texts: impl Iterator<Item = &'a str>) -> Result<Vec<Self>, String> {
        let hosts: Vec<_> = texts.map(Self::parse).collect::<Result<_, _>>()?;
        let why = match hosts.len() {
            3 | 5 => return Ok(hosts),
            1 => "one node tolerates no failure. Give three or five hosts, or try MeshKit with `meshkit-node dev`",
            2 | 4 | 6 | 8 => "an even number tolerates no more failures than one node fewer. Give three or five hosts",
            _ => "a new cluster has three or five nodes. Add others later with `mesh members invite`",
        };
        Err(format!("cannot set up a cluster of {}: {why}", hosts.len()))
    }

    /// Checks that the hosts can be the machines of one mesh.
    pub fn check_together(hosts: &[&Self]) -> Result<(), String> {
        for (index, host) in hosts.iter().enumerate() {
            let why = if hosts[..index].contains(host) {
                "it is listed twice. Give each node and the witness its own host"
            } else if hosts[0].is_loopback() != host.is_loopback() {
                "other machines cannot reach a loopback address. Use loopback addresses for all hosts, or for none"
            } else {
                continue;
            };
            return Err(refusal(&host.plain(), why));
        }
        Ok(())
    }

    pub fn parse(text: &str) -> Result<Self, String> {
        Self::canonical(text).map_err(|why| refusal(text, why))
    }

    fn canonical(text: &str) -> Result<Self, &'static str> {
        let unbracketed = text.strip_prefix('[').and_then(|text| text.strip_suffix(']'));
        if let Ok(address) = unbracketed.unwrap_or(text).parse::<IpAddr>() {
            let address = address.to_canonical();
            if address.is_unspecified() || address.is_multicast() || address == Ipv4Addr::BROADCAST {
                return Err("it is not the address of one machine. Give the address at which clients reach the node");
            }
            return Ok(Self::Address(address));
        }
        let name = text.strip_suffix('.').unwrap_or(text).to_ascii_lowercase();
        let is_number = |text: &str| !text.is_empty() && text.bytes().all(|c| c.is_ascii_digit());
        Err(if text.contains("://") {
            "it is a URL. Give only its host name or IP address"
        } else if text.contains([',', ' ']) {
            "it is a list. Give each host as its own argument"
        } else if text.contains('@') {
            "it has a user name. Give only the host name or IP address"
        } else if text.contains('%') {
            "it has a zone, which holds on one machine only. Give an address without a zone"
        } else if text.rsplit_once(':').is_some_and(|(_, port)| is_number(port)) {
            "it has a port. Give only the host, and set the ports with --api-port and --raft-port"
        } else if name == "localhost" {
            "it means another machine on each host. For a trial on one machine, run `meshkit-node dev`"
        } else if name.rsplit('.').next().is_some_and(is_number) {
            "it is not a valid IP address. Write four numbers from 0 to 255, without leading zeros"
        } else if name.len() > NAME_BYTES_MAX || !is_host_name(&name) {
            "it is neither a host name nor an IP address. A name has at most 250 letters, digits, dots and hyphens"
        } else {
            return Ok(Self::Name(name));
        })
    }

    fn is_loopback(&self) -> bool {
        matches!(self, Self::Address(address) if address.is_loopback())
    }

    /// Returns the name or address.
    pub fn plain(&self) -> String {
        match self {
            Self::Name(name) => name.clone(),
            Self::Address(address) => address.to_string(),
        }
    }

    /// Returns the form that may precede a colon: an IPv6 address is in brackets.
    pub fn bracketed(&self) -> String {
        match self {
            Self::Address(IpAddr::V6(address)) => format!("[{address}]"),
            Self::Address(IpAddr::V4(_)) | Self::Name(_) => self.plain(),
        }
    }

    /// Returns `host:port`.
    pub fn with_port(&self, port: u16) -> String {
        format!("{}:{port}", self.bracketed())
    }

    /// Returns the address to listen on. It covers all interfaces, because NAT may keep the given one off the machine.
    pub fn listen(&self, port: u16) -> SocketAddr {
        match self {
            Self::Address(address) if address.is_loopback() => (*address, port).into(),
            Self::Address(IpAddr::V6(_)) => (Ipv6Addr::UNSPECIFIED, port).into(),
            Self::Address(IpAddr::V4(_)) | Self::Name(_) => (Ipv4Addr::UNSPECIFIED, port).into(),
        }
    }

    /// Returns the name of its folder. It has no colon, which `scp` would take for the end of a host.
    pub fn folder(&self) -> String {
        format!("host-{}", self.plain().replace(':', "_"))
    }
}
