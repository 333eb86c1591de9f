//! Relays in front of the nodes' Raft ports, which hold bytes and deliver them late.
//!
//! Each is a process in its node's network namespace, so partitions apply to its connections. It reads one order per
//! line, and responds to each with the number of bytes that it has delayed so far.

use std::{
    io::Write as _,
    net::{IpAddr, TcpListener, TcpStream},
    time::Duration,
};

use harness::{Network, Relays, Scripted};
use serde::{Deserialize, Serialize};

use crate::{Error, Result};

/// The address on which a node behind a relay listens.
pub const NODE_ADDRESS: &str = "127.0.0.1:7501";

/// An order about the bytes from one node to another.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub enum Order {
    /// Holds them.
    Hold(u64, u64),
    /// Delivers only the responses among them.
    DeliverResponses(u64, u64),
    /// Delivers them all.
    Deliver(u64, u64),
}

/// A relay process.
#[derive(Debug)]
pub struct Relay(Scripted);

impl Relay {
    /// Starts this program as the relay of a node.
    ///
    /// # Errors
    /// The process cannot be started.
    pub fn start(network: &Network, node: u64) -> Result<Self> {
        let mut command = Network::command(node, &std::env::current_exe().map_err(Error::Relay)?);
        command.args(["relay", &node.to_string(), &network.raft(node)]);
        Ok(Self(Scripted::start_needed(
            &format!("the relay of node {node}"),
            command,
        )?))
    }

    /// Has an order carried out. Returns the number of bytes that this relay has delayed so far.
    ///
    /// # Errors
    /// The process has exited.
    pub fn send(&mut self, order: Order) -> Result<usize> {
        let invalid = |error: serde_json::Error| Error::Relay(error.into());
        let order = serde_json::to_string(&order).map_err(invalid)?;
        serde_json::from_str(&self.0.ask(&order, Duration::MAX)?).map_err(invalid)
    }
}

/// Serves as the relay of `node` on `address`, until standard input ends.
///
/// # Errors
/// The address cannot be bound, or an order is invalid.
pub fn serve(node: u64, address: &str) -> std::io::Result<()> {
    // The last byte of a host's address is its slot.
    let dialler = |accepted: &TcpStream| match accepted.peer_addr().ok()?.ip() {
        IpAddr::V4(address) => Some(address.octets()[3].into()),
        IpAddr::V6(_) => None,
    };
    let relays = Relays::default();
    relays.serve(node, TcpListener::bind(address)?, NODE_ADDRESS.to_owned(), dialler);
    for line in std::io::stdin().lines() {
        match serde_json::from_str(&line?)? {
            Order::Hold(from, to) => relays.delay(from, to),
            Order::DeliverResponses(from, to) => relays.deliver_responses(from, to),
            Order::Deliver(from, to) => relays.deliver(from, to),
        }
        writeln!(std::io::stdout(), "{}", relays.late_bytes())?;
    }
    Ok(())
}
