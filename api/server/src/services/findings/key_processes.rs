//! The finding about keys whose own process fails. No shard moves because of them.

use proto::v1::status::Finding;
use serving::{KeyProcesses, Live};

use super::{WARNING, finding, in_service};

pub(super) fn findings(live: Option<&Live>) -> impl Iterator<Item = Finding> {
    let services = live.into_iter().flat_map(|live| &live.key_processes);
    services.filter_map(|(service, processes)| of_service(service, processes))
}

/// Any client can name a key that fails, so this finding is never critical.
fn of_service(service: &str, processes: &KeyProcesses) -> Option<Finding> {
    let (peer, most) = processes.failed.iter().max_by_key(|(_, keys)| **keys)?;
    let summary = match processes.failed.values().copied().fold(0, u64::saturating_add) {
        1 => format!("the process of 1 key of {service} has failed in the last minute"),
        keys => format!("the processes of {keys} keys of {service} have failed in the last minute"),
    };
    let detail = format!("{most} on {peer}");
    let hint =
        format!("read the log of {peer}, or open /keys at its --admin address. Both name each key and its failure");
    Some(in_service(
        finding("KEYS_FAILING", WARNING, summary, &detail, &hint),
        service,
    ))
}
