//! `meshkit-node restore`: creates a new cluster from a backup.

use std::fs::File;
use std::io::{IsTerminal as _, Read, Write as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use api_input::encrypted::plain_content;
use clap::Args;
use raft::engine::{Engine, Store};
use raft_rocksdb::RocksEngine;
use statemachine::backup::{BackupVerifier, Contents, Damage, Decoder, Part, VerifiedBackup, VerifyError};
use statemachine::{Epoch, MeshState, NodeId, Origin, record::ClusterPhase};

use crate::commands::epoch_floor::{EpochFloor, print_clock, wait_for_clock};
use crate::commands::lease_pause::LeasePause;
use crate::commands::printing::{eprintln, println};
use crate::config::Config;
use crate::exit::{Exit, Failure};
use crate::machine::clock::wall_ms;
use crate::machine::directory::{RestoreDirectory, become_owner};
use crate::offline::new_history::{LostHistory, NewHistory};
use crate::offline::restore::{check_matches_config, write_stores};
use crate::offline::{engine_failure, usage_error};

/// Bytes read from the file at once.
const READ_BYTES: usize = 256 * 1024;

/// `meshkit-node restore`
#[derive(Debug, Args)]
pub struct Options {
    /// The node's configuration file. Its cluster name must be one that the mesh has never used.
    #[arg(long, value_name = "FILE", value_parser = crate::commands::paths::input_file())]
    pub config: PathBuf,
    /// The backup file, from `mesh backup save`.
    #[arg(long, value_name = "FILE", value_parser = crate::commands::paths::input_file())]
    backup: PathBuf,
    /// The private key of a backup that is encrypted with age.
    #[arg(long, value_name = "FILE", value_parser = crate::commands::paths::output_path())]
    identity: Option<PathBuf>,
    /// Confirm the restore by repeating the new cluster's name.
    #[arg(long, value_name = "CLUSTER")]
    confirm: Option<String>,
    #[command(flatten)]
    floor: EpochFloor,
    #[command(flatten)]
    pause: LeasePause,
    /// Reason, for the audit trail.
    #[arg(long, default_value = "")]
    reason: String,
    /// Change ticket, for the audit trail.
    #[arg(long, default_value = "")]
    ticket: String,
}

/// Runs the restore, or only checks the backup if `--confirm` is absent.
///
/// # Errors
/// Exit 2 if the backup does not match the configuration, 3 if the directory is not empty, 4 if the backup is damaged.
pub fn run(options: &Options, config: &Config) -> Result<(), Failure> {
    if let Some(confirm) = &options.confirm
        && *confirm != config.mesh.cluster
    {
        return Err(usage_error(format!(
            "--confirm says {confirm}, but the configured cluster is {}",
            config.mesh.cluster
        )));
    }
    let backup = verify_backup(options)?;
    let origin = local_origin(config, &options.reason, &options.ticket)?;
    check_matches_config(&backup, config)?;
    let is_fenced = backup.state.mesh.is_replicated();
    let history = choose_history(&backup.state.mesh, is_fenced, &options.floor, &options.pause)?;
    print_plan(&backup.contents, config, is_fenced, history.epoch_floor);
    options.pause.print(backup.state.mesh.settings(), is_fenced);
    if config.mesh.members.0.len() > 1 {
        println!(
            "WARNING: restore exactly one node, and start the others with empty data directories. Nodes that are \
             restored separately get different histories and epochs."
        );
    }
    // The state is rebuilt from the stores, so drop this copy to save memory.
    let contents = backup.contents;
    drop(backup.state);
    if options.confirm.is_none() {
        return Err(usage_error(format!(
            "nothing was changed. To restore, repeat this with --confirm {}",
            config.mesh.cluster
        )));
    }

    // The directory's user may be unable to open the backup or its key.
    let source = open_backup(options)?;
    become_owner(&config.node.data_dir)?;
    let directory = RestoreDirectory::begin(config)?;
    let [log, state] =
        [Store::Log, Store::State].map(|store| open_engine(&directory.store_path(store.as_str()), store, config));
    let request = history.request(origin, rand::random(), wall_ms());
    let restored = write_stores([log?, state?], config, &contents.header, request, |restore| {
        read_backup(&options.backup, source, "restoring", |part, _| match part {
            // The file was verified above. If it has changed since, the digest check fails.
            Part::Rows(rows) => restore.write_rows(rows).map_err(engine_failure),
            Part::Header(_) | Part::End(_) => Ok(()),
        })
    })?;
    directory.finish()?;
    let epoch = restored.state.mesh.epoch();
    if is_fenced {
        println!(
            "Restored: revision {} on timeline {}, epoch {epoch}.",
            restored.to.revision, restored.to.timeline
        );
    } else {
        println!(
            "Restored: revision {} on timeline {}, epoch {epoch}. History up to revision {} on timeline {} comes from the \
         backup.",
            restored.to.revision, restored.to.timeline, restored.from.revision, restored.from.timeline
        );
        wait_for_clock(epoch);
    }
    println!(
        "Start this node with: meshkit-node --config {}",
        options.config.display()
    );
    let others = config.mesh.members.0.len() - 1;
    if others > 0 {
        println!(
            "Start the {others} other node(s) of the cluster with empty data directories; they get the state from this \
             one. Do not run restore there."
        );
    }
    println!("All browser sessions have ended.");
    println!("Revocations made after the backup are lost: check `mesh auth revocations` and repeat them.");
    if is_fenced {
        print_fenced(&config.mesh.cluster);
    }
    Ok(())
}

/// Prints the next steps for a cluster that starts fenced.
pub(crate) fn print_fenced(cluster: &str) {
    println!("Cluster {cluster} starts fenced and takes no writes. Check the other clusters: mesh replication status");
    println!("If none of them is active, promote the one with the highest revision. For this one, run:");
    println!("  mesh clusters promote {cluster} --emergency --dry-run");
    println!("If all other clusters are lost, add --fencing manual.");
}

/// Returns the audit origin for a local command. No credential is involved, so the actor is the local user id.
pub(crate) fn local_origin(config: &Config, reason: &str, ticket: &str) -> Result<Origin, Failure> {
    for (flag, text, limit) in [
        ("--reason", reason, Origin::REASON_BYTES_MAX),
        ("--ticket", ticket, Origin::TICKET_BYTES_MAX),
    ] {
        if text.len() > limit || text.chars().any(char::is_control) {
            return Err(usage_error(format!(
                "{flag}: at most {limit} bytes, without control characters"
            )));
        }
    }
    Ok(Origin {
        actor: format!("local:uid-{}", rustix::process::getuid().as_raw()),
        reason: reason.to_owned(),
        ticket: ticket.to_owned(),
        transport: "internal".to_owned(),
        node: NodeId(config.node.id),
        received_wall_ms: wall_ms(),
        ..Origin::default()
    })
}

/// Chooses the epoch and the pause of leases from the flags and this machine's clock.
pub(crate) fn choose_history(
    copy: &MeshState,
    is_fenced: bool,
    floor: &EpochFloor,
    pause: &LeasePause,
) -> Result<NewHistory, Failure> {
    let lost = LostHistory {
        epoch_above: floor.epoch_above,
        longest_lease_ms: pause.longest_lease,
    };
    let now_ms = wall_ms();
    let history = NewHistory::choose(copy, is_fenced, lost, now_ms)?;
    print_clock(now_ms, is_fenced);
    Ok(history)
}

pub(crate) fn open_engine(path: &Path, store: Store, config: &Config) -> Result<Arc<dyn Engine>, Failure> {
    let opened = RocksEngine::open(path, store, &config.stores());
    Ok(Arc::new(opened.map_err(engine_failure)?))
}

struct OpenBackup {
    /// The bytes after any decryption.
    content: Box<dyn Read + Send>,
    /// The file's length, or 0 if it is unknown.
    length: u64,
}

fn open_backup(options: &Options) -> Result<OpenBackup, Failure> {
    let unreadable = |error: std::io::Error| usage_error(format!("{}: {error}", options.backup.display()));
    let file = File::open(&options.backup).map_err(unreadable)?;
    let length = file.metadata().map_or(0, |metadata| metadata.len());
    let content = plain_content(file, options.identity.as_deref()).map_err(unreadable)?;
    Ok(OpenBackup { content, length })
}

/// Reads the opened backup `file` part by part. Fails if any part is damaged or missing.
fn read_backup(
    file: &Path,
    mut source: OpenBackup,
    label: &str,
    mut on_part: impl FnMut(Part, u64) -> Result<(), Failure>,
) -> Result<(), Failure> {
    let unreadable = |error: std::io::Error| usage_error(format!("{}: {error}", file.display()));
    let damaged = |damage: Damage| {
        let (exit, problem) = classify_error(damage.is_from_another_release);
        let why = format!(
            "{}: the backup {problem}: {damage}. Nothing was restored",
            file.display()
        );
        Failure::new(exit, why)
    };
    let mut progress = Progress::new(label, source.length);
    let (mut decoder, mut bytes) = (Decoder::new(), vec![0; READ_BYTES]);
    loop {
        match source.content.read(&mut bytes) {
            Ok(0) => break,
            Ok(read) => decoder.push(&bytes[..read]),
            Err(error) if error.kind() == std::io::ErrorKind::Interrupted => continue,
            Err(error) => return Err(unreadable(error)),
        }
        while let Some(part) = decoder.next_part().map_err(damaged)? {
            on_part(part, decoder.checked_bytes())?;
        }
        progress.update(decoder.checked_bytes());
    }
    decoder.finish().map(drop).map_err(damaged)
}

/// Returns the exit code and wording for a backup of another release, or for a damaged one.
fn classify_error(is_of_another_release: bool) -> (Exit, &'static str) {
    match is_of_another_release {
        true => (Exit::Config, "cannot be restored"),
        false => (Exit::Corrupt, "is damaged"),
    }
}

/// Verifies every byte, the digest and the audit chain, before anything is changed.
fn verify_backup(options: &Options) -> Result<VerifiedBackup, Failure> {
    let file = &options.backup;
    let error_at = |at: u64, error: &VerifyError| {
        let (exit, problem) = classify_error(error.is_from_another_release());
        let why = format!(
            "{}: the backup {problem}, before byte {at}: {error}. Nothing was restored",
            file.display()
        );
        Failure::new(exit, why)
    };
    let (mut check, mut end, mut last) = (BackupVerifier::new(), None, 0);
    read_backup(file, open_backup(options)?, "checking", |part, at| {
        check.verify_part(&part).map_err(|error| error_at(at, &error))?;
        last = at;
        if let Part::End(end_marker) = part {
            end = Some(end_marker);
        }
        Ok(())
    })?;
    let end = end.ok_or_else(|| usage_error("the backup is truncated: its end marker is missing"))?;
    check.finish(end).map_err(|error| error_at(last, &error))
}

fn print_plan(contents: &Contents, config: &Config, is_fenced: bool, floor: Epoch) {
    let header = &contents.header;
    println!(
        "The backup holds mesh {} as it was in cluster {} at revision {} (timeline {}, epoch {}): {} peers, {} \
         operations, {} audit records from revision {} on. Its checksums, digest and audit chain are valid.",
        header.mesh,
        header.cluster,
        header.position.revision,
        header.position.timeline,
        header.epoch,
        contents.peers,
        contents.operations,
        contents.revisions,
        contents.first_revision,
    );
    if is_fenced {
        println!(
            "Restoring makes it cluster {}, fenced: another cluster of the mesh may know a longer history.",
            config.mesh.cluster
        );
        return;
    }
    println!(
        "Restoring makes it cluster {} with an epoch above {}. Changes after revision {} are not included: cursors and tokens from \
         later revisions get `diverged`. Clusters that were {} or {} become {}.",
        config.mesh.cluster,
        header.epoch.max(floor),
        header.position.revision,
        ClusterPhase::Active.as_str(),
        ClusterPhase::Draining.as_str(),
        ClusterPhase::Maintenance.as_str(),
    );
}

/// A progress line. It is shown only on a terminal.
struct Progress<'a> {
    action: &'a str,
    length: u64,
    percent: u64,
    is_visible: bool,
}

impl<'a> Progress<'a> {
    fn new(label: &'a str, length: u64) -> Self {
        Self {
            action: label,
            length: length.max(1),
            percent: 0,
            is_visible: std::io::stderr().is_terminal(),
        }
    }

    fn update(&mut self, bytes: u64) {
        let percent = bytes.saturating_mul(100) / self.length;
        if self.is_visible && percent > self.percent {
            self.percent = percent;
            drop(write!(std::io::stderr(), "\r{} {percent} %", self.action));
        }
    }
}

impl Drop for Progress<'_> {
    fn drop(&mut self) {
        if self.is_visible && self.percent > 0 {
            eprintln!();
        }
    }
}
