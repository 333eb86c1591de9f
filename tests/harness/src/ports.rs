//! Ports for the nodes of tests. Each is handed out once, so no test takes the port of another test's stopped node.

use std::fs::{self, File};
use std::hash::{BuildHasher, Hasher, RandomState};
use std::net::Ipv4Addr;
use std::ops::Range;
use std::os::unix::fs::symlink;
use std::path::Path;

use crate::Error;
use crate::error::Doing;

/// Below the ephemeral range (from 32768), so that no outgoing connection takes the port of a stopped node.
/// Also below the range of `--base-port 0` and of the agent's tests (from 20000), and above one that browsers block.
const PORT_RANGE: Range<u16> = 10_100..19_800;
/// Maximum number of attempts to find a free port.
const ATTEMPTS: u32 = 10_000;

// The offsets of `meshkit-node dev` from its base port.
const WITNESS_OFFSET: u16 = 0;
const REGION_OFFSET: u16 = 10;
const RAFT_OFFSET: u16 = 100;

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
    // Test programs run side by side, so they share their reservations. Each is a link from the port to its holder
    // in /proc, and ends with that process.
    let folder = std::env::temp_dir().join(format!("meshkit-ports-{}", rustix::process::getuid().as_raw()));
    fs::create_dir_all(&folder).doing(folder.display())?;
    let lock = File::open(&folder).doing(folder.display())?;
    lock.lock().doing(folder.display())?;
    let reserved = reserve_in(&folder, offsets);
    // Closing would not do, because a process that is being started shares the file.
    lock.unlock().doing(folder.display())?;
    reserved
}

fn reserve_in(folder: &Path, offsets: &[u16]) -> Result<u16, Error> {
    let count = u64::from(PORT_RANGE.end - PORT_RANGE.start);
    for _ in 0..ATTEMPTS {
        // Each `RandomState` has different keys.
        let random = RandomState::new().build_hasher().finish() % count;
        let base = PORT_RANGE.start + u16::try_from(random).unwrap_or_default();
        let ports = offsets.iter().map(|offset| base + offset);
        let mut links = ports.clone().map(|port| folder.join(port.to_string()));
        if !links.clone().any(|link| link.exists()) && !is_any_bound(ports)? {
            links.try_for_each(|link| {
                // An ended process may have left one.
                let _ = fs::remove_file(&link);
                symlink(format!("/proc/{}", std::process::id()), &link).doing(link.display())
            })?;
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
        tables += &fs::read_to_string(table).doing(table)?;
    }
    // These are missing on a machine without IPv6.
    for table in ["/proc/self/net/tcp6", "/proc/self/net/udp6"] {
        tables += &fs::read_to_string(table).unwrap_or_default();
    }
    Ok(ports.any(|port| tables.contains(&format!(":{port:04X} "))))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn a_port_is_reserved_until_its_holder_ends() {
        let folder = tempfile::tempdir().unwrap();
        for port in PORT_RANGE {
            // No process has the id 0.
            let holder = if port % 100 == 0 { "/proc/0" } else { "/proc/self" };
            symlink(holder, folder.path().join(port.to_string())).unwrap();
        }
        let ports: BTreeSet<_> = (0..40).map(|_| reserve_in(folder.path(), &[0]).unwrap()).collect();
        assert_eq!(ports.len(), 40, "a port was handed out twice");
        assert!(ports.iter().all(|port| port % 100 == 0), "{ports:?}");
    }
}
