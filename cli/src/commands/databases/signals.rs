//! The signals, other than Ctrl-C, that ask a command to stop.

use std::{fs, future::pending};

use tokio::signal::unix::{SignalKind, signal};

/// Waits for `SIGTERM` or `SIGHUP`. From its first poll on, neither kills the process.
pub async fn until_told_to_stop() {
    tokio::select! {
        () = receive(SignalKind::terminate()) => {}
        () = receive(SignalKind::hangup()) => {}
    }
}

/// A signal that is ignored, as under `nohup`, stays ignored. One that cannot be handled kills the process as usual.
async fn receive(kind: SignalKind) {
    if !is_ignored(kind)
        && let Ok(mut signals) = signal(kind)
    {
        signals.recv().await;
        return;
    }
    pending().await
}

fn is_ignored(kind: SignalKind) -> bool {
    let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
    let mask = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    let mask = mask.and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok());
    mask.is_some_and(|mask| mask & (1 << (kind.as_raw_value() - 1)) != 0)
}
