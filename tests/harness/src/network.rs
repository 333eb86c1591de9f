//! A private network for one test. Each node has a network namespace, and a bridge connects them.
//!
//! ```text
//!   test's namespace        ┌──────── switch (bridge, no address) ────────┐
//!   10.98.N.1  ─────────────┼─ port 1        port 2         port 3 ───────┘
//!      │ one cable per node │    │              │               │
//!      └─ 10.98.N.2         └─ 10.99.0.1    10.99.0.2       10.99.0.3
//!         clients' side of node N: its API     nodes' side of node N: its Raft port, and other nodes' route to its API
//! ```
//!
//! Disconnecting a node from the bridge partitions it from all other nodes. Its clients still reach it. Packets are
//! dropped silently. [`Network::enter`] reruns the test in new namespaces, which end with the test's process. The
//! host's network is not changed.

mod names;
mod program;
mod wires;

use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use crate::error::Doing;
use crate::{Error, process};

pub use names::{DnsMode, NameServer};
pub use wires::Wires;

/// Set for the test process that runs inside the namespaces.
const INNER_RUN_VARIABLE: &str = "MESHKIT_TEST_WITHIN_NETWORK";
/// Time limit for a test inside the namespaces.
const TEST_TIMEOUT: Duration = Duration::from_secs(300);
/// Time limit for one `ip` command.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(20);
/// The bridge that joins the nodes.
const SWITCH: &str = "switch";
/// Set-up script for the new namespaces. It mounts a private `/run`, because `ip netns` stores names there.
const SETUP_SCRIPT: &str = "mount -t tmpfs tmpfs /run && mkdir /run/netns && ip link set lo up && exec \"$0\" \"$@\"";

/// A MAC address that no interface has.
const UNUSED_MAC: &str = "02:00:00:00:00:99";

/// The ports in every namespace. No other process there can take them.
const API_PORT: u16 = 7400;
const RAFT_PORT: u16 = 7500;

/// The nodes' namespaces and the bridge between them.
#[derive(Clone, Debug)]
pub struct Network {
    nodes: u64,
    has_names: bool,
}

impl Network {
    /// Reruns the named test (`watch::partition::name`) in new namespaces. Returns the network to the inner run. Returns
    /// `None` to the outer run once the inner run has passed.
    ///
    /// # Errors
    /// The inner test failed or did not run, or the namespaces cannot be created.
    pub fn enter(test: &str, nodes: u64) -> Result<Option<Self>, Error> {
        if std::env::var_os(INNER_RUN_VARIABLE).is_some() {
            return Self::create(nodes).map(Some);
        }
        let program = std::env::current_exe().doing("cannot locate the test executable")?;
        let mut command = unshare(&[]);
        command
            .arg(program)
            .args([test, "--exact", "--nocapture", "--include-ignored"])
            .stdin(Stdio::null());
        let inside = process::run(command, TEST_TIMEOUT);
        eprintln!("{}{}", inside.stdout, inside.stderr);
        if !inside.success() || !inside.stdout.contains("test result: ok. 1 passed") {
            return Err(Error::new(format!(
                "{test} failed in its namespaces (exit code {:?}), or they cannot be created: they need `unshare`, `ip` and \
                 root or user namespaces. `scripts/namespaces.sh` checks that",
                inside.code
            )));
        }
        Ok(None)
    }

    /// Creates the network of an inner run, with one slot for each node.
    ///
    /// # Errors
    /// This process is not an inner run, or `ip` fails.
    pub fn create(nodes: u64) -> Result<Self, Error> {
        if std::env::var_os(INNER_RUN_VARIABLE).is_none() {
            return Err(Error::new("cannot create a network outside the namespaces of a test"));
        }
        let network = Self {
            nodes,
            has_names: false,
        };
        // The test's namespace must not route packets between nodes.
        std::fs::write("/proc/sys/net/ipv4/ip_forward", "0").doing("ip_forward")?;
        ip(&format!("link add {SWITCH} type bridge stp_state 0 forward_delay 0"))?;
        ip(&format!("link set {SWITCH} up"))?;
        for node in 1..=nodes {
            network.connect(node)?;
        }
        Ok(network)
    }

    /// Creates a node's namespace and its two links.
    fn connect(&self, node: u64) -> Result<(), Error> {
        let (name, clients) = (namespace(node), format!("clients{node}"));
        ip(&format!("netns add {name}"))?;
        let ip_in_namespace = |arguments: &str| ip(&format!("-netns {name} {arguments}"));
        ip_in_namespace("link set lo up")?;
        ip(&format!(
            "link add {} type veth peer name nodes netns {name}",
            port(node)
        ))?;
        ip(&format!("link set {} master {SWITCH} up", port(node)))?;
        ip_in_namespace(&format!("address add 10.99.0.{node}/24 dev nodes"))?;
        ip_in_namespace("link set nodes up")?;
        ip(&format!("link add {clients} type veth peer name clients netns {name}"))?;
        ip(&format!("address add 10.98.{node}.1/30 dev {clients}"))?;
        ip(&format!("link set {clients} up"))?;
        ip_in_namespace(&format!("address add 10.98.{node}.2/30 dev clients"))?;
        ip_in_namespace("link set clients up")?;
        for other in (1..=self.nodes).filter(|other| *other != node) {
            ip_in_namespace(&format!("route add 10.98.{other}.2/32 via 10.99.0.{other}"))?;
        }
        Ok(())
    }

    /// Returns the number of slots. Each slot is a namespace for one node.
    pub fn nodes(&self) -> u64 {
        self.nodes
    }

    /// Returns the `host:port` of a node's API.
    pub fn api(&self, node: u64) -> String {
        match self.has_names {
            true => format!("api-{node}.{}:{API_PORT}", names::DOMAIN),
            false => format!("10.98.{node}.2:{API_PORT}"),
        }
    }

    /// Returns the `host:port` of a node's Raft port.
    pub fn raft(&self, node: u64) -> String {
        match self.has_names {
            true => format!("raft-{node}.{}:{RAFT_PORT}", names::DOMAIN),
            false => format!("10.99.0.{node}:{RAFT_PORT}"),
        }
    }

    /// Returns a command that runs a program in a node's namespace, without an intermediate process.
    pub fn command(node: u64, program: &Path) -> Command {
        let mut command = Command::new("ip");
        command.args(["netns", "exec", &namespace(node)]).arg(program);
        command
    }

    /// Partitions a node from all other nodes, in both directions. Its clients still reach it.
    ///
    /// # Errors
    /// `ip` fails.
    pub fn isolate(&self, node: u64) -> Result<(), Error> {
        ip(&format!("link set {} nomaster", port(node)))
    }

    /// Undoes [`Network::isolate`].
    ///
    /// # Errors
    /// `ip` fails.
    pub fn reconnect(&self, node: u64) -> Result<(), Error> {
        ip(&format!("link set {} master {SWITCH}", port(node)))
    }

    /// Silently drops all packets between two nodes, in both directions. Both still reach the other nodes.
    ///
    /// # Errors
    /// `ip` fails.
    pub fn partition_pair(&self, one: u64, other: u64) -> Result<(), Error> {
        self.block(one, other)?;
        self.block(other, one)
    }

    /// Undoes [`Network::partition_pair`].
    ///
    /// # Errors
    /// `ip` fails.
    pub fn reconnect_pair(&self, one: u64, other: u64) -> Result<(), Error> {
        self.unblock(one, other)?;
        self.unblock(other, one)
    }

    /// Drops every packet from one node to another.
    pub fn block(&self, from: u64, to: u64) -> Result<(), Error> {
        let from = namespace(from);
        ip(&format!(
            "-netns {from} neigh replace 10.99.0.{to} lladdr {UNUSED_MAC} dev nodes nud permanent"
        ))
    }

    /// Undoes [`Network::block`].
    pub fn unblock(&self, from: u64, to: u64) -> Result<(), Error> {
        ip(&format!("-netns {} neigh del 10.99.0.{to} dev nodes", namespace(from)))
    }

    /// Drops every packet from the clients to a node. The other nodes still reach it.
    pub fn drop_clients(&self, node: u64) -> Result<(), Error> {
        ip(&format!(
            "neigh replace 10.98.{node}.2 lladdr {UNUSED_MAC} dev clients{node} nud permanent"
        ))
    }

    /// Undoes [`Network::drop_clients`].
    pub fn end_dropping_clients(&self, node: u64) -> Result<(), Error> {
        ip(&format!("neigh del 10.98.{node}.2 dev clients{node}"))
    }

    /// Resets the clients' connections to a node, and refuses their new ones. The other nodes still reach it.
    pub fn refuse_clients(&self, node: u64) -> Result<(), Error> {
        // The clients' own namespace takes the node's address, and has no listener there.
        ip(&format!("address add 10.98.{node}.2/32 dev lo"))
    }

    /// Undoes [`Network::refuse_clients`].
    pub fn end_refusing_clients(&self, node: u64) -> Result<(), Error> {
        ip(&format!("address del 10.98.{node}.2/32 dev lo"))
    }

    /// Returns true if a node can connect to another node's Raft port.
    pub fn can_reach(&self, from: u64, to: u64) -> bool {
        let mut command = Self::command(from, Path::new("bash"));
        let address = self.raft(to).replace(':', "/");
        command
            .args(["-c", &format!("exec 3<>/dev/tcp/{address}")])
            .stdin(Stdio::null());
        process::run(command, Duration::from_secs(2)).success()
    }
}

/// Returns a command that runs its further arguments as an inner run. `flags` ask for more kinds of namespaces.
fn unshare(flags: &[&str]) -> Command {
    let mut command = Command::new("unshare");
    // Only root can create namespaces. Other users first become root in a user namespace.
    if !rustix::process::geteuid().is_root() {
        command.args(["--user", "--map-root-user"]);
    }
    command
        .args(flags)
        .args(["--net", "--mount", "--", "sh", "-c", SETUP_SCRIPT])
        .env(INNER_RUN_VARIABLE, "1");
    command
}

fn namespace(node: u64) -> String {
    format!("node{node}")
}

/// Returns the name of a node's bridge port.
fn port(node: u64) -> String {
    format!("port{node}")
}

fn ip(arguments: &str) -> Result<(), Error> {
    let mut command = Command::new("ip");
    command.args(arguments.split(' ')).stdin(Stdio::null());
    process::run(command, COMMAND_TIMEOUT).ok().map(drop)
}
