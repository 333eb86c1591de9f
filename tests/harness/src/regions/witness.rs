//! The witness process.

use std::fs::OpenOptions;
use std::path::PathBuf;
use std::process::Stdio;

use crate::error::Doing;
use crate::mesh::{NODE, log_tail};
use crate::{Error, Mesh, Network, Running, free_addresses, setup};

/// A `meshkit-node witness` and its files.
#[derive(Debug)]
pub struct Witness {
    /// Its `host:port`.
    pub address: String,
    /// Its configuration file.
    pub config: PathBuf,
    /// Its data directory.
    pub data: PathBuf,
    /// Its log file.
    pub log: PathBuf,
    pub(super) process: Option<Running>,
}

impl Witness {
    /// Writes the certificate and configuration. In a network, the witness takes the last slot.
    pub(super) fn set_up(mesh: &Mesh) -> Result<Self, Error> {
        let (directory, info) = (mesh.scratch().join("witness"), mesh.info());
        let address = match mesh.network() {
            Ok(network) => network.api(network.nodes()),
            Err(_) => free_addresses().map(|[address, _]| address)?,
        };
        setup::issue_certificate(mesh.programs(), info, "witness --out witness", &[&address], &directory)?;
        let config = directory.join("witness.toml");
        let text = format!(
            "[witness]\nmesh = {:?}\nlisten = {:?}\ndata_dir = \"data\"\n\n\
             [tls]\nca_file = {:?}\ncert_file = \"witness.crt\"\nkey_file = \"witness.key\"\n",
            info.mesh,
            setup::listen_address(&address),
            info.ca
        );
        std::fs::write(&config, text).doing(config.display())?;
        Ok(Self {
            address,
            config,
            data: directory.join("data"),
            log: directory.join("witness.log"),
            process: None,
        })
    }

    /// Starts the process, unless it is already running.
    pub(super) fn start(&mut self, mesh: &Mesh) -> Result<(), Error> {
        if let Some(process) = &mut self.process
            && process.exit_status()?.is_none()
        {
            return Ok(());
        }
        let programs = mesh.programs();
        let log = OpenOptions::new().append(true).create(true).open(&self.log);
        let mut command = match mesh.network() {
            Ok(network) => programs.with_clean_env(Network::command(network.nodes(), &programs.path(NODE))),
            Err(_) => programs.command(NODE),
        };
        command
            .args([
                "witness",
                "--die-with-parent",
                &std::process::id().to_string(),
                "--config",
            ])
            .arg(&self.config)
            .envs(mesh.environment().iter().cloned())
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(log.doing(self.log.display())?);
        self.process = Some(Running::start_needed("the witness", command)?);
        Ok(())
    }

    pub(super) fn log_tail(&self) -> String {
        log_tail(&self.log)
    }
}

impl Drop for Witness {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("{}", self.log_tail());
        }
    }
}
