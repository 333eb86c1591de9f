//! Reloads certificates, keys and log levels at runtime: on SIGHUP, and when a file changes.
//!
//! SIGHUP reloads the configuration and all files that it names. These files are also polled every
//! `tls.reload_interval_ms`. A change is loaded once two consecutive polls see the same state. This gives a writer time
//! to finish a file, or both files of a pair. An unusable file changes nothing, is a finding of the status, and is
//! retried after the next change.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use api_server::Authenticator;
use raft::Handle;
use statemachine::cluster::MemberKey;

use crate::config::{Config, sections};
use crate::machine::signals;
use crate::running::credentials::HostCredentials;
use crate::running::link::Attestation;
use crate::running::tls::Certificates;
use crate::telemetry::logs::Levels;

/// The metadata that detects a changed file: device, inode, mode, size, and mtime and ctime in seconds and nanoseconds.
/// `None` if the file does not exist.
type Stamp = Option<(u64, u64, u32, u64, [i64; 4])>;

/// Returns a file's stamp. Follows symbolic links, because some deployments replace files by switching a link.
fn stamp(file: &Path) -> Stamp {
    let metadata = std::fs::metadata(file).ok()?;
    let times = [
        metadata.mtime(),
        metadata.mtime_nsec(),
        metadata.ctime(),
        metadata.ctime_nsec(),
    ];
    Some((metadata.dev(), metadata.ino(), metadata.mode(), metadata.size(), times))
}

/// Files that are read together.
#[derive(Clone, Debug, Default)]
pub struct FileGroup {
    files: Vec<PathBuf>,
    /// The stamps at the last load, whether or not it succeeded.
    loaded: Vec<Stamp>,
    /// The stamps at the last poll, if they differed from `loaded`.
    last_polled: Option<Vec<Stamp>>,
}

impl FileGroup {
    pub fn new(files: Vec<PathBuf>) -> Self {
        let read = files.iter().map(|file| stamp(file)).collect();
        Self {
            files,
            loaded: read,
            last_polled: None,
        }
    }

    /// Returns true if the files have changed since the last load, and are unchanged since the last poll.
    pub fn poll_changed(&mut self) -> bool {
        let now: Vec<_> = self.files.iter().map(|file| stamp(file)).collect();
        if now == self.loaded {
            self.last_polled = None;
            return false;
        }
        if self.last_polled.as_ref() == Some(&now) {
            // Record the stamps before the files are read, so that the next poll detects any later change.
            self.loaded = now;
            self.last_polled = None;
            return true;
        }
        self.last_polled = Some(now);
        false
    }
}

/// Returns the files that `[tls]` names.
pub fn tls_files(tls: &sections::Tls) -> Vec<PathBuf> {
    vec![tls.ca_file.clone(), tls.cert_file.clone(), tls.key_file.clone()]
}

/// Returns the files that `[attestation]` names.
pub fn attestation_files(section: &sections::Attestation) -> Vec<PathBuf> {
    let files = section.statement_file.iter().chain(&section.authority_files.0);
    files.cloned().collect()
}

/// The files that are polled for changes.
#[derive(Clone, Debug, Default)]
pub struct WatchedFiles {
    tls: FileGroup,
    auth: FileGroup,
    attestation: FileGroup,
}

impl WatchedFiles {
    /// Records the current stamps of the files that `config` names. Call this before reading the files.
    pub fn of(config: &Config) -> Self {
        let auth = config.auth.clone().paths_mut().map(|file| file.clone()).collect();
        Self {
            tls: FileGroup::new(tls_files(&config.tls)),
            attestation: FileGroup::new(attestation_files(&config.attestation)),
            auth: FileGroup::new(auth),
        }
    }
}

/// The sections to reload.
#[derive(Clone, Copy, Debug)]
struct Sections {
    tls: bool,
    auth: bool,
}

/// Reloads the configuration into the running components.
pub struct Reloader {
    /// The configuration file.
    pub file: PathBuf,
    /// The configuration that the node was started with.
    pub started: Config,
    /// The configuration in force.
    pub config: Config,
    /// The certificates of the listeners and the dialler.
    pub certificates: Arc<Certificates>,
    /// Used to look up the key that the cluster has recorded for this node.
    pub handle: Handle,
    /// The client authenticator.
    pub auth: Arc<Authenticator>,
    /// Attestation on the links to other clusters.
    pub attestation: Attestation,
    /// Reports failed reloads in the status.
    pub credentials: Arc<HostCredentials>,
    /// The log levels.
    pub levels: Levels,
    /// The stamps of the files at their last load.
    pub watched: WatchedFiles,
}

impl Reloader {
    /// Reloads on SIGHUP and on file changes, and fetches the providers' keys, until the future is dropped.
    pub async fn run(self, signal: signals::Reload) {
        let auth = Arc::clone(&self.auth);
        tokio::join!(self.watch_files(signal), auth.keep_keys_current());
    }

    async fn watch_files(mut self, mut signal: signals::Reload) {
        loop {
            let interval = Duration::from_millis(self.config.tls.reload_interval_ms);
            let requested = tokio::select! {
                () = signal.received() => true,
                () = tokio::time::sleep(interval) => false,
            };
            // Reading files blocks, and checking all connections can be slow.
            let work = move || {
                if requested {
                    self.on_sighup();
                } else {
                    self.on_change();
                }
                self
            };
            match tokio::task::spawn_blocking(work).await {
                Ok(reloader) => self = reloader,
                Err(error) => {
                    tracing::error!(%error, "reload task failed; restart the node to resume reloading");
                    return;
                }
            }
        }
    }

    /// Handles SIGHUP: reloads `tls`, `auth`, `attestation` and `log` from the configuration file.
    fn on_sighup(&mut self) {
        let file = self.file.display();
        let config = match Config::load(&self.file) {
            Ok(config) => config,
            Err(invalid) => {
                tracing::error!(%file, why = %invalid.one_line(), "not reloaded, everything stays as it was");
                self.credentials.note_reload("configuration", Err(invalid.one_line()));
                return;
            }
        };
        self.credentials.note_reload("configuration", Ok(()));
        warn_of_restart(&config.changes_needing_restart(&self.started));
        let watched = WatchedFiles::of(&config);
        let log = self.credentials.note_reload("log", self.levels.reload(&config.log));
        let (tls, auth) = self.reload_sections(&config, Sections { tls: true, auth: true });
        // A section that failed to load keeps its previous settings and watched files.
        if self.reload_attestation(&config) {
            (self.config.attestation, self.watched.attestation) = (config.attestation, watched.attestation);
        }
        if tls {
            (self.config.tls, self.watched.tls) = (config.tls, watched.tls);
        }
        if auth {
            (self.config.auth, self.watched.auth) = (config.auth, watched.auth);
            self.config.limits = config.limits;
        }
        if tls && auth && log {
            tracing::info!(%file, "reloaded tls, auth and log");
        }
    }

    /// Reloads the sections whose files have changed.
    fn on_change(&mut self) {
        let requested = Sections {
            tls: self.watched.tls.poll_changed(),
            auth: self.watched.auth.poll_changed(),
        };
        let (tls, auth) = self.reload_sections(&self.config, requested);
        let attestation = self.watched.attestation.poll_changed() && self.reload_attestation(&self.config);
        let sections = [("tls", tls), ("auth", auth), ("attestation", attestation)];
        for (section, _) in sections.into_iter().filter(|(_, reloaded)| *reloaded) {
            tracing::info!(section, "changed files reloaded");
        }
    }

    /// Reads the files of `[attestation]`. Returns true if they could be used.
    fn reload_attestation(&self, config: &Config) -> bool {
        let loaded = self.attestation.load(&config.attestation);
        self.credentials.note_reload("attestation", loaded)
    }

    /// Returns true if the other nodes accept `key` from this node.
    fn is_key_accepted(&self, key: MemberKey) -> bool {
        let view = self.handle.view();
        view.state().cluster.accepts_key(self.handle.node(), Some(key))
    }

    /// Reloads the requested sections from `config`. Returns, for `tls` and `auth`, true if it was requested and
    /// loaded.
    fn reload_sections(&self, config: &Config, requested: Sections) -> (bool, bool) {
        let tls = requested.tls && self.credentials.note_reload("tls", self.reload_tls(config));
        let auth = requested.auth && self.credentials.note_reload("auth", self.reload_auth(config));
        (tls, auth)
    }

    fn reload_tls(&self, config: &Config) -> Result<(), String> {
        let withdrawn = self.certificates.reload(&config.tls, |key| self.is_key_accepted(key));
        let withdrawn = withdrawn.map_err(|error| error.to_string())?;
        if withdrawn > 0 {
            tracing::info!(withdrawn, "closing connections whose authority is no longer trusted");
        }
        Ok(())
    }

    fn reload_auth(&self, config: &Config) -> Result<(), String> {
        let rules = config.authentication()?;
        self.auth.replace(&rules).map_err(|error| error.to_string())
    }
}

/// Logs the changed settings that SIGHUP does not apply, if there are any.
pub fn warn_of_restart(settings: &[String]) {
    if !settings.is_empty() {
        tracing::warn!(
            settings = settings.join(", "),
            "changed settings need a restart to take effect"
        );
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn change_is_reported_after_two_equal_polls() {
        let directory = tempfile::tempdir().unwrap();
        let (one, two) = (directory.path().join("one"), directory.path().join("two"));
        std::fs::write(&one, "1").unwrap();
        let mut group = FileGroup::new(vec![one.clone(), two.clone()]);
        assert!(!group.poll_changed() && !group.poll_changed());
        std::fs::write(&one, "half").unwrap();
        assert!(!group.poll_changed());
        // Still being written.
        std::fs::write(&one, "half and half").unwrap();
        assert!(!group.poll_changed());
        assert!(group.poll_changed());
        assert!(!group.poll_changed());
        // Changes include a new file, a deleted file, and a replacement with the same size and mtime.
        std::fs::write(&two, "2").unwrap();
        assert!(!group.poll_changed() && group.poll_changed());
        std::fs::remove_file(&two).unwrap();
        assert!(!group.poll_changed() && group.poll_changed());
        let (other, time) = (
            directory.path().join("other"),
            std::fs::metadata(&one).unwrap().modified().unwrap(),
        );
        std::fs::write(&other, &b"another fellow"[..13]).unwrap();
        std::fs::File::open(&other).unwrap().set_modified(time).unwrap();
        std::fs::rename(&other, &one).unwrap();
        assert!(!group.poll_changed() && group.poll_changed());
    }
}
