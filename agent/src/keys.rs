//! Shows the processes of single keys to operators: to `mesh keys`, at `/keys`, and in the heartbeats.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use agent_relay::{
    Relay,
    control::{KeyProcesses, Target},
};
use agent_supervisor::{KeyFailure, KeyRef, KeyState, KeyStatus, PerKey};
use api_client::peer::Report;
use futures::{FutureExt as _, future::BoxFuture};
use percent_encoding::percent_decode_str;
use proto::v1::{self, key_list::Gap, key_status::State};
use statemachine_rules::{FAILURE_CHARS_MAX, KEY_FAILURES_MAX, range::format_hash};

/// Maximum number of failures in a list. Clients can make up any number of keys that fail.
const LISTED_FAILURES_MAX: usize = 1_000;

/// Lets `mesh keys` reach the processes through the relay's listener.
pub(crate) fn attach(relay: Relay, keys: Arc<PerKey>) -> Relay {
    relay.with_key_processes(Controlled(keys))
}

/// Names the newest failures in a heartbeat.
pub(crate) fn add_failures(report: &mut Report, keys: &PerKey) {
    let failures = keys.failures();
    report.failed_keys = failures.iter().take(KEY_FAILURES_MAX).map(failure_message).collect();
}

/// Returns the table of `/keys`, with each key that has a process or has failed lately.
pub(crate) async fn table(keys: &PerKey) -> String {
    let row = |state: &str, age: &str, idle: &str, requests: &str, key: &str| {
        format!("{state:<9} {age:>7} {idle:>7} {requests:>8}  {key}")
    };
    let seconds = |time: Duration| format!("{}s", time.as_secs());

    let mut rows = vec![row("STATE", "AGE", "IDLE", "REQUESTS", "KEY")];
    for key in keys.list().await {
        let state = state_of(&key).as_str_name().to_ascii_lowercase();
        let idle = key.idle.map_or_else(|| "-".to_owned(), seconds);
        let requests = key.open_requests.to_string();
        rows.push(row(&state, &seconds(key.age), &idle, &requests, &key.name));
    }
    for failure in keys.failures() {
        let key = format!("{}: {}", failure.name, failure.why);
        rows.push(row("failed", &seconds(failure.age), "-", "-", &key));
    }
    rows.join("\n")
}

struct Controlled(Arc<PerKey>);

impl KeyProcesses for Controlled {
    fn list(&self) -> BoxFuture<'_, v1::KeyList> {
        async { join(&self.0.list().await, &self.0.failures()) }.boxed()
    }

    fn stop(&self, key: Target) -> BoxFuture<'_, bool> {
        async move { self.0.stop(&reference(key)).await }.boxed()
    }

    fn restart(&self, key: Target) -> BoxFuture<'_, Result<(), String>> {
        let hash = key.hash;
        let restart = async move {
            let result = self.0.restart(&reference(key)).await;
            result.map_err(|why| self.add_last_lines(why, hash))
        };
        restart.boxed()
    }
}

impl Controlled {
    fn add_last_lines(&self, why: String, hash: u64) -> String {
        let failure = self.0.failures().into_iter().find(|failure| failure.hash == hash);
        match failure.filter(|failure| !failure.last_lines.is_empty()) {
            Some(failure) => format!("{why}; its last lines: {}", failure.last_lines.join(" | ")),
            None => why,
        }
    }
}

fn reference(key: Target) -> KeyRef {
    key.bytes.map_or(KeyRef::Hash(key.hash), KeyRef::Key)
}

/// Makes one item of each key. A key that has failed may be starting again.
fn join(running: &[KeyStatus], failures: &[KeyFailure]) -> v1::KeyList {
    let listed = failures.iter().take(LISTED_FAILURES_MAX);
    let mut by_hash = BTreeMap::from_iter(listed.map(|failure| (failure.hash, failure_message(failure))));

    let mut list = v1::KeyList::default();
    for key in running {
        list.items.push(v1::KeyStatus {
            failure: by_hash.remove(&key.hash),
            ..status_message(key)
        });
    }
    list.items.extend(by_hash.into_values().map(|failure| v1::KeyStatus {
        key: failure.key.clone(),
        key_hash: failure.key_hash.clone(),
        state: State::Failed.into(),
        age: failure.age,
        failure: Some(failure),
        ..v1::KeyStatus::default()
    }));

    if failures.len() > LISTED_FAILURES_MAX {
        list.gaps.push(Gap {
            reason: format!(
                "it lists the newest {LISTED_FAILURES_MAX} of {} failures",
                failures.len()
            ),
            ..Gap::default()
        });
    }
    list
}

fn state_of(key: &KeyStatus) -> State {
    match key.state {
        KeyState::Starting => State::Starting,
        KeyState::Awake => State::Awake,
        KeyState::Stopping => State::Stopping,
    }
}

fn status_message(key: &KeyStatus) -> v1::KeyStatus {
    v1::KeyStatus {
        key: key_text(&key.name, key.hash),
        key_hash: format_hash(key.hash),
        state: state_of(key).into(),
        age: key.age.try_into().ok(),
        idle: key.idle.and_then(|idle| idle.try_into().ok()),
        open_requests: key.open_requests.try_into().unwrap_or(u32::MAX),
        total_requests: key.total_requests,
        memory_bytes: key.usage.memory_bytes,
        processor_time: key.usage.processor_time.try_into().ok(),
        ..v1::KeyStatus::default()
    }
}

fn failure_message(failure: &KeyFailure) -> v1::KeyFailure {
    v1::KeyFailure {
        key: key_text(&failure.name, failure.hash),
        key_hash: format_hash(failure.hash),
        peer: String::new(),
        age: failure.age.try_into().ok(),
        reason: format!("{:.FAILURE_CHARS_MAX$}", failure.why),
        exit_code: failure.exit_code.map(u32::from),
        last_lines: failure.last_lines.clone(),
    }
}

/// Turns a key's safe name back into the key that an operator would type. A secret key's name is its hash.
fn key_text(name: &str, hash: u64) -> String {
    if name == format_hash(hash) {
        return String::new();
    }
    let escaped = name.replace('_', "%");
    percent_decode_str(&escaped).decode_utf8_lossy().into_owned()
}
