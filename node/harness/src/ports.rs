//! Ports for nodes that a test adds itself.

use std::collections::BTreeSet;
use std::hash::{BuildHasher, Hasher, RandomState};
use std::net::{Ipv4Addr, TcpListener, UdpSocket};
use std::ops::Range;
use std::sync::{Mutex, PoisonError};

use crate::Error;
use crate::error::Doing;

/// Below what the system gives to outgoing connections (from 32768), so that none is on a node's port while the node is down.
const FREE: Range<u16> = 10_000..32_000;
/// How often a free port is looked for.
const ATTEMPTS: u32 = 10_000;

/// Ports that were handed out. Their nodes may not listen yet.
static ASSIGNED: Mutex<BTreeSet<u16>> = Mutex::new(BTreeSet::new());

/// Finds two free addresses, `127.0.0.1:port`: for a node's API and for its Raft port.
///
/// # Errors
/// When there are none.
pub fn free_addresses() -> Result<[String; 2], Error> {
    let (api, raft) = (free()?, free()?);
    let address = |held: &TcpListener| held.local_addr().doing("a free port");
    Ok([address(&api)?.to_string(), address(&raft)?.to_string()])
}

fn free() -> Result<TcpListener, Error> {
    let count = u64::from(FREE.end - FREE.start);
    for _ in 0..ATTEMPTS {
        // Each state has other keys.
        let random = RandomState::new().build_hasher().finish() % count;
        let port = FREE.start + u16::try_from(random).unwrap_or_default();
        // HTTP/3 takes the same port.
        if ASSIGNED.lock().unwrap_or_else(PoisonError::into_inner).insert(port)
            && let Ok(held) = TcpListener::bind((Ipv4Addr::LOCALHOST, port))
            && UdpSocket::bind((Ipv4Addr::LOCALHOST, port)).is_ok()
        {
            return Ok(held);
        }
    }
    Err(Error::new("no free port was found"))
}
