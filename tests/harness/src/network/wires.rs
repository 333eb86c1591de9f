//! Links that add latency.
//!
//! ```text
//!   port N ── bridge near N ── tap ── wirefilter ── tap ── switch
//! ```
//!
//! Uses VDE's `wirefilter`, because not every kernel can delay packets.

use std::fs::File;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use super::{Network, SWITCH, ip, port};
use crate::error::Doing;
use crate::process::Running;
use crate::{Error, wait_until};

/// The required VDE programs (Debian: `vde-switch`, `vde-wirefilter`).
const PROGRAMS: [&str; 2] = ["vde_switch", "wirefilter"];
/// The device for tap interfaces. Containers often lack it, and on some machines only root may open it.
const TUN: &str = "/dev/net/tun";
/// Time limit for the VDE programs to start.
const START_TIMEOUT: Duration = Duration::from_secs(10);

/// The processes that delay packets. Dropping them cuts the links.
#[derive(Debug)]
pub struct Wires {
    _running: Vec<Running>,
}

impl Network {
    /// Checks that this machine can delay packets.
    fn check_vde() -> Result<(), Error> {
        let path = std::env::var_os("PATH").unwrap_or_default();
        let is_installed = |program: &&str| std::env::split_paths(&path).any(|folder| folder.join(program).is_file());
        if let Some(missing) = PROGRAMS.iter().find(|program| !is_installed(program)) {
            return Err(Error::new(format!(
                "cannot find {missing} (Debian: apt-get install vde-switch vde-wirefilter)"
            )));
        }
        let opened = File::options().read(true).write(true).open(TUN);
        opened.map(drop).doing(format!("cannot open {TUN}, which VDE needs"))
    }

    /// Delays each packet by `one_way` on its way to the bridge, and again on its way from it. The jitter is 10 %.
    ///
    /// # Errors
    /// The links cannot be created.
    pub fn add_latency(&self, one_way: Duration) -> Result<Wires, Error> {
        Self::check_vde()?;
        let mut running = Vec::new();
        for node in 1..=self.nodes {
            let [near, here, there] = ["near", "here", "there"].map(|name| format!("{name}{node}"));
            ip(&format!("link add {near} type bridge stp_state 0 forward_delay 0"))?;
            for tap in [&here, &there] {
                ip(&format!("tuntap add {tap} mode tap"))?;
            }
            ip(&format!("link set {} master {near}", port(node)))?;
            ip(&format!("link set {here} master {near} up"))?;
            ip(&format!("link set {there} master {SWITCH} up"))?;
            ip(&format!("link set {near} up"))?;
            let socket = PathBuf::from(format!("/run/vde{node}"));
            running.push(start("vde_switch", &["--hub", "--tap", &here, "--sock"], &socket)?);
            // The socket's file exists before the switch listens.
            let listens = || UnixStream::connect(socket.join("ctl")).is_ok();
            wait_until(START_TIMEOUT, "a switch of VDE", listens)?;
            let ms = one_way.as_millis();
            let delay = format!("{ms}+{}", ms / 10);
            let ends = PathBuf::from(format!("{}:tap://{there}", socket.display()));
            running.push(start("wirefilter", &["-d", &delay, "-v"], &ends)?);
        }
        Ok(Wires { _running: running })
    }
}

/// Starts a program that exits when its standard input closes.
fn start(program: &str, arguments: &[&str], path: &Path) -> Result<Running, Error> {
    let mut command = Command::new(program);
    command.args(arguments).arg(path).stdin(Stdio::piped());
    Running::start_needed(&format!("{program} of {}", path.display()), command)
}
