//! Ports for the nodes of tests. Each is handed out once, so no test takes the port of another test's stopped node.

use std::collections::BTreeSet;
use std::hash::{BuildHasher, Hasher, RandomState};
use std::net::Ipv4Addr;
use std::ops::Range;
use std::sync::{Mutex, PoisonError};

use crate::Error;
use crate::error::Doing;

/// Below the ephemeral range (from 32768), so that no outgoing connection takes the port of a stopped node.
const PORT_RANGE: Range<u16> = 10_000..32_000;
/// Maximum number of attempts to find a free port.
const ATTEMPTS: u32 = 10_000;

// The offsets of `meshkit-node dev` from its base port.
const WITNESS_OFFSET: u16 = 0;
const REGION_OFFSET: u16 = 10;
const RAFT_OFFSET: u16 = 100;

/// Ports that were handed out. Their nodes may not listen yet.
static ASSIGNED: Mutex<BTreeSet<u16>> = Mutex::new(BTreeSet::new());

/// Finds two free addresses, `127.0.0.1:port`: for a node's API and for its Raft port.
///
/// # Errors
/// No ports are free.
pub fn free_addresses() -> Result<[String; 2], Error> {
    let base = reserve(&[0, 1])?;
    Ok([base, base + 1].map(|port| format!("{}:{port}", Ipv4Addr::LOCALHOST)))
}

/// Finds a `--base-port` for `meshkit-node dev` with this many regions, and nodes in each.
///
/// # Errors
/// No ports are free.
pub fn free_base_port(regions: u16, nodes: u16) -> Result<String, Error> {
    let api = (0..regions).flat_map(|region| (1..=nodes).map(move |node| REGION_OFFSET * region + node));
    let offsets: Vec<u16> = api
        .flat_map(|api| [api, api + RAFT_OFFSET])
        .chain([WITNESS_OFFSET])
        .collect();
    reserve(&offsets).map(|base| base.to_string())
}

/// Reserves free ports at these offsets from a base, and returns the base.
fn reserve(offsets: &[u16]) -> Result<u16, Error> {
    let count = u64::from(PORT_RANGE.end - PORT_RANGE.start);
    let mut assigned = ASSIGNED.lock().unwrap_or_else(PoisonError::into_inner);
    for _ in 0..ATTEMPTS {
        // Each `RandomState` has different keys.
        let random = RandomState::new().build_hasher().finish() % count;
        let base = PORT_RANGE.start + u16::try_from(random).unwrap_or_default();
        let ports = offsets.iter().map(|offset| base + offset);
        if ports.clone().all(|port| !assigned.contains(&port)) && !is_any_bound(ports.clone())? {
            assigned.extend(ports);
            return Ok(base);
        }
    }
    Err(Error::new("no free port was found"))
}

/// Reads the kernel's socket tables. A trial bind would not do: a process that another test is starting inherits the socket,
/// and holds the port until its `exec`.
fn is_any_bound(mut ports: impl Iterator<Item = u16>) -> Result<bool, Error> {
    let mut tables = String::new();
    for table in ["/proc/self/net/tcp", "/proc/self/net/udp"] {
        tables += &std::fs::read_to_string(table).doing(table)?;
    }
    // These are missing on a machine without IPv6.
    for table in ["/proc/self/net/tcp6", "/proc/self/net/udp6"] {
        tables += &std::fs::read_to_string(table).unwrap_or_default();
    }
    Ok(ports.any(|port| tables.contains(&format!(":{port:04X} "))))
}
