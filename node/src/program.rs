//! Dispatches the command line, and maps the result to an exit code.

use std::future::Future;
use std::io::ErrorKind;
use std::path::Path;
use std::time::Duration;

use api_input::standard;
use rustix::fs::Mode;
use rustix::process::{Pid, Signal, getppid, set_parent_process_death_signal, umask};
use statemachine::load::Scorers;

use crate::args::{Args, Command, ConfigCommand};
use crate::certs;
use crate::commands::join::CheckedJoinToken;
use crate::commands::printing::{eprintln, println};
use crate::commands::{self, backup, dev, kubernetes, production, recover, restore, setup, witness};
use crate::config::{Config, print};
use crate::exit::{Exit, Failure};
use crate::machine::directory::{DataDirectory, become_owner};
use crate::running::tls;
use crate::telemetry::logs;
use crate::telemetry::traces::Traces;

/// Runs the command line. This is the only place that prints a failure.
pub fn run(args: Args) -> Exit {
    run_with(args, Scorers::default())
}

/// Runs the program like [`run`], with scorers of the caller's choice.
pub fn run_with(args: Args, scorers: Scorers) -> Exit {
    let result = dispatch(args, scorers);
    logs::stop();
    match result {
        Ok(exit) => exit,
        Err(failure) => {
            eprintln!("meshkit-node: {}", failure.message.trim_end());
            failure.exit
        }
    }
}

fn dispatch(args: Args, scorers: Scorers) -> Result<Exit, Failure> {
    if let Some(parent) = args.die_with_parent {
        die_with_parent(parent)?;
    }
    tls::install_provider();
    match (args.command, args.config) {
        (None, Some(file)) if args.check_config => check(&file)?,
        (None, Some(file)) => return run_node(&file, None, scorers),
        (None, None) => {
            return Err(Failure::new(
                Exit::Config,
                "no command given: use --config FILE to run a node, or `dev` to run a whole mesh; see --help",
            ));
        }
        (Some(Command::Setup(options)), _) => setup::run(&options)?,
        (Some(Command::Init { config }), _) => init(&config)?,
        (Some(Command::Join { config, token_file }), _) => return run_node(&config, Some(&token_file), scorers),
        (Some(Command::Backup(options)), _) => {
            let config = load(&options.config)?;
            restrict_umask();
            run_on_this_thread(backup::run(&options, &config))?;
        }
        (Some(Command::Restore(options)), _) => {
            let config = load_founder_config(&options.config)?;
            restrict_umask();
            restore::run(&options, &config)?;
        }
        (Some(Command::Recover(options)), _) => {
            let config = load(&options.config)?;
            // Opening the stores truncates a tail that a power cut has torn, and logs that.
            let _levels = logs::start(&config.log, None).map_err(|why| Failure::new(Exit::Failed, why))?;
            restrict_umask();
            recover::run(&options, &config)?;
        }
        (Some(Command::Config(ConfigCommand::PrintDefault)), _) => {
            // Ignore a reader that exits early, as with `| head`.
            if let Err(error) = standard::write(print::defaults().as_bytes())
                && error.kind() != ErrorKind::BrokenPipe
            {
                return Err(Failure::new(Exit::Failed, format!("standard output: {error}")));
            }
        }
        (Some(Command::Certs(commands::certs::Command::RenewAll(options))), _) => {
            run_on_this_thread(commands::certs::renew_all::run(&options))?;
        }
        (Some(Command::Certs(commands::certs::Command::Offline(command))), _) => {
            let files = match commands::certs::run(&command) {
                Err(certs::Error::File { source, .. }) if source.kind() == ErrorKind::BrokenPipe => {
                    return Ok(Exit::Failed);
                }
                files => files?,
            };
            for file in files {
                println!("{}", file.display());
            }
        }
        (Some(Command::Witness(options)), _) => run_on_this_thread(witness::run(&options))?,
        // The children die with the thread that spawned them, so stay on this thread.
        (Some(Command::Dev(options)), _) => {
            restrict_umask();
            run_on_this_thread(dev::run(&options))?;
        }
        (Some(Command::Kubernetes(args)), _) => {
            restrict_umask();
            run_on_this_thread(kubernetes::run(&args))?;
        }
    }
    Ok(Exit::Stopped)
}

fn load(file: &Path) -> Result<Config, Failure> {
    let config = Config::load(file)
        .map_err(|invalid| Failure::new(Exit::Config, format!("invalid configuration\n{invalid}")))?;
    for setting in config.padded_settings() {
        eprintln!("meshkit-node: warning: {setting} ends with white space, which is part of the value");
    }
    Ok(config)
}

/// `--check-config`: checks the configuration and the files that it names.
fn check(file: &Path) -> Result<(), Failure> {
    let config = load(file)?;
    // Root can read files that the service's user cannot, and the configuration is one of them.
    become_owner(&config.node.data_dir)?;
    Config::load(file).map_err(|invalid| Failure::new(Exit::Config, format!("invalid configuration\n{invalid}")))?;

    // Reading the files logs the same warnings as a start does.
    let _levels = logs::start(&config.log, None).map_err(|why| Failure::new(Exit::Failed, why))?;
    production::check_files(&config)?;
    println!(
        "{}: valid for node {} of cluster {} of mesh {}",
        file.display(),
        config.node.id,
        config.mesh.cluster,
        config.mesh.id
    );
    Ok(())
}

/// Loads the configuration of a node that founds a cluster. It must list the node as a member.
fn load_founder_config(file: &Path) -> Result<Config, Failure> {
    let config = load(file)?;
    if !config.mesh.members.0.iter().any(|member| member.id == config.node.id) {
        return Err(Failure::new(
            Exit::Config,
            format!(
                "{}: node {} is not among `mesh.members`: the first node must be listed there",
                file.display(),
                config.node.id
            ),
        ));
    }
    Ok(config)
}

/// `init`: creates the data directory of the node that founds a mesh.
fn init(file: &Path) -> Result<(), Failure> {
    let config = load_founder_config(file)?;
    restrict_umask();
    become_owner(&config.node.data_dir)?;
    let directory = DataDirectory::init(&config)?;
    let others = config.mesh.members.0.len() - 1;
    let (path, mesh, cluster) = (directory.path().display(), &config.mesh.id, &config.mesh.cluster);
    if config.replication.follow.0.is_empty() {
        println!("{path} is the data directory of a new mesh, {mesh}.");
    } else {
        println!("{path} is the data directory of a new passive cluster, {cluster}, of mesh {mesh}.");
        println!("It is seeded once the mesh has its descriptor: mesh clusters apply {cluster} --owner NAME");
    }
    println!("Start this node with: meshkit-node --config {}", file.display());
    if others > 0 {
        println!(
            "Start the {others} other node(s) with empty data directories; they wait for this one. Do not run init there."
        );
    }
    Ok(())
}

/// Makes all files created from now on private to this user. RocksDB has no option for file modes and uses the umask.
fn restrict_umask() {
    umask(Mode::RWXG | Mode::RWXO);
}

/// `--config` and `join`: runs the node. Once logging has started, a failure is logged instead of printed.
fn run_node(file: &Path, token: Option<&Path>, scorers: Scorers) -> Result<Exit, Failure> {
    let config = load(file)?;
    let join_token = token.map(|token| CheckedJoinToken::read(&config, token)).transpose()?;
    restrict_umask();
    // On one runtime, consensus would wait behind every request of an overloaded node, and lose its leader.
    let (runtime, api_runtime) = (start_runtime("meshkit")?, start_runtime("meshkit-api")?);
    let entered = runtime.enter();
    let traces = Traces::start(&config).map_err(|why| Failure::new(Exit::Config, why))?;
    let levels = logs::start(&config.log, traces.as_ref()).map_err(|why| Failure::new(Exit::Failed, why))?;
    drop(entered);
    let api = api_runtime.handle().clone();
    let result = runtime.block_on(production::run(file, config, levels, join_token, scorers, api));
    if let Some(traces) = traces {
        traces.stop();
    }
    // Remaining tasks have had their time, but disk work must finish. RocksDB aborts the process if a thread is still
    // inside it at exit, which would lose the exit code.
    api_runtime.shutdown_timeout(DISK_WORK_TIMEOUT);
    runtime.shutdown_timeout(DISK_WORK_TIMEOUT);
    Ok(match result {
        Ok(()) => Exit::Stopped,
        Err(Failure { exit, message }) => {
            tracing::error!(exit = exit as u8, reason = %message, "the node stops");
            exit
        }
    })
}

/// Time that disk work gets to finish after everything else has stopped.
const DISK_WORK_TIMEOUT: Duration = Duration::from_secs(5);

fn start_runtime(thread_name: &str) -> Result<tokio::runtime::Runtime, Failure> {
    tokio::runtime::Builder::new_multi_thread()
        .enable_all()
        .thread_name(thread_name)
        .build()
        .map_err(|error| Failure::new(Exit::Failed, format!("cannot start the runtime: {error}")))
}

fn run_on_this_thread(work: impl Future<Output = Result<(), Failure>>) -> Result<(), Failure> {
    tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(|error| Failure::new(Exit::Failed, format!("cannot start the runtime: {error}")))?
        .block_on(work)
}

/// Asks the kernel to kill this process when its parent exits for any reason.
fn die_with_parent(parent: i32) -> Result<(), Failure> {
    set_parent_process_death_signal(Some(Signal::KILL))
        .map_err(|error| Failure::new(Exit::Failed, format!("--die-with-parent: {error}")))?;
    // The parent may have exited before the call above.
    if getppid() != Pid::from_raw(parent) {
        return Err(Failure::new(
            Exit::Failed,
            format!("--die-with-parent: the parent is not process {parent}"),
        ));
    }
    Ok(())
}
