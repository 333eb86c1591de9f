//! `meshkit-node recover`: continues with one node after the permanent loss of quorum.

use std::net::{TcpStream, ToSocketAddrs as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use clap::Args;
use raft::Identity;
use raft::engine::{Engine, Store};
use raft::single::OfflineNode;
use statemachine::NodeId;

use crate::commands::epoch_floor::{EpochFloor, wait_for_clock};
use crate::commands::lease_pause::LeasePause;
use crate::commands::printing::println;
use crate::commands::restore::{choose_history, local_origin, open_engine, print_fenced};
use crate::config::Config;
use crate::exit::Failure;
use crate::machine::clock::wall_ms;
use crate::machine::directory::{DataDirectory, ScratchCopy, become_owner};
use crate::offline::new_history::NewHistory;
use crate::offline::recover::{check_preconditions, new_addresses};
use crate::offline::{engine_failure, identity, usage_error};

/// Timeout for probing another node's Raft port.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

/// `meshkit-node recover`
#[derive(Debug, Args)]
pub struct Options {
    /// The configuration file of the surviving node, which must be stopped.
    #[arg(long, value_name = "FILE", value_parser = crate::commands::paths::input_file())]
    pub config: PathBuf,
    /// Make this node the only member of its cluster. This is the only recovery mode.
    #[arg(long, required = true)]
    force_single: bool,
    /// Confirm the recovery by repeating the cluster's name.
    #[arg(long, value_name = "CLUSTER")]
    confirm: Option<String>,
    #[command(flatten)]
    floor: EpochFloor,
    #[command(flatten)]
    pause: LeasePause,
    /// Reason, for the audit trail.
    #[arg(long, default_value = "a majority of the nodes was lost")]
    reason: String,
    /// Change ticket, for the audit trail.
    #[arg(long, default_value = "")]
    ticket: String,
}

/// Runs the recovery, or only describes it if `--confirm` is absent.
///
/// # Errors
/// Exit 2 if recovery is not allowed, 3 if the directory is in use or belongs to another node, 4 if it is damaged.
pub fn run(options: &Options, config: &Config) -> Result<(), Failure> {
    if let Some(confirm) = &options.confirm
        && *confirm != config.mesh.cluster
    {
        return Err(usage_error(format!(
            "--confirm says {confirm}, but the configured cluster is {}",
            config.mesh.cluster
        )));
    }
    let origin = local_origin(config, &options.reason, &options.ticket)?;
    let own = identity(config)?;
    if options.confirm.is_none() {
        let copy = ScratchCopy::of(config)?;
        prepare(options, config, &own, copy.path()).map_err(|failure| copy.with_original_paths(failure))?;
        return Err(usage_error(format!(
            "nothing was changed. If the other nodes are permanently lost, repeat this with --confirm {}",
            own.cluster
        )));
    }

    become_owner(&config.node.data_dir)?;
    let directory = DataDirectory::open_existing(config)?;
    let Recovery {
        log,
        node_state,
        history,
    } = prepare(options, config, &own, directory.path())?;

    let request = history.request(origin, rand::random(), wall_ms());
    let epoch = node_state.force_single(&*log, &own, request).map_err(engine_failure)?;
    println!("Node {} is the only member of cluster {} now.", own.node, own.cluster);
    if !node_state.has_other_clusters {
        println!("The mesh continues in epoch {epoch}.");
        wait_for_clock(epoch);
    }
    println!("Start it with: meshkit-node --config {}", options.config.display());
    println!(
        "The other nodes are removed and will be rejected. Grow the cluster again with new nodes that have new \
         ids and empty data directories: `mesh members invite`."
    );
    println!("Revocations among the lost writes must be repeated: check `mesh auth revocations`.");
    if node_state.has_other_clusters {
        print_fenced(&config.mesh.cluster);
    }
    Ok(())
}

/// A recovery that has passed its checks.
struct Recovery {
    log: Arc<dyn Engine>,
    node_state: OfflineNode,
    history: NewHistory,
}

/// Reads the stores in `folder`, checks that the node may recover, and prints what a recovery would do.
fn prepare(options: &Options, config: &Config, own: &Identity, folder: &Path) -> Result<Recovery, Failure> {
    let log = open_engine(&folder.join(Store::Log.as_str()), Store::Log, config)?;
    let state = open_engine(&folder.join(Store::State.as_str()), Store::State, config)?;
    let mut node_state = OfflineNode::read(&*log, &*state, own).map_err(engine_failure)?;
    let moved_to = new_addresses(&node_state, config);
    check_preconditions(&node_state, own, moved_to.is_some(), |node| {
        is_reachable(&node_state, node)
    })?;

    let is_fenced = node_state.has_other_clusters;
    let history = choose_history(node_state.mesh(), is_fenced, &options.floor, &options.pause)?;
    print_plan(&node_state, own);
    if let Some(endpoint) = moved_to {
        println!(
            "The node gets the addresses in its configuration: {} for the API, and {} for Raft.",
            endpoint.api, endpoint.raft
        );
        node_state.members.insert(own.node, endpoint);
    }
    options.pause.print(node_state.mesh().settings(), is_fenced);
    Ok(Recovery {
        log,
        node_state,
        history,
    })
}

/// Returns true if the node's Raft address accepts a TCP connection.
fn is_reachable(node_state: &OfflineNode, node: NodeId) -> bool {
    let Some(endpoint) = node_state.members.get(&node) else {
        return false;
    };
    let addresses = endpoint.raft.to_socket_addrs().into_iter().flatten();
    addresses
        .take(4)
        .any(|address| TcpStream::connect_timeout(&address, PROBE_TIMEOUT).is_ok())
}

fn print_plan(node_state: &OfflineNode, own: &Identity) {
    let voters: Vec<String> = node_state.voters.iter().map(ToString::to_string).collect();
    let others = node_state.members.keys().filter(|node| **node != own.node);
    let others: Vec<String> = others.map(ToString::to_string).collect();
    println!(
        "Node {} of cluster {} of mesh {}; the voters are {}.",
        own.node,
        own.cluster,
        own.mesh,
        voters.join(", ")
    );
    println!(
        "Its log ends at entry {}. Entries up to {} are known to be committed; the state on disk is at revision {}.",
        node_state.last, node_state.committed, node_state.position.revision
    );
    let uncommitted = node_state.last.saturating_sub(node_state.committed);
    if uncommitted > 0 {
        println!(
            "The {uncommitted} entries after that may or may not have been acknowledged. They are kept, and will be applied."
        );
    }
    println!(
        "LOST: any writes that the other nodes acknowledged after entry {}. This node never received them.",
        node_state.last
    );
    if !node_state.voters.contains(&own.node) {
        println!("WARNING: this node is not a voter, so its log never counted towards a quorum.");
        println!("It becomes the only voter, even if it is read-only now.");
    }
    if node_state.recovering {
        println!(
            "WARNING: this node was being rebuilt and had not caught up: it may lack many more writes. Use another node if possible."
        );
    }
    let effect = match node_state.has_other_clusters {
        true => "fences this cluster, because another one may know a longer history",
        false => "begins a new timeline and epoch, so that clients notice lost writes",
    };
    if others.is_empty() {
        println!("Recovering {effect}.");
    } else {
        println!(
            "Recovering {effect}, and permanently removes these nodes: {}.",
            others.join(", ")
        );
    }
    for node in node_state.members.keys().filter(|node| **node != own.node) {
        if is_reachable(node_state, *node) {
            println!(
                "WARNING: a process is listening at the address of node {node}. Stop it before starting this node."
            );
        }
    }
}
