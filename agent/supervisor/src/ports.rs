//! Ports that no other agent on this machine takes.

use std::{
    io,
    net::{Ipv4Addr, TcpListener, UdpSocket},
};

use api_client::shards::key_hash;

/// The ports from here on are above those that Linux gives to outgoing connections.
const FIRST: u16 = 61_000;

/// A free TCP port. The UDP port with its number is the reservation, because a process must be able to bind the other.
pub struct Port {
    /// The port.
    pub number: u16,
    _reservation: UdpSocket,
}

impl Port {
    /// Reserves the first free port in an order that depends only on `name`.
    pub fn reserve(name: &str) -> io::Result<Self> {
        let all = FIRST..=u16::MAX;
        let start = key_hash(name.as_bytes()) as usize % all.len();
        let reserve = |number| {
            let _reservation = UdpSocket::bind((Ipv4Addr::LOCALHOST, number)).ok()?;
            TcpListener::bind((Ipv4Addr::LOCALHOST, number)).ok()?;
            Some(Self { number, _reservation })
        };
        let port = all.clone().cycle().skip(start).take(all.len()).find_map(reserve);
        port.ok_or_else(|| io::Error::other(format!("no port from {FIRST} on is free")))
    }
}
