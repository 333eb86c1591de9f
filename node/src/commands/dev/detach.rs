//! `--detach`: runs `dev` again as a background process, and returns when its mesh is ready.

use std::ffi::OsString;
use std::fs::File;
use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use tokio::process::Command;
use tokio::time::Instant;

use super::layout::Layout;
use super::{Options, READY_TIMEOUT, children, plan};
use crate::commands::printing::println;
use crate::exit::{Exit, Failure};
use crate::machine::signals::Stop;

/// The background process writes its id to this file once the mesh is ready.
pub const PID_FILE: &str = "dev.pid";

const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Starts the background process, and prints its output so far. On failure or interruption, nothing keeps running.
pub async fn start(options: &Options, stop: &mut Stop) -> Result<(), Failure> {
    let layout = Layout::prepare(&options.data_dir, options.fresh)?;
    let (log, pid_file) = (layout.file("dev.log"), layout.file(PID_FILE));
    let failed = |error| {
        Failure::new(
            Exit::Failed,
            format!("cannot start the mesh in the background: {error}"),
        )
    };
    let output = File::create(&log).map_err(failed)?;
    // The background process takes the directory's lock.
    drop(layout);
    let replace_flag = |word: OsString| if word == "--detach" { "--detached".into() } else { word };
    let mut child = Command::new(plan::program()?)
        .args(std::env::args_os().skip(1).map(replace_flag))
        .stdin(Stdio::null())
        .stdout(output.try_clone().map_err(failed)?)
        .stderr(output)
        .process_group(0)
        .spawn()
        .map_err(failed)?;

    let deadline = Instant::now() + 2 * READY_TIMEOUT;
    let read_log = || std::fs::read_to_string(&log).map_err(failed);
    while !pid_file.exists() {
        let why = tokio::select! {
            status = child.wait() => return Err(early_exit(status.map_err(failed)?, &read_log()?)),
            () = tokio::time::sleep(POLL_INTERVAL) => continue,
            () = tokio::time::sleep_until(deadline) => "timed out",
            () = stop.received() => "interrupted",
        };
        // Its nodes die with it.
        child.kill().await.map_err(failed)?;
        return Err(Failure::new(
            Exit::Failed,
            format!("the mesh did not become ready: {why}"),
        ));
    }
    println!("{}", read_log()?.trim_end());
    Ok(())
}

fn early_exit(status: ExitStatus, output: &str) -> Failure {
    let exit = [Exit::Config, Exit::Directory]
        .into_iter()
        .find(|exit| status.code() == Some(*exit as i32));
    let message = format!(
        "the background process {}\n{}",
        children::describe_exit(status),
        output.trim_end()
    );
    Failure::new(exit.unwrap_or(Exit::Failed), message)
}
