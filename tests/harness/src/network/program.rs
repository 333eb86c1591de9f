//! Runs a whole program in namespaces of its own, which end with it.
//!
//! The inner run is the first process of a PID namespace, so the kernel kills all its descendants when it exits. Its
//! temporary files are in a private tmpfs. It exits when the outer run does, even if that was killed with SIGKILL.

use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use super::{COMMAND_TIMEOUT, INNER_RUN_VARIABLE, Network, unshare};
use crate::error::Doing;
use crate::{Error, Running, process};

/// The flags of `unshare` for a PID namespace.
const OWN_PROCESSES: [&str; 4] = ["--pid", "--fork", "--kill-child", "--mount-proc"];

/// The exit code of an inner run whose outer run is gone.
const INTERRUPTED: i32 = 130;

impl Network {
    /// Reruns this program with its arguments in new namespaces, and returns its exit status. Returns `None` to the inner
    /// run, which may then call [`Network::create`].
    ///
    /// # Errors
    /// The namespaces cannot be created.
    pub fn rerun_program() -> Result<Option<ExitStatus>, Error> {
        if std::env::var_os(INNER_RUN_VARIABLE).is_some() {
            std::thread::spawn(|| {
                // The outer run holds the other end of this pipe, and writes nothing.
                let _ = std::io::copy(&mut std::io::stdin(), &mut std::io::sink());
                std::process::exit(INTERRUPTED);
            });
            return Ok(None);
        }
        let mut probe = unshare(&OWN_PROCESSES);
        probe.args(["ip", "link", "add", "probe", "type", "bridge"]);
        let probed = process::run(probe, COMMAND_TIMEOUT);
        if !probed.success() {
            return Err(Error::new(format!(
                "needs namespaces: `unshare`, `ip`, and root or user namespaces ({})",
                probed.stderr.lines().last().unwrap_or_default()
            )));
        }
        let mut command = unshare(&OWN_PROCESSES);
        command
            .arg(std::env::current_exe().doing("cannot locate this program")?)
            .args(std::env::args_os().skip(1))
            .env("TMPDIR", "/run")
            .stdin(Stdio::piped());
        Running::start(command)?.wait(Duration::MAX).map(Some)
    }
}
