//! Makes the syncs of one run, one at a time: at once if output waits, and else every second.

use std::{sync::Arc, time::Duration};

use api_client::{Error, Result};
use tokio::time::{Instant, sleep, timeout_at};

use crate::{
    errors::may_pass,
    gate::Gate,
    run::{Disk, Run},
};

/// The interval at which commits without output are stored, such as those of a background job.
const SYNC_EVERY: Duration = Duration::from_secs(1);
const PAUSE_AFTER_FAILURE: Duration = Duration::from_millis(500);

/// Gets the time of each sync that had something to do, or its failure.
pub type OnSync = Arc<dyn Fn(std::result::Result<Duration, &Error>) + Send + Sync>;

pub(crate) struct Syncer<D> {
    pub run: Run<D>,
    pub gate: Gate,
    pub on_sync: OnSync,
}

impl<D: Disk> Syncer<D> {
    /// Stores every commit so far, and lets the output pass that has waited for that.
    pub async fn sync(&mut self) -> Result<()> {
        let began = Instant::now();
        let attempt = self.gate.begin_sync();
        let mut result = Ok(());
        if !attempt.is_needless {
            result = self.run.store_commits().await;
            (self.on_sync)(result.as_ref().map(|()| began.elapsed()));
        }
        self.gate.end_sync(attempt, &result);
        result
    }

    /// Syncs until a failure occurs that cannot pass. It may be cancelled at any point.
    pub async fn keep_syncing(&mut self) -> Error {
        let mut tick = Instant::now() + SYNC_EVERY;
        loop {
            timeout_at(tick, self.gate.until_sync_is_wanted()).await.ok();
            while let Err(error) = self.sync().await {
                if !may_pass(&error) {
                    return error;
                }
                sleep(PAUSE_AFTER_FAILURE).await;
            }

            if Instant::now() >= tick {
                // The next tick tries again.
                self.run.update_marker().await.ok();
                tick = Instant::now() + SYNC_EVERY;
            }
        }
    }
}

impl<D> Drop for Syncer<D> {
    fn drop(&mut self) {
        self.gate.close();
    }
}
