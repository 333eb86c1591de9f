//! Connects the folders that follow their keys with the agent's claims, keepers, log and metrics.

use std::{collections::VecDeque, io, path::PathBuf, sync::Arc, time::Duration};

use agent_keeper::{Child, Output, Program};
use agent_relay::{Reporter, Throttle};
use agent_store::{Claim, Folders, KeyFolder, KeyName, OUTPUT_FILE, OnSync, Result, Settings};
use api_client::peer::Member;
use parking_lot::Mutex;
use statemachine_rules::{FAILED_SYNCS, REFUSED_DELETIONS, SYNC_MS};
use tokio::time::Instant;

use super::key::hide_name;
use crate::{driver::explain, telemetry::Figures};

/// The figures for the status cover this time, in steps of a second.
const FIGURES_COVER: Duration = Duration::from_secs(60);

/// The folders of one agent's keys.
pub struct Storage {
    pub(super) folders: Arc<Folders>,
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
    /// Opens the store and the local folders. Call it on the runtime of the processes.
    ///
    /// # Errors
    /// As [`Folders::open`].
    pub async fn open(settings: Settings, has_overlap: impl Fn() -> bool + Send + Sync + 'static) -> Result<Arc<Self>> {
        Ok(Arc::new(Self {
            namespace: settings.user.namespace.clone(),
            folders: Folders::open(settings).await?,
            has_overlap: Box::new(has_overlap),
            recent: Mutex::default(),
            failure_lines: Throttle::new(),
            overlap_lines: Throttle::new(),
        }))
    }

    /// The key must have a run for as long as the result lives. The log names it as `shown`.
    pub(super) async fn wake(
        self: &Arc<Self>,
        member: &Member,
        name: &KeyName,
        shown: String,
        reporter: &Arc<Reporter>,
    ) -> Result<KeyFolder> {
        self.folders
            .wake(name, &self.claim(member, name), &self.on_sync(name, shown, reporter))
            .await
    }

    /// The key must have a run until this has ended.
    pub(super) async fn take_orders(
        self: &Arc<Self>,
        member: &Member,
        name: &KeyName,
        shown: String,
        reporter: &Arc<Reporter>,
    ) -> Result<()> {
        self.folders
            .take_orders(name, &self.claim(member, name), &self.on_sync(name, shown, reporter))
            .await
    }

    /// A shard starts again only after its stop has seen all its runs end.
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

    fn on_sync(self: &Arc<Self>, name: &KeyName, shown: String, reporter: &Arc<Reporter>) -> OnSync {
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
                            key = shown,
                            why = hide_name(&explain(error), &name, &shown),
                            skipped,
                            "cannot sync the key's folder"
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
        let figures = [
            (FAILED_SYNCS, failed),
            (SYNC_MS, mean_ms),
            (REFUSED_DELETIONS, self.folders.refuses_deletions().into()),
        ];
        Figures::from(figures.map(|(name, value)| (name.to_owned(), value)))
    }
}

/// Runs a program as a service is run, so that it ends with the agent. Returns true if it has succeeded.
///
/// # Errors
/// Its keeper cannot be started.
pub async fn run_under_keeper(command: Vec<String>, folder: PathBuf) -> io::Result<bool> {
    let program = Program {
        command,
        output: Output::File(folder.join(OUTPUT_FILE)),
        ..Program::default()
    };
    let child = Child::spawn(&program).await?;
    child.run_until(None, None)?;
    Ok(child.exited().await == 0)
}
