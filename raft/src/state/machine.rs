//! Implements openraft's state machine trait.

use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use futures::{Stream, StreamExt};
use openraft::entry::RaftEntry;
use openraft::storage::{EntryResponder, RaftStateMachine, Snapshot};
use parking_lot::Mutex;

use crate::engine::fatal::FatalLatch;
use crate::engine::{Engine, EngineError};
use crate::env::Clock;
use crate::log::store::LogProgress;
use crate::runtime::blocking::Threads;
use crate::state::apply::{Applier, ApplyItem};
use crate::state::generation::{Generation, Generations};
use crate::state::history::History;
use crate::state::install::{stage_outgoing, switch_to_snapshot};
use crate::state::last_stamp;
use crate::state::publish::Publisher;
use crate::state::seed_metadata::{SeedMetadata, read_staging};
use crate::state::shared::StateStore;
use crate::state::snapshot::{Scope, export};
use crate::state::snapshot_data::{Builder, Content, SnapshotData, StateSnapshot};
use crate::state::view::Published;
use crate::state::{Limits, load};
use crate::types::{LogId, SnapshotMeta, StoredMembership, TypeConfig};

/// The longest run of entries that is applied on an async worker thread: a few milliseconds of work.
const QUICK_ENTRIES_MAX: usize = 256;

/// The state. Cloning shares it.
#[derive(Clone)]
pub struct StateMachine {
    pub(crate) shared: Arc<StateStore>,
}

impl StateMachine {
    /// Opens the state store on `engine`. Blocks while it reads all of it.
    ///
    /// # Errors
    /// [`EngineError::Corrupt`] naming the table whose rows are damaged.
    pub(crate) fn open(
        engine: Arc<dyn Engine>,
        clock: Arc<dyn Clock>,
        threads: Threads,
        limits: Limits,
        fatal: FatalLatch,
    ) -> Result<Self, EngineError> {
        let (current, state) = load::open(&*engine)?;
        let membership = StoredMembership::try_from(current.membership.clone())
            .map_err(|e| EngineError::corrupt("table state_meta, row current", e))?;
        let applied = current.applied.map(LogId::from);
        let generation = Arc::new(Generation::new(current.generation));
        let annex = Arc::new(SeedMetadata::read(&*engine, current.generation)?);
        let staging = read_staging(&*engine)?;
        let generations = Arc::new(Generations::after(current.generation.max(staging.unwrap_or(0))));
        let history = History {
            seed_metadata: annex.clone(),
            engine: engine.clone(),
            generation: generation.clone(),
        };
        let last_stamp = last_stamp::of_state(&state, &*clock);
        let published = Published {
            state: state.clone(),
            applied,
            last_stamp,
            history,
        };
        let publisher = Publisher::new(published, limits.broadcast);
        let applier = Applier {
            engine: engine.clone(),
            publisher: publisher.clone(),
            state,
            applied,
            last_stamp,
            last_snapshot: current.installed.map(LogId::from),
            membership,
            generation,
            generations: generations.clone(),
            seed_metadata: annex,
            staging: staging.map(|number| Arc::new(Generation::new(number))),
            replaced: Vec::new(),
            unflushed_bytes: 0,
            flushed_at: clock.monotonic(),
            #[cfg(feature = "simulation")]
            tamper: None,
            clock,
        };
        let shared = StateStore {
            engine,
            threads,
            fatal,
            limits,
            publisher,
            log: OnceLock::new(),
            applier: Mutex::new(applier),
            durable: Mutex::new(applied),
            flushing: AtomicBool::new(false),
            has_snapshot: AtomicBool::new(applied.is_some()),
            rebuilds: Arc::default(),
            received_bytes: Mutex::default(),
            generations,
        };
        Ok(Self {
            shared: Arc::new(shared),
        })
    }

    /// Makes apply wait until each entry is durable in this log, even if other nodes have committed it. After a power
    /// loss, a state ahead of its log would be indistinguishable from a truncated log.
    pub(crate) fn attach_log(&self, log: LogProgress) {
        self.shared.log.set(log).ok();
    }

    pub(crate) fn publisher(&self) -> &Publisher {
        &self.shared.publisher
    }
}

impl StateStore {
    async fn apply(self: &Arc<Self>, mut items: Vec<ApplyItem>) -> io::Result<()> {
        if let Some(fatal) = self.fatal.get() {
            return Err(io::Error::other(fatal));
        }
        if let (Some(log), Some(last)) = (self.log.get(), items.last()) {
            tokio::select! {
                biased;
                () = log.wait_durable(last.0.index()) => {}
                fatal = self.fatal.wait() => return Err(io::Error::other(fatal)),
            }
        }
        // Waking another thread and being woken by it takes longer than applying a few quick commands.
        if self.threads == Threads::Dedicated
            && items.len() <= QUICK_ENTRIES_MAX
            && let Some(mut applier) = self.applier.try_lock()
        {
            applier.apply_quick(&mut items).map_err(|e| self.record_fatal(e))?;
        }
        if !items.is_empty() {
            let shared = self.clone();
            let work = move || shared.applier.lock().apply(items);
            self.threads.run(work).await?.map_err(|e| self.record_fatal(e))?;
        }
        self.start_upkeep_if_due().await?;
        self.flush_if_due().await
    }

    fn meta(&self) -> SnapshotMeta {
        let applier = self.applier.lock();
        SnapshotMeta {
            last_log_id: applier.applied,
            last_membership: applier.membership.clone(),
        }
    }
}

impl RaftStateMachine<TypeConfig> for StateMachine {
    type SnapshotData = SnapshotData;
    type SnapshotBuilder = Builder;

    async fn applied_state(&mut self) -> Result<(Option<LogId>, StoredMembership), io::Error> {
        let applier = self.shared.applier.lock();
        Ok((applier.applied, applier.membership.clone()))
    }

    async fn apply<S>(&mut self, mut entries: S) -> Result<(), io::Error>
    where
        S: Stream<Item = Result<EntryResponder<TypeConfig>, io::Error>> + Unpin + Send,
    {
        let mut items = Vec::new();
        let mut bytes = 0;
        while let Some(item) = entries.next().await {
            let item = item?;
            bytes += item.0.size();
            items.push(item);
            if items.len() >= self.shared.limits.batch_entries || bytes >= self.shared.limits.batch_bytes {
                bytes = 0;
                self.shared.apply(std::mem::take(&mut items)).await?;
            }
        }
        if items.is_empty() {
            return Ok(());
        }
        self.shared.apply(items).await
    }

    async fn get_snapshot_builder(&mut self) -> Builder {
        Builder {
            shared: self.shared.clone(),
            meta: self.shared.meta(),
        }
    }

    async fn install_snapshot(&mut self, meta: &SnapshotMeta, snapshot: SnapshotData) -> Result<(), io::Error> {
        let staged = match snapshot.0 {
            Content::Staged(staged) => *staged,
            Content::Outgoing(outgoing) => stage_outgoing(&self.shared, outgoing).await?,
            Content::MetadataOnly => return Err(io::Error::other("cannot install a snapshot that has no content")),
        };
        if staged.meta() != *meta {
            return Err(io::Error::other("the snapshot is not the one that was announced"));
        }
        let shared = self.shared.clone();
        let work = move || switch_to_snapshot(&shared, staged);
        self.shared
            .threads
            .run(work)
            .await?
            .map_err(|e| self.shared.record_fatal(e))
    }

    async fn get_current_snapshot(&mut self) -> Result<Option<StateSnapshot>, io::Error> {
        if !self.shared.has_snapshot.load(Ordering::Relaxed) {
            return Ok(None);
        }
        // Nothing is applied while this runs, because openraft calls it from the apply task.
        let meta = self.shared.meta();
        // The receiver will need all later entries, so keep them.
        let hold = self.shared.rebuilds.begin(meta.last_log_id.map_or(0, |id| id.index));
        let (current, scope) = {
            let applier = self.shared.applier.lock();
            let scope = Scope {
                generation: applier.generation.0,
                floor: applier.state.mesh.floor(),
                staging: applier.staging.as_ref().map(|staging| staging.0),
            };
            (applier.current(), scope)
        };
        let limits = &self.shared.limits;
        let outgoing = export(
            self.shared.engine.clone(),
            current,
            scope,
            hold,
            (limits.chunk_bytes, self.shared.threads),
        )
        .await?;
        Ok(Some(Snapshot {
            meta,
            snapshot: SnapshotData(Content::Outgoing(outgoing)),
        }))
    }
}
