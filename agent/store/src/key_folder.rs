//! The folder of one run of a key's process, from before its start until after its exit.

use std::{future::pending, path::PathBuf, sync::Arc, time::Duration};

use tokio::time::{Instant, sleep, timeout, timeout_at};
use tokio_util::{sync::CancellationToken, task::AbortOnDropHandle};

use crate::{
    Claim, Error, ErrorKind, Gate, OnSync, Processes, Result,
    capture::Folder,
    layout::Kind,
    off_runtime,
    run::Run,
    syncer::{Local, Syncer},
};

/// The time for each step at the end of a run on which no write depends.
const TIDY_UP_WITHIN: Duration = Duration::from_secs(2);
const PAUSE_AFTER_FAILURE: Duration = Duration::from_millis(200);

/// Call the methods in their order here. Dropping this stores nothing more, and removes `{dir}`.
pub struct KeyFolder {
    stage: Stage,
    gate: Gate,
    stop: CancellationToken,
    /// It is cancelled once the store may have another user.
    release: CancellationToken,
    local: Local,
}

enum Stage {
    /// The process has not become healthy. Its changes are not stored.
    Starting(Box<Syncer>),
    /// The syncer has a task of its own, so that no sync is ever cancelled and followed by another.
    Serving(AbortOnDropHandle<(Box<Syncer>, Result<()>)>),
    /// The process has served, and this error keeps its last changes from being stored.
    Failed(Error),
    /// Nothing is left to store.
    Ended,
}

impl KeyFolder {
    pub(crate) fn new(run: Run, local: Local, patience: Duration, on_sync: OnSync, release: CancellationToken) -> Self {
        let gate = Gate::new(Arc::clone(&run.claim), &local.folder, patience);
        let syncer = Syncer {
            run,
            local: local.clone(),
            gate: gate.clone(),
            on_sync,
        };
        Self {
            stage: Stage::Starting(Box::new(syncer)),
            gate,
            stop: CancellationToken::new(),
            release,
            local,
        }
    }

    /// Returns the folder for `{dir}`.
    #[must_use]
    pub fn path(&self) -> PathBuf {
        self.local.slot.dir()
    }

    /// Returns the gate at which all output of the process must wait.
    #[must_use]
    pub fn gate(&self) -> Gate {
        self.gate.clone()
    }

    /// Stores the run's first piece, and from then on all changes. Call it once the process is healthy, and before its
    /// first request.
    ///
    /// # Errors
    /// The store or the local disk fails.
    pub async fn begin_serving(&mut self, processes: Processes) -> Result<()> {
        let Stage::Starting(mut syncer) = std::mem::replace(&mut self.stage, Stage::Ended) else {
            return Err(Error::claim_ended());
        };
        self.local.with(|folder| folder.processes = processes).await;
        syncer.sync().await?;

        let stop = self.stop.clone();
        self.stage = Stage::Serving(AbortOnDropHandle::new(tokio::spawn(async move {
            let result = syncer.keep_syncing(&stop).await;
            (syncer, result)
        })));
        Ok(())
    }

    /// Returns only if nothing more can be stored, so that the process must stop. It may be cancelled at any point.
    pub async fn failure(&mut self) -> Error {
        let Stage::Serving(task) = &mut self.stage else {
            return pending().await;
        };
        let error = match self.release.run_until_cancelled(task).await {
            Some(ended) => ended.ok().and_then(|(_, result)| result.err()),
            None => Some(Error::new(
                ErrorKind::Ended,
                "the store has been released",
                "restart the agent",
            )),
        };
        let error = error.unwrap_or_else(Error::claim_ended);
        self.stage = Stage::Failed(error.clone());
        error
    }

    /// Stores the last changes within a time, and keeps the folder for the next run. Call it after the process has exited.
    ///
    /// `is_awaited` returns true while the key's next owner waits for this, although the key can no longer be claimed.
    ///
    /// # Errors
    /// The last changes may not be stored. The folder is then set aside, and the error names its place.
    pub async fn finish(mut self, within: Duration, is_awaited: Claim) -> Result<()> {
        self.stop.cancel();
        let mut syncer = match std::mem::replace(&mut self.stage, Stage::Ended) {
            Stage::Starting(syncer) => {
                // The folder must not be kept with any change of a start that has failed.
                self.local.with(Folder::owe_last_look).await;
                syncer
            }
            Stage::Serving(task) => match last_sync(task, within, is_awaited).await {
                Ok(syncer) => syncer,
                Err(error) => return Err(self.set_aside(&error).await),
            },
            Stage::Failed(error) if error.kind() == ErrorKind::Ended => return Err(self.set_aside(&error).await),
            // A folder that has filled the disk, or has passed a limit, must not stay in the way of other keys.
            Stage::Failed(error) => return Err(unstored(&error, "Its folder is deleted")),
            Stage::Ended => return Ok(()),
        };

        // A failure here leaves a longer chain or an empty object, and no more.
        timeout(TIDY_UP_WITHIN, close(&mut syncer)).await.ok();
        let head = syncer.run.head().filter(|head| head.kind != Kind::Deletion);
        let chain = syncer.run.chain;
        drop(syncer);

        let slot = Arc::clone(&self.local.slot);
        self.local
            .with(move |folder| {
                folder.processes = Arc::new(Vec::new);
                let is_stored = !folder.has_unstored && folder.is_unchanged().unwrap_or(false);
                if is_stored
                    && let Some(head) = head
                    && let Err(error) = slot.keep(head, &folder.tree, chain)
                {
                    tracing::debug!(%error, "cannot keep a sleeping key's folder");
                }
            })
            .await;

        let cache = Arc::clone(&self.local.slot.cache);
        drop(self);
        tokio::spawn(off_runtime(move || cache.make_room(0)));
        Ok(())
    }

    async fn set_aside(&self, error: &Error) -> Error {
        let slot = Arc::clone(&self.local.slot);
        let place = match off_runtime(move || slot.set_aside()).await {
            Ok(unsaved) => format!(
                "What was left of its folder is in {}, under the key's name",
                unsaved.display()
            ),
            Err(why) => format!("Its folder could not be kept: {why}"),
        };
        unstored(error, &place)
    }
}

/// Explains the end of a run whose last changes are not stored. `place` is a sentence about its folder.
fn unstored(error: &Error, place: &str) -> Error {
    let detail = format!("a key's changes after its last response may not be stored: {error}. {place}");
    Error::new(error.kind(), detail, error.hint())
}

async fn last_sync(
    task: AbortOnDropHandle<(Box<Syncer>, Result<()>)>,
    within: Duration,
    is_awaited: Claim,
) -> Result<Box<Syncer>> {
    let deadline = Instant::now() + within;
    let mut failure = Error::new(
        ErrorKind::Store,
        format!("the store has not confirmed them within {within:?}"),
        "",
    );
    let attempts = async {
        let (mut syncer, result) = task.await.map_err(|_| Error::claim_ended())?;
        result?;
        syncer.run.is_awaited = is_awaited;
        syncer.local.with(Folder::owe_last_look).await;
        while let Err(error) = syncer.sync().await {
            if error.kind() == ErrorKind::Ended {
                return Err(error);
            }
            failure = error;
            sleep(PAUSE_AFTER_FAILURE).await;
        }
        Ok(syncer)
    };
    let result = timeout_at(deadline, attempts).await;
    result.unwrap_or(Err(failure))
}

/// Ends a run with an index and an empty piece. The index keeps the next restore short. The empty piece names the index,
/// so that its loss would be noticed, and marks it as final, so that the history before it can expire.
async fn close(syncer: &mut Syncer) -> Result<()> {
    if syncer.run.has_written || (syncer.run.has_stored() && syncer.has_long_chain()) {
        if syncer.run.chain.pieces > 0 {
            syncer.store_index().await?;
        }
        syncer.store_without_snapshot(Kind::Pin).await?;
    }
    syncer.run.leave_no_trace().await;
    Ok(())
}
