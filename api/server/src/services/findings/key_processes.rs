//! The findings about keys with a process of their own, and about their folders. No shard moves because of them.

use proto::v1::status::Finding;
use serving::{FailedKey, KeyProcesses, Live};
use statemachine::record::format_hash;

use super::{WARNING, finding, in_service};
use crate::services::key_failures;

/// Every write waits for a sync, so users notice a mean time of this length.
const SLOW_SYNC_MS: u64 = 1_000;

pub(super) fn findings(live: Option<&Live>) -> impl Iterator<Item = Finding> {
    let services = live.into_iter().flat_map(|live| &live.key_processes);
    services.flat_map(|(service, processes)| {
        let found = [failing_syncs, slow_syncs, refused_deletions, failing_keys].map(|find| find(service, processes));
        found.into_iter().flatten().map(|finding| in_service(finding, service))
    })
}

/// Any client can name a key that fails, so this finding is never critical.
fn failing_keys(service: &str, processes: &KeyProcesses) -> Option<Finding> {
    let (peer, most) = processes.failed.iter().max_by_key(|(_, keys)| **keys)?;
    let summary = match processes.failed.values().copied().fold(0, u64::saturating_add) {
        1 => format!("the process of 1 key of {service} has failed in the last minute"),
        keys => format!("the processes of {keys} keys of {service} have failed in the last minute"),
    };
    // An agent of release 0.5.0 reports only the number.
    let detail = match key_failures::newest_first(processes).first() {
        Some(newest) => describe_failed_key(newest),
        None => format!("{most} on {peer}"),
    };
    let hint = format!("`mesh keys list {service}` shows each of these keys with its failure");
    Some(finding("KEYS_FAILING", WARNING, summary, &detail, &hint))
}

fn describe_failed_key(key: &FailedKey) -> String {
    let failure = &key.failure;
    let name = match failure.key.as_str() {
        "" => format!("the key with the hash {}", format_hash(failure.hash)),
        text => format!("the key \"{text}\""),
    };

    let mut detail = format!("{name} on {}: {}", key.peer, key_failures::describe(key));
    if !failure.last_lines.is_empty() {
        detail += &format!("; its last lines: {}", failure.last_lines.join(" | "));
    }
    // Clients choose the key, and may shape the output. Neither may pass for a command that the finding recommends.
    detail.replace('`', "'")
}

/// The requests that fail because of it have a critical finding of their own.
fn failing_syncs(service: &str, processes: &KeyProcesses) -> Option<Finding> {
    let (peer, most) = processes.failed_syncs.iter().max_by_key(|(_, syncs)| **syncs)?;
    let summary = format!("{service} could not store or fetch a key's folder in the last minute");
    let detail = match most {
        1 => format!("1 attempt has failed on {peer}"),
        _ => format!("{most} attempts have failed on {peer}"),
    };
    let hint = format!("check the store of --store, and read the log of {peer}. It names each key and the cause");
    Some(finding("SYNCS_FAILING", WARNING, summary, &detail, &hint))
}

fn slow_syncs(service: &str, processes: &KeyProcesses) -> Option<Finding> {
    let (time_ms @ SLOW_SYNC_MS.., peer) = processes.slowest_syncs.as_ref()? else {
        return None;
    };
    let summary = format!("the writes of {service} wait long for their store");
    let detail = format!("a sync has taken {time_ms} ms on average on {peer} in the last minute");
    let hint = "check the store of --store, and the size of the folders with `mesh databases list`";
    Some(finding("SYNCS_SLOW", WARNING, summary, &detail, hint))
}

/// Nothing fails because of it, so without this finding the store would grow unseen.
fn refused_deletions(service: &str, processes: &KeyProcesses) -> Option<Finding> {
    let peer = processes.refused_deletions.first()?;
    let summary = format!("the store of {service} refuses deletions, so it keeps growing");
    let detail = match processes.refused_deletions.len() {
        1 => format!("reported by {peer}"),
        peers => format!("reported by {peers} peers, such as {peer}"),
    };
    let hint = format!("let the agents' credentials delete objects under --store. The log of {peer} has the cause");
    Some(finding("DELETIONS_REFUSED", WARNING, summary, &detail, &hint))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refused_deletions_are_one_warning_for_all_peers_that_report_them() {
        let mut processes = KeyProcesses::default();
        assert_eq!(refused_deletions("shop", &processes), None);

        for (peer, detail) in [("b", "reported by b"), ("a", "reported by 2 peers, such as a")] {
            processes.refused_deletions.insert(peer.parse().unwrap());
            let found = refused_deletions("shop", &processes).unwrap();
            assert_eq!(found.name, "DELETIONS_REFUSED");
            assert_eq!(found.severity, WARNING);
            assert_eq!(found.detail, detail);
        }
    }
}
