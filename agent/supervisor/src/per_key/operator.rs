//! Shows the keys to an operator, and stops or restarts one.

use std::{sync::Arc, time::Duration};

use agent_keeper::Usage;
use api_client::shards::key_hash;

use super::{PerKey, describe_long_key, key::Key};
use crate::{
    driver::Unstarted,
    machine::{FailureKind, Phase, Reason, Refusal},
};

/// A key, as an operator names it.
pub enum KeyRef {
    /// The key, as a request has it.
    Key(Vec<u8>),
    /// Its hash, which finds only a key that has a process or has failed lately.
    Hash(u64),
}

/// The state of a key's process.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum KeyState {
    /// It is not healthy yet.
    Starting,
    /// It takes requests.
    Awake,
    /// Its stop has begun.
    Stopping,
}

/// A key that has a process, or waits for one.
pub struct KeyStatus {
    /// The key's name, or its hash if it is secret.
    pub name: String,
    /// The key's hash.
    pub hash: u64,
    /// The state of its process.
    pub state: KeyState,
    /// The time since its first request.
    pub age: Duration,
    /// The time since its last request, if it has none now.
    pub idle: Option<Duration>,
    /// The requests and streams that run or wait now.
    pub open_requests: usize,
    /// The requests that its process has got.
    pub total_requests: u64,
    /// The memory and the processor time of its process, with all descendants.
    pub usage: Usage,
}

/// A key whose last run has failed.
pub struct KeyFailure {
    /// The key's name, or its hash if it is secret.
    pub name: String,
    /// The key's hash.
    pub hash: u64,
    /// The time since the failure.
    pub age: Duration,
    /// The reason, as a sentence about its process.
    pub why: String,
    /// `None` if no process was started.
    pub exit_code: Option<u8>,
    /// The last lines that its process has printed.
    pub last_lines: Vec<String>,
}

impl PerKey {
    /// Lists the keys that have a process or wait for one, by name.
    pub async fn list(&self) -> Vec<KeyStatus> {
        let supervisor = Arc::clone(&self.0);
        let list = move || {
            let mut keys = Vec::from_iter(supervisor.statuses(..).into_iter().map(|run| KeyStatus {
                name: supervisor.role.shown_name(&run.subject),
                hash: run.subject.hash,
                state: match run.phase {
                    Phase::Queued | Phase::Preparing | Phase::Prepared | Phase::Starting { .. } => KeyState::Starting,
                    Phase::Running => KeyState::Awake,
                    Phase::Draining { .. } | Phase::Exiting { .. } | Phase::Finishing => KeyState::Stopping,
                },
                age: run.age,
                idle: run.idle,
                open_requests: run.open_requests,
                total_requests: run.total_requests,
                usage: run.child.map(|child| child.usage()).unwrap_or_default(),
            }));
            keys.sort_by(|first, second| first.name.cmp(&second.name));
            keys
        };
        // It fails only while the agent exits.
        let listed = self.0.context.process_runtime.spawn_blocking(list).await;
        listed.unwrap_or_default()
    }

    /// Lists the keys whose last run has failed within a minute, and that are not healthy again. The newest is first.
    pub fn failures(&self) -> Vec<KeyFailure> {
        let keys = &self.0.role;
        let mut failures = self.0.recent_failures();
        failures.retain(|recent| !recent.is_healthy_again);
        failures.sort_by_key(|recent| recent.age);

        Vec::from_iter(failures.into_iter().map(|recent| {
            let key = &recent.subject;
            let lines = recent.failure.last_lines.iter();
            KeyFailure {
                name: keys.shown_name(key),
                hash: key.hash,
                age: recent.age,
                why: keys.without_secret(key, &recent.failure.why),
                exit_code: recent.failure.exit_code,
                last_lines: lines.map(|line| keys.without_secret(key, line)).collect(),
            }
        }))
    }

    fn resolve(&self, key: &KeyRef) -> Result<Key, String> {
        match key {
            KeyRef::Key(bytes) => Key::new(key_hash(bytes), bytes).ok_or_else(describe_long_key),
            KeyRef::Hash(hash) => {
                let running = self.0.statuses(Key::with_hashes(*hash, *hash)).into_iter();
                let failed = self.0.recent_failures().into_iter();
                let mut known = running
                    .map(|run| run.subject)
                    .chain(failed.map(|recent| recent.subject));
                let found = known.find(|key| key.hash == *hash);
                found.ok_or_else(|| "no key with that hash is awake or failing: name the key itself".to_owned())
            }
        }
    }

    async fn stop_key(&self, key: &Key) -> bool {
        !self.0.stop(key..=key, Reason::Awaited).await.is_empty()
    }

    /// Lets a key's process save and exit, and waits for that. Returns false if it had none. Its next request wakes it.
    pub async fn stop(&self, key: &KeyRef) -> bool {
        match self.resolve(key) {
            Ok(key) => self.stop_key(&key).await,
            Err(_) => false,
        }
    }

    /// Stops a key's process if it has one, starts the next without a pause, and waits until that is healthy.
    ///
    /// # Errors
    /// The reason why the key has no healthy process.
    pub async fn restart(&self, key: &KeyRef) -> Result<(), String> {
        let key = self.resolve(key)?;
        self.stop_key(&key).await;

        let refusal = match self.0.start(&key).await {
            Ok(()) => return Ok(()),
            Err(Unstarted::Refused(refusal)) => refusal,
            Err(Unstarted::Ended(Some(failure))) if failure.kind == FailureKind::Absent => Refusal::Failed(failure),
            Err(Unstarted::Ended(Some(failure))) => return Err(self.0.role.without_secret(&key, &failure.why)),
            Err(Unstarted::Ended(None)) => Refusal::NotRunning,
        };
        let (_, _, detail) = self.explain(&key, &refusal);
        Err(detail)
    }
}
