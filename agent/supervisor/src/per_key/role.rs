//! Describes a key's process, and reports its fate.

use std::{env, sync::Arc};

use agent_keeper::{Confinement, Output};
use agent_relay::{Guard, Reporter, Socket};
use agent_store::is_credential_variable;
use api_client::{
    peer::{Claim, Member},
    shards::HashRange,
};
use statemachine_rules::range::format_hash;

use super::{
    KeySettings,
    key::{Key, hide_name, in_url},
};
use crate::{
    context::{Context, placeholder},
    driver::{Checks, Job, Listening, Role},
    machine::{Failure, FailureKind, Outcome, RunId},
};

/// The agent has a socket to each process's keeper, a share in the exit proof, and the reservation of a port.
const DESCRIPTORS: usize = 3;
/// For a folder, the agent also has that folder, its lock, a snapshot's blocks, and a socket to the store.
const DESCRIPTORS_OF_FOLDER: usize = 4;

pub(super) struct Keys {
    context: Arc<Context>,
    pub settings: KeySettings,
    pub reporter: Arc<Reporter>,
    /// The credentials of the store would let one key's process read and change all keys.
    hidden_variables: Vec<String>,
}

/// Counts a key as awake, until this is dropped.
struct Awake(Arc<Reporter>);

impl Drop for Awake {
    fn drop(&mut self) {
        self.0.metrics.awake_keys.dec();
    }
}

impl Keys {
    pub fn new(context: &Arc<Context>, settings: KeySettings, reporter: &Arc<Reporter>) -> Self {
        let mut hidden_variables = Vec::new();
        if settings.storage.is_some() {
            let names = env::vars_os().filter_map(|(name, _)| name.into_string().ok());
            hidden_variables.extend(names.filter(|name| is_credential_variable(name)));
        }

        Self {
            context: Arc::clone(context),
            settings,
            reporter: Arc::clone(reporter),
            hidden_variables,
        }
    }

    fn claim(&self, key: &Key) -> Option<(&Member, Claim)> {
        let member = self.context.member.get()?;
        let claim = member.claim_in(&self.context.custody.namespace, key.name().key())?;
        Some((member, claim))
    }

    /// Returns the text by which operators know a key: its name, or its hash if it is secret.
    pub fn shown_name(&self, key: &Key) -> String {
        match (self.settings.is_secret)(&key.name().key()) {
            true => format_hash(key.hash),
            false => key.name().as_str().to_owned(),
        }
    }

    /// Replaces a secret key by its hash, in a text of its process or of the store.
    pub fn without_secret(&self, key: &Key, text: &str) -> String {
        hide_name(text, key.name(), &self.shown_name(key))
    }

    /// Takes the open files that a run needs from the budget of clients' connections.
    fn take_descriptors(&self) -> Result<Guard, Failure> {
        let count = DESCRIPTORS + self.settings.storage.as_ref().map_or(0, |_| DESCRIPTORS_OF_FOLDER);
        match (0..count).map(|_| Socket::incoming()).collect::<Option<Vec<_>>>() {
            Some(descriptors) => Ok(Box::new(descriptors)),
            None => {
                let why = "cannot start it: the agent has reached its limit of open files; raise `ulimit -n`";
                Err(Failure::new(FailureKind::Other, why))
            }
        }
    }
}

impl Role for Keys {
    type Subject = Key;

    const CHECKS: Checks = Checks::WhileBusy;

    async fn prepare(&self, key: &Key, run: RunId) -> Result<Job, Failure> {
        let Some((member, claim)) = self.claim(key) else {
            return Err(Failure::new(FailureKind::Other, "this peer does not serve its key"));
        };
        let descriptors = self.take_descriptors()?;
        self.reporter.metrics.awake_keys.inc();
        let awake = Box::new(Awake(Arc::clone(&self.reporter)));

        let name = key.name();
        let namespace = &self.context.custody.namespace;
        let mut placeholders = vec![
            (placeholder::KEY, name.as_str().to_owned()),
            (placeholder::NAMESPACE, namespace.clone()),
        ];
        let mut folder = None;
        if let Some(storage) = &self.settings.storage {
            let woken = storage.wake(member, name, self.shown_name(key), &self.reporter).await;
            let path = folder.insert(woken.map_err(|error| Failure::of_store(&error))?).path();
            placeholders.push((placeholder::FOLDER, path.to_string_lossy().into_owned()));
        }
        let confinement = self.settings.hidden_paths.clone().map(|hidden| Confinement {
            hidden,
            own: Vec::from_iter(folder.as_ref().map(|folder| folder.path())),
        });

        // Two runs can share a token, and a write of the first can arrive late. So the run's number follows the token.
        let fence = format!("{}{run:020}", claim.token.fence());
        self.reporter.metrics.key_starts.inc();
        Ok(Job {
            placeholders,
            variables: vec![
                ("MESH_NAMESPACE", namespace.clone()),
                ("MESH_KEY_NAME", name.as_str().to_owned()),
                ("MESH_KEY_IN_URL", in_url(name)),
                ("MESH_FENCING_TOKEN", claim.token.to_string()),
                ("MESH_FENCE", fence.clone()),
            ],
            hidden_variables: self.hidden_variables.clone(),
            output: Output::Labelled(self.shown_name(key)),
            confinement,
            listening: Listening::OnOwnPort,
            token: Some(claim.token),
            fence: fence.parse().ok(),
            proof: member.exit_proof(),
            folder,
            guards: vec![descriptors, awake],
        })
    }

    fn is_served(&self, key: &Key) -> bool {
        self.claim(key).is_some()
    }

    fn on_healthy(&self, key: &Key, address: Option<&str>) -> Option<Guard> {
        tracing::info!(key = self.shown_name(key), address, "the key is awake");

        // A process counts as much as an open stream, or the rebalancer would not see its memory.
        let (member, claim) = self.claim(key)?;
        let mut load = member.begin(&claim, 0);
        load.becomes_stream();
        load.excuse();
        Some(Box::new(load))
    }

    fn on_end(&self, outcome: &Outcome<Key>) {
        let key = &outcome.subject;
        match &outcome.failure {
            Some(failure) if failure.kind == FailureKind::Absent => {}
            Some(failure) => {
                self.reporter.metrics.key_failures.inc();
                let why = self.without_secret(key, &failure.why);
                tracing::warn!(key = self.shown_name(key), why, "the key's process has failed");
            }
            None if outcome.has_served => {
                tracing::info!(
                    key = self.shown_name(key),
                    was_idle = outcome.was_idle,
                    "the key is asleep"
                );
            }
            None => {}
        }

        if let Some(unsaved) = &outcome.unsaved {
            let why = self.without_secret(key, &unsaved.describe("a key's process"));
            tracing::error!(
                key = self.shown_name(key),
                why,
                "any changes that the service had not saved are lost"
            );

            let hashes = HashRange {
                first: key.hash,
                last: key.hash,
            };
            self.context.note_failed_stop(outcome);
            self.context
                .unsaved
                .add(&self.context.custody.namespace, vec![hashes], why);
        }
    }
}
