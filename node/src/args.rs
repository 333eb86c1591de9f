//! The command line of `meshkit-node`.

use std::path::PathBuf;
use std::sync::LazyLock;

use clap::{Parser, Subcommand};

use crate::commands::paths::{input_file, secret_file};
use crate::commands::{backup, certs, dev, kubernetes, recover, restore, setup, witness};

/// The text of `--version`, to which a packaged program adds its commit. Only `scripts/dist.sh` sets the variable,
/// because cargo compiles this crate again whenever its value changes.
static FULL_VERSION: LazyLock<String> = LazyLock::new(|| match option_env!("MESHKIT_BUILD_COMMIT") {
    Some(commit) => format!("{} ({commit})", crate::VERSION),
    None => crate::VERSION.to_owned(),
});

/// Runs a node of a MeshKit cluster.
///
/// Exit codes: 0 clean stop, 1 other failure, 2 invalid configuration or command line. 3 data directory locked, of
/// another node or of a newer release. 4 corruption, 5 disk failure, 6 removed from the cluster.
///
/// A file name of `-` means standard input for reading, and standard output for writing.
#[derive(Debug, Parser)]
#[command(
    name = "meshkit-node",
    version = FULL_VERSION.as_str(),
    max_term_width = 100,
    args_conflicts_with_subcommands = true
)]
pub struct Args {
    /// Run a node with this configuration file.
    #[arg(long, value_name = "FILE", value_parser = input_file())]
    pub config: Option<PathBuf>,

    /// Check the configuration and the files that it names, then exit.
    #[arg(long, requires = "config")]
    pub check_config: bool,

    /// Exit when the parent process, which must have this id, exits.
    #[arg(long, value_name = "PID", hide = true, global = true)]
    pub die_with_parent: Option<i32>,

    /// The subcommand. Without one, the program runs a node.
    #[command(subcommand)]
    pub command: Option<Command>,
}

/// The subcommands of `meshkit-node`.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// Write the configuration, certificates and systemd unit for each host of a new mesh or region, and the
    /// operator's credentials. Works offline, and prints the remaining steps.
    Setup(setup::Options),
    /// Create the data directory of the first node of a new mesh or region. Run this on one node only. The other nodes
    /// start with empty directories, and the first node contacts them.
    Init {
        /// The node's configuration file.
        #[arg(long, value_name = "FILE", value_parser = input_file())]
        config: PathBuf,
    },
    /// Save a backup and archive the audit trail on this node's host. The timer from `setup` runs this.
    Backup(backup::Options),
    /// Restore a backup into the empty data directory of the first node of a new cluster. Without --confirm, only check
    /// the backup and print the plan.
    Restore(restore::Options),
    /// Continue with a single node after the permanent loss of quorum. The node must be stopped. Without --confirm,
    /// only print which writes may be lost.
    Recover(recover::Options),
    /// Join an existing cluster with a token from `mesh members invite`, and run the node. Safe to repeat. Once the
    /// node is a member, --config alone starts it.
    Join {
        /// The node's configuration file.
        #[arg(long, value_name = "FILE", value_parser = input_file())]
        config: PathBuf,
        /// The file that contains the join token.
        #[arg(long, value_name = "FILE", value_parser = secret_file())]
        token_file: PathBuf,
    },
    /// Run a witness: the third vote on the lease of a mesh with two regions. It stores no mesh data.
    Witness(witness::Options),
    /// Show configuration.
    #[command(subcommand)]
    Config(ConfigCommand),
    /// Create and renew certificates, signing keys and tokens.
    #[command(subcommand)]
    Certs(certs::Command),
    /// Run a complete development mesh on this machine.
    Dev(dev::Options),
    /// Run a task of the Helm chart inside a Kubernetes cluster.
    Kubernetes(kubernetes::Args),
}

/// `meshkit-node config …`
#[derive(Debug, Subcommand)]
pub enum ConfigCommand {
    /// Print a configuration file with every key, its documentation and its default.
    PrintDefault,
}
