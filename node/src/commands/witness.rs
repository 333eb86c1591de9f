//! `meshkit-node witness`: a third vote on the mesh lease, without any mesh data.
//!
//! This module handles configuration, TLS, signals and reloading around [`serve`].

mod store;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use statemachine::MeshId;

use self::store::StateFile;
use crate::certs::identity::Identity;
use crate::commands::paths::input_file;
use crate::commands::printing::println;
use crate::config::WitnessConfig;
use crate::exit::{Exit, Failure};
use crate::machine::clock::{self, SystemClock};
use crate::machine::directory::become_owner;
use crate::machine::signals;
use crate::running::credentials::HostCredentials;
use crate::running::link::Attestation;
use crate::running::reload::{self, FileGroup};
use crate::running::tls::{Certificates, ListenerKind, TlsListen};
use crate::running::witness::{Env, serve};
use crate::telemetry::logs::{self, Levels};

/// Interval between warnings about a certificate or statement that expires soon.
const WARNING_INTERVAL: Duration = Duration::from_secs(3_600);

/// Arguments of `meshkit-node witness`.
#[derive(Debug, clap::Args)]
pub struct Options {
    /// The witness's configuration file: `mesh`, `listen` and `data_dir` in `[witness]`, and the sections `[tls]`,
    /// `[attestation]` and `[log]` as for a node.
    #[arg(long, value_name = "FILE", value_parser = input_file())]
    config: PathBuf,
    /// Check the configuration and the files that it names, then exit.
    #[arg(long)]
    check_config: bool,
}

/// Runs a witness until SIGTERM or SIGINT.
///
/// # Errors
/// It cannot start, or cannot write its state.
pub async fn run(options: &Options) -> Result<(), Failure> {
    let (mut stop, signal) = (signals::Stop::listen()?, signals::Reload::listen()?);
    let invalid = |why: String| Failure::new(Exit::Config, why);
    let config =
        WitnessConfig::load(&options.config).map_err(|why| invalid(format!("invalid configuration\n{why}")))?;
    if options.check_config {
        // Root can read files that the service's user cannot.
        become_owner(&config.witness.data_dir)?;
        WitnessConfig::load(&options.config).map_err(|why| invalid(format!("invalid configuration\n{why}")))?;
    }
    let mesh = MeshId::new(&config.witness.mesh).map_err(|error| invalid(error.to_string()))?;
    let levels = logs::start(&config.log, None).map_err(|why| Failure::new(Exit::Failed, why))?;
    let watched = watched_files(&config);
    let identity = Identity::Witness { mesh: mesh.to_string() };
    let certificates = match Certificates::load_renewed(&config.tls, identity, &config.witness.data_dir) {
        Ok(certificates) => certificates,
        Err(error) if options.check_config => return Err(invalid(error.to_string())),
        Err(error) => return Err(error.at_start()),
    };
    let attestation = Attestation::default();
    attestation.load(&config.attestation).map_err(invalid)?;
    if options.check_config {
        println!("{}: valid for the witness of mesh {mesh}", options.config.display());
        return Ok(());
    }
    let store = Arc::new(StateFile::open(&config.witness.data_dir)?);
    let address = config.witness.listen;
    let listen = TlsListen::bind(address, ListenerKind::Api, certificates.clone(), &config.tls);
    let listen = listen.map_err(|error| {
        Failure::new(
            Exit::Failed,
            format!("`witness.listen`: cannot listen on {address}: {error}"),
        )
    })?;
    let credentials = HostCredentials::new(certificates.clone(), attestation.clone());
    let env = Env {
        mesh,
        listen: Box::new(listen),
        clock: Arc::new(SystemClock::new()),
        store: store.clone(),
        attestation: attestation.clone(),
        credentials: Some(credentials.clone()),
    };
    let reloader = Reloader {
        config,
        watched,
        certificates,
        attestation,
        credentials,
        levels,
    };
    tokio::select! {
        served = serve(env, stop.received()) => served,
        failure = store.failure() => Err(failure),
        () = reloader.run(&options.config, signal) => Ok(()),
    }
}

fn watched_files(config: &WitnessConfig) -> FileGroup {
    FileGroup::new(
        [
            reload::tls_files(&config.tls),
            reload::attestation_files(&config.attestation),
        ]
        .concat(),
    )
}

/// Reloads certificates, attestation and log levels on SIGHUP and when a file changes.
struct Reloader {
    config: WitnessConfig,
    watched: FileGroup,
    certificates: Arc<Certificates>,
    attestation: Attestation,
    credentials: Arc<HostCredentials>,
    levels: Levels,
}

impl Reloader {
    /// Runs until it is dropped.
    async fn run(mut self, file: &Path, mut signal: signals::Reload) {
        let started = self.config.clone();
        let mut warnings = tokio::time::interval(WARNING_INTERVAL);
        loop {
            tokio::select! {
                () = signal.received() => match WitnessConfig::load(file) {
                    Ok(config) => {
                        self.credentials.note_reload("configuration", Ok(()));
                        reload::warn_of_restart(&config.changes_needing_restart(&started));
                        (self.watched, self.config) = (watched_files(&config), config);
                        self.reload();
                    }
                    Err(invalid) => {
                        tracing::error!(why = %invalid.one_line(), "configuration not reloaded");
                        self.credentials.note_reload("configuration", Err(invalid.one_line()));
                    }
                },
                () = tokio::time::sleep(Duration::from_millis(self.config.tls.reload_interval_ms)) => {
                    if self.watched.poll_changed() {
                        self.reload();
                    }
                }
                _ = warnings.tick() => {
                    let statement = self.attestation.expiry_warning(clock::wall().as_secs());
                    for detail in self.certificates.expiry_warning().into_iter().chain(statement) {
                        tracing::warn!(%detail, "the witness needs new credentials");
                    }
                }
            }
        }
    }

    fn reload(&self) {
        let tls = self.certificates.reload(&self.config.tls, |_| true);
        for (section, result) in [
            ("tls", tls.map(drop).map_err(|error| error.to_string())),
            ("attestation", self.attestation.load(&self.config.attestation)),
            ("log", self.levels.reload(&self.config.log)),
        ] {
            if self.credentials.note_reload(section, result) {
                tracing::info!(section, "section reloaded");
            }
        }
    }
}
