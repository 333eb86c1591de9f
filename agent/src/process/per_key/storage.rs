//! Connects the databases that follow their keys with the agent's claims, keepers, log and metrics.

use std::{collections::VecDeque, io, path::Path, sync::Arc, time::Duration};

use agent_databases::{Claim, Databases, KeyDatabases, KeyName, OUTPUT_FILE, OnSync, Programs, Settings, Store, User};
use api_client::{Error, Result, context::Environment, exit_proof::default_folder, peer::Member};
use futures::{FutureExt as _, future::BoxFuture};
use parking_lot::Mutex;
use statemachine_rules::{FAILED_SYNCS, SYNC_MS};
use tokio::time::Instant;

use crate::{
    log::Throttle,
    options::AgentOptions,
    process::{child::Child, keeper::order::Program},
    report::Reporter,
    telemetry::Figures,
};

/// The figures for the status cover this time, in steps of a second.
const FIGURES_COVER: Duration = Duration::from_secs(60);

pub(crate) struct Storage {
    pub(super) databases: Arc<Databases>,
    namespace: String,
    /// Returns true while a shard's next owner may start before this one has stopped. An operator can turn that on at any time.
    has_overlap: Box<dyn Fn() -> bool + Send + Sync>,
    recent: Mutex<VecDeque<Second>>,
    failure_lines: Throttle,
    overlap_lines: Throttle,
}

/// The syncs that have ended in one second.
struct Second {
    began: Instant,
    failed: u64,
    succeeded: u32,
    time: Duration,
}

impl Storage {
    pub async fn open(
        url: &str,
        options: &AgentOptions,
        user: User,
        has_overlap: impl Fn() -> bool + Send + Sync + 'static,
    ) -> Result<Arc<Self>> {
        let state_folder = match &options.state_dir {
            Some(folder) => folder.clone(),
            None => default_folder(&Environment::from_process())?,
        };
        let namespace = user.namespace.clone();
        let settings = Settings {
            store: Store::open_or_create(url)?,
            files: options.sqlite.clone(),
            user,
            state_folder,
            patience: options.routing.hold,
            programs: Arc::new(Keepers),
        };
        Ok(Arc::new(Self {
            databases: Databases::open(settings).await?,
            namespace,
            has_overlap: Box::new(has_overlap),
            recent: Mutex::default(),
            failure_lines: Throttle::new(),
            overlap_lines: Throttle::new(),
        }))
    }

    /// The run must be in the table of keys for as long as the result lives.
    pub(super) fn for_run(self: &Arc<Self>, member: &Member, name: &KeyName, reporter: &Arc<Reporter>) -> KeyDatabases {
        self.databases
            .for_run(name, self.claim(member, name), self.on_sync(name, reporter))
    }

    /// A shard starts again only after its stop has seen all its runs leave the table.
    /// So any claim that a run finds is still the one under which it began.
    fn claim(self: &Arc<Self>, member: &Member, name: &KeyName) -> Claim {
        let this = Arc::clone(self);
        let member = member.clone();
        let key = name.key();
        Arc::new(move || this.is_exclusive() && member.claim_in(&this.namespace, &key).is_some())
    }

    fn is_exclusive(&self) -> bool {
        let has_overlap = (self.has_overlap)();
        if has_overlap && self.overlap_lines.admit().is_some() {
            tracing::error!(
                "refusing all responses: --store needs the hand-off `exclusive`; set it with `mesh namespaces policy`"
            );
        }
        !has_overlap
    }

    fn on_sync(self: &Arc<Self>, name: &KeyName, reporter: &Arc<Reporter>) -> OnSync {
        let this = Arc::clone(self);
        let name = name.clone();
        let reporter = Arc::clone(reporter);
        Arc::new(move |result| {
            this.count(result.ok());
            match result {
                Ok(time) => reporter.metrics.sync_duration.observe(time.as_secs_f64()),
                Err(error) => {
                    reporter.metrics.sync_failures.inc();
                    if let Some(skipped) = this.failure_lines.admit() {
                        tracing::warn!(
                            key = name.as_str(),
                            why = explain(error),
                            skipped,
                            "cannot sync the key's databases"
                        );
                    }
                }
            }
        })
    }

    /// Counts a sync by its time, or as failed.
    fn count(&self, time: Option<Duration>) {
        let mut recent = self.recent.lock();
        recent.retain(|second| second.began.elapsed() < FIGURES_COVER);
        if recent
            .back()
            .is_none_or(|second| second.began.elapsed() >= Duration::from_secs(1))
        {
            recent.push_back(Second {
                began: Instant::now(),
                failed: 0,
                succeeded: 0,
                time: Duration::ZERO,
            });
        }

        let Some(second) = recent.back_mut() else { return };
        match time {
            Some(time) => {
                second.succeeded += 1;
                second.time += time;
            }
            None => second.failed += 1,
        }
    }

    pub(super) fn figures(&self) -> Figures {
        let mut recent = self.recent.lock();
        recent.retain(|second| second.began.elapsed() < FIGURES_COVER);

        let time: Duration = recent.iter().map(|second| second.time).sum();
        let mean = time.checked_div(recent.iter().map(|second| second.succeeded).sum());
        let mean_ms = mean.unwrap_or_default().as_millis().try_into().unwrap_or(u64::MAX);
        let failed = recent.iter().map(|second| second.failed).sum();
        Figures::from([(FAILED_SYNCS.to_owned(), failed), (SYNC_MS.to_owned(), mean_ms)])
    }
}

/// Returns an error with its cure, as one text.
pub(super) fn explain(error: &Error) -> String {
    match error.hint() {
        "" => error.detail().to_owned(),
        hint => format!("{}; {hint}", error.detail()),
    }
}

/// Runs Litestream as a service is run, so that it ends with the agent.
struct Keepers;

impl Programs for Keepers {
    fn start(
        &self,
        command: &[String],
        variables: &[(String, String)],
        folder: &Path,
    ) -> io::Result<Box<dyn agent_databases::Program>> {
        let child = Child::new(&Program {
            command: command.to_vec(),
            variables: variables.to_vec(),
            hidden_variables: Vec::new(),
            output: Some(folder.join(OUTPUT_FILE)),
        })?;
        child.run_until(None, None)?;
        Ok(Box::new(child))
    }
}

impl agent_databases::Program for Child {
    fn succeeded(&mut self) -> BoxFuture<'_, bool> {
        self.exited().map(|code| code == 0).boxed()
    }
}
