//! Port selection for the nodes.

use std::net::{Ipv4Addr, TcpListener, UdpSocket};

use crate::exit::{Exit, Failure};

/// The range searched for free ports. It lies below the ephemeral range (from 32768), so that no outgoing connection
/// takes a stopped node's port.
const PORT_RANGE: std::ops::Range<u16> = 20_000..32_000;

/// Maximum number of attempts to find a free port.
const ATTEMPTS: u32 = 10_000;

/// Parses `--base-port`.
pub fn parse_base(text: &str) -> Result<u16, String> {
    let port: u16 = text.parse().map_err(|_| format!("{text:?} is not a port"))?;
    // Leave room for the Raft port of the highest node.
    if port == 0 || (1_024..=65_000).contains(&port) {
        Ok(port)
    } else {
        Err("the port must be 0, or between 1024 and 65000".to_owned())
    }
}

/// Hands out ports: at offsets from a base, or free ones if the base is 0.
pub struct Ports {
    base: u16,
    /// Free ports stay bound until all are chosen, so that none is chosen twice.
    reserved: Vec<TcpListener>,
}

impl Ports {
    pub fn new(base: u16) -> Self {
        Self {
            base,
            reserved: Vec::new(),
        }
    }

    /// Returns a port that is free for TCP and UDP.
    pub fn take(&mut self, offset: u16) -> Result<u16, Failure> {
        if self.base == 0 {
            return reserve_free_port(&mut self.reserved);
        }
        let port = self.base + offset;
        if TcpListener::bind((Ipv4Addr::LOCALHOST, port)).is_err() || !udp_is_free(port) {
            return Err(Failure::new(
                Exit::Config,
                format!("port {port} is taken; choose others with --base-port, or 0 for free ones"),
            ));
        }
        Ok(port)
    }
}

/// Returns true if the port is free for UDP, which HTTP/3 needs.
fn udp_is_free(port: u16) -> bool {
    UdpSocket::bind((Ipv4Addr::LOCALHOST, port)).is_ok()
}

fn reserve_free_port(held: &mut Vec<TcpListener>) -> Result<u16, Failure> {
    for _ in 0..ATTEMPTS {
        let mut random = [0_u8; 2];
        aws_lc_rs::rand::fill(&mut random)
            .map_err(|_| Failure::new(Exit::Failed, "cannot get random bytes from the operating system"))?;
        let port = PORT_RANGE.start + u16::from_be_bytes(random) % (PORT_RANGE.end - PORT_RANGE.start);
        if let Ok(listener) = TcpListener::bind((Ipv4Addr::LOCALHOST, port))
            && udp_is_free(port)
        {
            held.push(listener);
            return Ok(port);
        }
    }
    Err(Failure::new(Exit::Failed, "no free port was found"))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn taken_port_is_rejected_and_free_ports_are_distinct() {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        let taken = listener.local_addr().unwrap().port();
        assert!(
            Ports::new(taken - 1)
                .take(1)
                .unwrap_err()
                .message
                .contains(&taken.to_string())
        );

        let mut free = Ports::new(0);
        let mut all: Vec<_> = (0..18).map(|offset| free.take(offset).unwrap()).collect();
        all.sort_unstable();
        all.dedup();
        assert_eq!(all.len(), 18);
    }

    #[test]
    fn base_ports_leave_room() {
        assert_eq!(parse_base("0"), Ok(0));
        assert_eq!(parse_base("7400"), Ok(7400));
        for wrong in ["1", "65001", "70000", "x", "-1"] {
            assert!(parse_base(wrong).is_err(), "{wrong}");
        }
    }
}
