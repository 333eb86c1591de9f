//! `mesh <noun> <verb>`: one file for each verb.

mod alarms;
mod apply;
mod approvals;
mod audit;
mod auth;
mod backup;
mod clusters;
mod completions;
mod config;
mod context;
mod databases;
mod debug;
mod diff;
mod export;
mod history;
mod keys;
mod leader;
mod login;
mod logout;
mod manifest;
mod manual;
mod members;
mod namespaces;
mod operations;
mod peers;
mod presence;
mod replication;
mod sentinel;
mod services;
mod shards;
mod status;
mod support;
mod upgrade;
pub mod version;
mod watch;
mod why;

use std::path::PathBuf;

use clap::Subcommand;

use crate::{app::App, failure::Failure};

/// The top-level commands. `mesh --help` lists each under its group in `help.rs`.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// Manage data-plane peers: register, cordon, drain …
    #[command(subcommand, visible_alias = "peer")]
    Peers(peers::Verb),
    /// Show each peer's last heartbeat and reported load
    #[command(subcommand)]
    Presence(presence::Verb),
    /// Manage namespaces, the key spaces that are split into shards: create, reshape, delete
    #[command(subcommand, visible_alias = "namespace")]
    Namespaces(namespaces::Verb),
    /// Inspect and manage shards and their owners: locate, move, pause, diff, simulate, rebalance
    #[command(subcommand, visible_alias = "shard")]
    Shards(shards::Verb),
    /// Follow and cancel long-running operations
    #[command(subcommand, visible_alias = "operation")]
    Operations(operations::Verb),
    /// Review, approve and reject requests that need a second person
    #[command(subcommand, visible_alias = "approval")]
    Approvals(approvals::Verb),
    /// Manage clusters, one Raft group per region: describe, promote, demote, fail back
    #[command(subcommand, visible_alias = "cluster")]
    Clusters(clusters::Verb),
    /// Inspect replication between clusters: roles, lag, cut tails, seeding
    #[command(subcommand)]
    Replication(replication::Verb),
    /// Show and change the mesh's settings: limits, retention, policies
    #[command(subcommand)]
    Config(config::Verb),
    /// Print the settings, namespaces and cluster descriptors, as a file for `mesh apply`
    Export,
    /// Show what `mesh apply` would change; exit code 1 if there is a difference
    Diff(manifest::InputArgs),
    /// Make the settings, namespaces and cluster descriptors match files (asks)
    Apply(apply::Args),
    /// Show and compact the retained history and audit trail
    #[command(subcommand)]
    History(history::Verb),
    /// Search, export and verify the audit trail
    #[command(subcommand)]
    Audit(audit::Verb),
    /// Stream changes to records
    Watch(watch::Args),
    /// List and disarm node alarms: full disk, corrupt state, clock skew
    #[command(subcommand, visible_alias = "alarm")]
    Alarms(alarms::Verb),
    /// Manage the cluster's nodes: invite, add, promote, remove
    #[command(subcommand, visible_alias = "member")]
    Members(members::Verb),
    /// Show the leader or transfer leadership
    #[command(subcommand)]
    Leader(leader::Verb),
    /// Show the mesh's status: services, quorum, leader, lag, alarms
    Status(status::Args),
    /// Show each service's served keys, peers, requests and moves
    #[command(subcommand, visible_alias = "service")]
    Services(services::Verb),
    /// Show a key's owners and outages, with their causes
    Why(why::Args),
    /// Print the manual's section for a finding, a cause or an alert
    Manual(manual::Args),
    /// Finalize an upgrade after every node runs the new release
    #[command(subcommand)]
    Upgrade(upgrade::Verb),
    /// Save and verify backups of the whole mesh
    #[command(subcommand)]
    Backup(backup::Verb),
    /// Sign in through the mesh's sign-on provider, and keep the login for later commands
    Login(login::Args),
    /// Forget the login, and revoke it at the provider
    Logout,
    /// Check permissions; revoke credentials and browser sessions
    #[command(subcommand)]
    Auth(auth::Verb),
    /// Debug a node: change its log level
    #[command(subcommand)]
    Debug(debug::Verb),
    /// Collect diagnostics for troubleshooting
    #[command(subcommand)]
    Support(support::Verb),
    /// Run a service without an SDK: join for it, route its requests, and hand its shards over
    Agent(Box<agent::AgentOptions>),
    /// Route requests to the agents that own their keys
    Proxy(Box<agent::ProxyOptions>),
    /// List, restart and stop the processes of single keys
    #[command(subcommand)]
    Keys(keys::Verb),
    /// Fetch, replace, restore and delete the data that follows its key
    #[command(subcommand, visible_alias = "database")]
    Databases(databases::Verb),
    /// Run one command for an agent
    #[command(hide = true)]
    Keeper {
        #[arg(last = true, required = true)]
        command: Vec<String>,
    },
    /// Watch the peers of this machine, and report each crash at once
    Sentinel(sentinel::Args),
    /// Show the endpoints and the credential in use
    #[command(subcommand)]
    Context(context::Verb),
    /// Print a shell completion script
    Completions(completions::Args),
    /// Print the version of this program
    Version(version::Args),
}

impl Command {
    /// Returns true for a command that runs as a daemon. It handles signals itself, and chooses its exit code.
    pub fn is_daemon(&self) -> bool {
        matches!(self, Self::Agent(_) | Self::Proxy(_) | Self::Keeper { .. })
    }

    /// Returns the key file of the client certificate. `global` is the first value of `--key`, whatever its meaning.
    pub fn client_key(&self, global: Option<PathBuf>) -> Option<PathBuf> {
        if let Self::Namespaces(verb) = self
            && let Some(requests) = verb.request_args()
        {
            return requests.client_key();
        }
        // For a daemon, the flag names only the place of a request's key.
        if self.is_daemon() { None } else { global }
    }
}

/// Runs a command that [is a daemon](Command::is_daemon), and returns its exit code.
pub async fn run_daemon(app: &App<'_>, command: Command) -> Result<u8, Failure> {
    Ok(match command {
        Command::Agent(options) => agent::run_agent(app.client()?, *options).await?,
        Command::Proxy(options) => agent::run_proxy(app.client()?, *options).await?,
        // `ps` shows this command for each keeper, which is a copy of the spawner.
        Command::Keeper { .. } => {
            let hint = "give the command to `mesh agent`";
            return Err(api_client::Error::invalid("cannot run a keeper without its agent", hint).into());
        }
        _ => 0,
    })
}

/// Runs any other command. `tree` builds the whole command tree, which completions describe.
pub async fn run(app: &mut App<'_>, command: Command, tree: fn() -> clap::Command) -> Result<(), Failure> {
    match command {
        Command::Peers(verb) => peers::run(app, verb).await,
        Command::Presence(verb) => presence::run(app, verb).await,
        Command::Namespaces(verb) => namespaces::run(app, verb).await,
        Command::Shards(verb) => shards::run(app, verb).await,
        Command::Operations(verb) => operations::run(app, verb).await,
        Command::Approvals(verb) => approvals::run(app, verb).await,
        Command::Clusters(verb) => clusters::run(app, verb).await,
        Command::Replication(verb) => replication::run(app, verb).await,
        Command::Config(verb) => config::run(app, verb).await,
        Command::Export => export::run(app).await,
        Command::Diff(args) => diff::run(app, &args).await,
        Command::Apply(args) => apply::run(app, args).await,
        Command::History(verb) => history::run(app, verb).await,
        Command::Audit(verb) => audit::run(app, verb).await,
        Command::Watch(args) => watch::run(app, args).await,
        Command::Alarms(verb) => alarms::run(app, verb).await,
        Command::Members(verb) => members::run(app, verb).await,
        Command::Leader(verb) => leader::run(app, verb).await,
        Command::Status(args) => status::run(app, args).await,
        Command::Services(verb) => services::run(app, verb).await,
        Command::Why(args) => why::run(app, args).await,
        Command::Manual(args) => manual::run(app, &args),
        Command::Upgrade(verb) => upgrade::run(app, verb).await,
        Command::Backup(verb) => backup::run(app, verb).await,
        Command::Login(args) => login::run(app, args).await,
        Command::Logout => logout::run(app).await,
        Command::Auth(verb) => auth::run(app, verb).await,
        Command::Keys(verb) => keys::run(app, verb).await,
        Command::Databases(verb) => databases::run(app, verb).await,
        Command::Debug(verb) => debug::run(app, verb).await,
        Command::Support(verb) => support::run(app, verb).await,
        Command::Agent(_) | Command::Proxy(_) | Command::Keeper { .. } => Ok(()),
        Command::Sentinel(args) => sentinel::run(app, args).await,
        Command::Context(verb) => context::run(app, &verb),
        Command::Completions(args) => completions::run(app, &args, tree()),
        Command::Version(args) => version::run(app, &args),
    }
}
