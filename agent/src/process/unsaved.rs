//! Tells the operator that a process has ended before it had saved.

use std::time::Duration;

use agent_keeper::{KILLED, signals::stop_signal};
use agent_relay::Throttle;
use api_client::{peer::Member, shards::HashRange};
use libc::{SIGINT, SIGTERM};
use parking_lot::Mutex;

/// Writes to the log, and to the mesh for `mesh status` and `mesh why`. Waits a few seconds at most.
pub(super) async fn report_unsaved(member: &Member, namespace: &str, keys: &[HashRange], why: &str) {
    tracing::error!(why, "any changes that the service had not saved are lost");
    if let Err(error) = member.report_unsaved(namespace, keys, why).await {
        tracing::warn!(%error, "cannot report the lost changes to the mesh");
    }
}

/// Joins the reports about single keys. Each report is a commit, and the processes of a shard's keys stop together.
#[derive(Default)]
pub(super) struct UnsavedKeys {
    unreported: Mutex<Vec<HashRange>>,
    reporting: tokio::sync::Mutex<()>,
    idle_stops: Throttle,
}

impl UnsavedKeys {
    /// Any client can cause the stop of a process that `was_idle`, so only a few of those reach the mesh.
    pub async fn report(&self, member: &Member, namespace: &str, hash: u64, why: &str, was_idle: bool) {
        if was_idle && self.idle_stops.admit().is_none() {
            return;
        }
        self.unreported.lock().push(HashRange {
            first: hash,
            last: hash,
        });

        let _turn = self.reporting.lock().await;
        let keys = std::mem::take(&mut *self.unreported.lock());
        if !keys.is_empty() {
            report_unsaved(member, namespace, &keys, why).await;
        }
    }
}

/// Returns the reason why a process that got its stop signal, and then ended with `code`, may not have saved.
pub(super) fn describe_failed_stop(process: &str, drain: Duration, code: u8) -> Option<String> {
    // Many servers save, and then end with the code of their signal. One without a handler has nothing to save.
    let signal = i32::from(code) - 128;
    if code == 0 || [SIGTERM, SIGINT, stop_signal()].contains(&signal) {
        return None;
    }

    Some(match code {
        KILLED => {
            format!("{process} was killed, because it had not exited within --drain ({drain:?}) after its stop signal")
        }
        _ => format!("{process} exited with code {code} after its stop signal, so its last save may have failed"),
    })
}
