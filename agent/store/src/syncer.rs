//! Makes the syncs of one run, one at a time: at once if output waits, and else every second.

use std::{sync::Arc, time::Duration};

use parking_lot::RwLock;
use tokio::time::{Instant, sleep, timeout_at};
use tokio_util::sync::CancellationToken;

use crate::{
    Error, ErrorKind, Result, cache::Slot, capture::Folder, gate::Gate, layout::Kind, off_runtime, outgoing::Outgoing,
    run::Run,
};

/// The interval at which changes without output are stored, such as those of a background job.
const SYNC_EVERY: Duration = Duration::from_secs(1);
const PAUSE_AFTER_FAILURE: Duration = Duration::from_millis(500);
/// An index follows this many pieces, or pieces of this size. The simulation needs many indexes.
const CHAIN_PIECES_MAX: u64 = if cfg!(test) { 2 } else { 128 };
const CHAIN_BYTES_MAX: u64 = 8 << 20;
/// The index of a large folder is large, so each further piece may stand for this many entries.
const ENTRIES_FOR_PIECE: u64 = 250;
/// Before an index, a run may upload this much again, or else as much as it has written since the last one.
const REWRITTEN_BYTES_MIN: u64 = 4 << 20;

/// Gets the time of each sync that has called the store, or its failure.
pub type OnSync = Arc<dyn Fn(Result<Duration, &Error>) + Send + Sync>;

/// A folder in its slot. Work outside the runtime keeps both until it has ended, even if its caller is gone.
#[derive(Clone)]
pub(crate) struct Local {
    pub folder: Arc<RwLock<Folder>>,
    pub slot: Arc<Slot>,
}

impl Local {
    pub async fn with<T: Send + 'static>(&self, work: impl FnOnce(&mut Folder) -> T + Send + 'static) -> T {
        let this = self.clone();
        off_runtime(move || {
            let result = work(&mut this.folder.write());
            drop(this);
            result
        })
        .await
    }

    /// Stores a snapshot. Returns false if that has needed no call. If this is cancelled, the run must store nothing more.
    pub async fn store(&self, run: &mut Run, on_progress: &(dyn Fn() + Sync)) -> Result<bool> {
        let has_called = run.flush(on_progress).await?;

        let tip = run.tip();
        let key = run.key.clone();
        let store = run.store.clone();
        let piece = self.with(move |folder| {
            folder.has_unstored = false;
            let changes = folder.snapshot()?;
            let Some(kind) = tip.kind_for(changes.is_some()) else {
                return Ok(None);
            };
            let name = tip.name(kind, store.now_ms());
            Result::<_>::Ok(Some((name, Outgoing::piece(&key, name, &mut folder.tree, changes))))
        });
        let Some((name, piece)) = piece.await? else {
            return Ok(has_called);
        };

        on_progress();
        run.push(name, piece);
        run.flush(on_progress).await?;
        self.folder.write().has_unstored = false;
        Ok(true)
    }
}

pub(crate) struct Syncer {
    pub run: Run,
    pub local: Local,
    pub gate: Gate,
    pub on_sync: OnSync,
}

impl Syncer {
    /// Stores every change so far, and lets the output pass that has waited for that.
    pub async fn sync(&mut self) -> Result<()> {
        let began = Instant::now();
        let number = self.gate.begin_sync();
        let result = self.local.store(&mut self.run, &|| self.gate.note_progress()).await;
        self.gate.end_sync(number, result.as_ref().err());

        if !matches!(result, Ok(false)) {
            (self.on_sync)(result.as_ref().map(|_| began.elapsed()));
        }
        result.map(drop)
    }

    /// Syncs until a failure occurs that cannot pass. Once `stop` is cancelled, it ends after the present sync.
    pub async fn keep_syncing(&mut self, stop: &CancellationToken) -> Result<()> {
        let mut tick = Instant::now() + SYNC_EVERY;
        let mut has_failed = false;
        loop {
            let wait = async {
                if has_failed {
                    sleep(PAUSE_AFTER_FAILURE).await;
                    return true;
                }
                timeout_at(tick, self.gate.until_sync_is_wanted()).await.is_ok()
            };
            let Some(is_wanted) = stop.run_until_cancelled(wait).await else {
                return Ok(());
            };
            tick = Instant::now() + SYNC_EVERY;
            // A snapshot after output also finds the new mappings that no stamp has shown.
            if !is_wanted && !self.gate.take_had_output() && !self.local.folder.read().has_news() {
                continue;
            }

            let mut result = self.sync().await;
            if result.is_ok() && self.has_long_chain() {
                result = self.store_index().await;
            }
            has_failed = result.is_err();
            if result.as_ref().is_err_and(|error| error.kind() == ErrorKind::Ended) {
                return result;
            }
        }
    }

    pub fn has_long_chain(&self) -> bool {
        let entries = self.local.folder.read().tree.size().entries;
        self.run.chain.pieces >= CHAIN_PIECES_MAX + entries / ENTRIES_FOR_PIECE
            || self.run.chain.bytes >= CHAIN_BYTES_MAX
    }

    /// Keeps a restore short. Call it after a sync has succeeded.
    pub async fn store_index(&mut self) -> Result<()> {
        let bytes_max = self.run.chain.data_bytes.max(REWRITTEN_BYTES_MIN);
        let has_forgotten = self.local.with(move |folder| folder.forget_scattered_blocks(bytes_max));
        if has_forgotten.await {
            self.sync().await?;
        }
        self.store_without_snapshot(Kind::Index).await
    }

    /// Stores the last stored state once more.
    pub async fn store_without_snapshot(&mut self, kind: Kind) -> Result<()> {
        let key = self.run.key.clone();
        let name = self.run.tip().name(kind, self.run.store.now_ms());
        let piece = self
            .local
            .with(move |folder| Outgoing::piece(&key, name, &mut folder.tree, None));
        self.run.push(name, piece.await);
        self.run.flush(&|| {}).await.map(drop)
    }
}

impl Drop for Syncer {
    fn drop(&mut self) {
        self.gate.close();
    }
}
