//! Adds the failure of a key's own process to its timeline. The history knows only shards, so this comes from heartbeats.

use proto::v1::{self, key_timeline::Outage, serving::State};
use serving::{FailedKey, Live};
use statemachine::{MeshState, PeerId};

use super::records::Key;
use crate::{services::key_failures, wire::convert};

const CAUSE: &str = "key_failed";
/// The time for which an agent reports a failure.
const REPORTED_MS: u64 = 60_000;

/// The leader's knowledge of a key's own process.
pub(super) enum OwnProcess {
    /// The key's owner reports no failure of it, or this node does not lead.
    NoFailure,
    Failed(FailedKey),
    /// The owner has more failed keys than it has named.
    Unnamed {
        owner: PeerId,
        failed: u64,
    },
}

impl OwnProcess {
    pub(super) fn find(mesh: &MeshState, live: Option<&Live>, key: &Key) -> Self {
        Self::reported(mesh, live, key).unwrap_or(Self::NoFailure)
    }

    fn reported(mesh: &MeshState, live: Option<&Live>, key: &Key) -> Option<Self> {
        let namespace = mesh.namespace(&key.namespace)?;
        let processes = live?.key_processes.get(namespace.service_name())?;
        // A failure on an earlier owner says nothing about the present.
        let owner = mesh.shard_at(namespace, key.hash)?.owner.clone()?;

        let named = Vec::from_iter(processes.named.iter().filter(|one| one.peer == owner));
        if let Some(own) = named.iter().find(|one| one.failure.hash == key.hash) {
            return Some(Self::Failed(FailedKey::clone(own)));
        }
        let failed = *processes.failed.get(&owner)?;
        (failed > named.len() as u64).then_some(Self::Unnamed { owner, failed })
    }

    /// `to_ms` is the end of the timeline's period.
    pub(super) fn add_to(self, timeline: &mut v1::KeyTimeline, to_ms: u64, now_ms: u64) {
        match self {
            Self::Failed(key) if key.at_ms <= to_ms => add_failure(timeline, &key, now_ms),
            Self::Unnamed { owner, failed } if now_ms < to_ms + REPORTED_MS => timeline.unknown.push(format!(
                "This key's own process may have failed: {owner} has not named all of its failed keys, {failed} in all. \
                 `mesh keys list` shows them."
            )),
            Self::NoFailure | Self::Failed(_) | Self::Unnamed { .. } => {}
        }
    }
}

fn add_failure(timeline: &mut v1::KeyTimeline, key: &FailedKey, now_ms: u64) {
    timeline.failure = Some(key_failures::to_message(key, now_ms));

    // An outage of the whole shard keeps clients from the key, whatever its process does.
    let state = timeline.serving.as_ref().map(v1::Serving::state);
    if matches!(state, Some(State::Unserved | State::Stopped)) {
        return;
    }

    let mut serving = v1::Serving {
        state: State::Unserved.into(),
        since: Some(convert::time(key.at_ms)),
        cause: CAUSE.to_owned(),
        detail: format!(
            "its process on {} has failed: {}",
            key.peer,
            key_failures::describe(key)
        ),
        peer: key.peer.to_string(),
    };
    match timeline.outages.last_mut().filter(|outage| outage.until.is_none()) {
        Some(running) => {
            // The causes of an outage are in order of time, and the failure may have come first.
            let latest = running.later_causes.last().or(running.serving.as_ref());
            let starts = [serving.since, latest.and_then(|cause| cause.since)];
            serving.since = starts
                .into_iter()
                .flatten()
                .max_by_key(|time| (time.seconds, time.nanos));
            running.later_causes.push(serving.clone());
            serving.since = running.serving.as_ref().and_then(|first| first.since);
        }
        None => timeline.outages.push(Outage {
            serving: Some(serving.clone()),
            ..Outage::default()
        }),
    }
    timeline.serving = Some(serving);
}
