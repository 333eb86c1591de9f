//! The interface for an agent: its store, and the beginning of each run of a key.

use std::{
    collections::BTreeSet,
    fs,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use parking_lot::{Mutex, RwLock};
use tokio::{sync::Notify, time::Instant};

use crate::{
    Bind, Claim, Error, ErrorKind, FileName, KeyFolder, KeyName, OnSync, Result, RunProgram, Store, User,
    cache::{Cache, Slot},
    capture::{Folder, Watcher},
    error::OnDisk as _,
    history::{Chain, Pieces, State, explain_damage},
    identity::Identity,
    layout::{Order, PieceName},
    legacy::OldKey,
    off_runtime, orders,
    restore::restore,
    run::Run,
    syncer::Local,
    tree::{BLOCK_BYTES, Tree},
};

/// The choices of one agent.
pub struct Settings {
    /// The store of `--store`.
    pub store: Store,
    /// The namespace of the keys.
    pub user: User,
    /// Asks the mesh for the namespace's store.
    pub bind: Bind,
    /// The place for this namespace's local folders.
    pub folder: PathBuf,
    /// The files and folders that stay behind.
    pub excluded: Vec<FileName>,
    /// The files whose folders must exist when a process starts.
    pub expected: Vec<FileName>,
    /// The period in which every state is kept. The store remembers it for the agents that are given none.
    pub history: Option<Duration>,
    /// The longest time for which output waits for a store that makes no progress.
    pub patience: Duration,
    /// Runs Litestream for a key that 0.5.0 has stored.
    pub run_program: RunProgram,
}

/// The folders of all keys of one agent.
pub struct Folders {
    pub(crate) store: Store,
    pub(crate) identity: Identity,
    pub(crate) cache: Arc<Cache>,
    pub(crate) history: Option<Duration>,
    patience: Duration,
    pub(crate) run_program: RunProgram,
    /// The latest orders that a final piece is known to have taken. Their objects only wait for their deletion.
    pub(crate) taken: Mutex<BTreeSet<Order>>,
    pub(crate) has_taken: Notify,
    watcher: Arc<Watcher>,
    excluded: Arc<[FileName]>,
    expected: Vec<FileName>,
}

/// A run that has its number, and all that it has learnt on the way.
pub(crate) struct Beginning {
    pub run: Run,
    pub pieces: Pieces,
    pub orders: Vec<Order>,
    /// Present if the key has no piece, and 0.5.0 has stored it.
    pub old: Option<OldKey>,
}

/// A folder on this machine that has the state of a piece.
struct Reusable {
    folder: Folder,
    piece: PieceName,
    chain: Chain,
}

impl Beginning {
    fn has_errand(&self) -> bool {
        !self.orders.is_empty() || self.old.is_some()
    }
}

impl Folders {
    /// Checks that the store is the namespace's. A store that is away now does not keep an agent from starting.
    ///
    /// # Errors
    /// The local folder cannot be used, or the store and the namespace do not belong together.
    pub async fn open(settings: Settings) -> Result<Arc<Self>> {
        let watcher = Watcher::start().map_err(|error| {
            let hint = "raise fs.inotify.max_user_instances, or `ulimit -n`";
            Error::new(ErrorKind::Invalid, format!("cannot watch files: {error}"), hint)
        })?;
        let folders = Self::with_watcher(settings, watcher)?;

        match folders.identity.check().await {
            Err(error) if error.kind() == ErrorKind::Store => {
                tracing::warn!(
                    why = error.detail(),
                    hint = error.hint(),
                    "no key can start until the store works"
                );
            }
            checked => checked?,
        }
        Ok(folders)
    }

    pub(crate) fn with_watcher(settings: Settings, watcher: Arc<Watcher>) -> Result<Arc<Self>> {
        Ok(Arc::new(Self {
            identity: Identity::new(settings.store.clone(), settings.user, settings.bind),
            store: settings.store,
            cache: Cache::open(&settings.folder)?,
            history: settings.history,
            patience: settings.patience,
            run_program: settings.run_program,
            taken: Mutex::default(),
            has_taken: Notify::new(),
            watcher,
            excluded: settings.excluded.into(),
            expected: settings.expected,
        }))
    }

    /// Returns true if the store responds, but has refused the last deletion.
    #[must_use]
    pub fn refuses_deletions(&self) -> bool {
        self.store.refuses_deletions()
    }

    /// Brings a key's folder to this machine, for one run of its process. The key's last run here must have ended.
    ///
    /// # Errors
    /// The store or the local disk fails, the key's copy is damaged, or the claim has ended.
    pub async fn wake(self: &Arc<Self>, key: &KeyName, claim: &Claim, on_sync: &OnSync) -> Result<KeyFolder> {
        let release = self.identity.next_release();
        let woken = async {
            let (beginning, disk) = tokio::join!(self.begin(key, claim), self.look_at_disk(key));
            let mut beginning = beginning?;
            let (slot, kept) = match disk {
                Ok(disk) => disk,
                Err(error) => return Err(self.give_up(&beginning.run, error).await),
            };
            if let Err(error) = slot.forget() {
                return Err(self.give_up(&beginning.run, error).await);
            }

            if beginning.has_errand() {
                self.do_errand(beginning).await?;
                // Further orders get an errand of their own, and their commands wait for that.
                beginning = self.begin(key, claim).await?;
            }

            let Beginning { mut run, pieces, .. } = beginning;
            match self.fetch(&mut run, pieces, slot, kept).await {
                Ok(local) => Ok(KeyFolder::new(run, local, self.patience, Arc::clone(on_sync), release)),
                Err(error) => Err(self.give_up(&run, error).await),
            }
        };
        woken.await.inspect_err(|error| on_sync(Err(error)))
    }

    /// Takes the orders that wait for a key, without a process. The key's last run here must have ended.
    ///
    /// # Errors
    /// The store or the local disk fails, the key's copy is damaged, or the claim has ended.
    pub async fn take_orders(&self, key: &KeyName, claim: &Claim, on_sync: &OnSync) -> Result<()> {
        let began = Instant::now();
        let taken = async {
            let beginning = self.begin(key, claim).await?;
            if beginning.has_errand() {
                return self.do_errand(beginning).await;
            }
            beginning.run.leave_no_trace().await;
            Ok(())
        };
        let result = taken.await;
        on_sync(result.as_ref().map(|()| began.elapsed()));
        result
    }

    /// Follows rules 1 and 2 of a [run](crate::run), and finds the key's orders and its data of 0.5.0.
    async fn begin(&self, key: &KeyName, claim: &Claim) -> Result<Beginning> {
        let store = &self.store;
        let (checked, pieces, orders) = tokio::join!(
            self.identity.check(),
            Pieces::list(store, key),
            orders::of_key(store, key)
        );
        checked?;
        let pieces = pieces?;
        let mut orders = orders?;

        let run = Run::begin(store, key, claim, &pieces).await?;

        let mut old = None;
        if pieces.head.is_none() {
            // The command that creates a key does not wait for its owner. It writes its order, and then looks for a
            // reservation. So one of the two sides sees the other.
            (orders, old) = tokio::try_join!(orders::of_key(store, key), OldKey::find(store, key))?;
        }
        orders.retain(|order| !self.taken.lock().contains(order));
        Ok(Beginning {
            run,
            pieces,
            orders,
            old,
        })
    }

    /// Ends a run that cannot go on, and returns its error for people.
    pub(crate) async fn give_up(&self, run: &Run, error: Error) -> Error {
        // The requests that wait must learn the cause in time.
        if error.kind() != ErrorKind::Store {
            run.leave_no_trace().await;
        }
        explain_damage(&self.store, &run.key, error).await
    }

    /// Follows rule 3 of a [run](crate::run).
    async fn fetch(&self, run: &mut Run, mut pieces: Pieces, slot: Arc<Slot>, kept: Option<Reusable>) -> Result<Local> {
        let folder = match kept.filter(|kept| Some(kept.piece) == pieces.head) {
            Some(kept) => {
                run.chain = kept.chain;
                kept.folder
            }
            None => {
                let state = State::of_head(&self.store, &run.key, &mut pieces).await?;
                run.chain = state.chain;

                let bytes = state.tree.size().blocks * BLOCK_BYTES;
                let stale_slot = Arc::clone(&slot);
                off_runtime(move || stale_slot.clear(bytes)).await?;

                let tree = restore(&self.store, &run.key, state, &slot.dir()).await?;
                self.folder_in(&slot, tree)?
            }
        };

        let local = Local {
            folder: Arc::new(RwLock::new(folder)),
            slot,
        };
        let dir = local.slot.dir();
        let expected = self.expected.clone();
        let prepare = move |folder: &mut Folder| {
            // A new folder gets its watches before a process can open anything in it.
            if folder.has_news() {
                folder.is_unchanged()?;
            }
            expected.iter().try_for_each(|file| create_parents(&dir, file))
        };
        local.with(prepare).await?;
        Ok(local)
    }

    /// Takes a slot, with the folder that it has kept if that is unchanged. Another machine may have written since.
    async fn look_at_disk(self: &Arc<Self>, key: &KeyName) -> Result<(Arc<Slot>, Option<Reusable>)> {
        let slot = self.take_slot(key).await?;
        let this = Arc::clone(self);
        off_runtime(move || {
            let reusable = this.find_reusable(&slot);
            Ok((slot, reusable))
        })
        .await
    }

    /// Returns `None` if the slot has no folder, or if its folder has changed or cannot be read. It blocks.
    fn find_reusable(&self, slot: &Slot) -> Option<Reusable> {
        let kept = slot.kept()?;
        let mut folder = self.folder_in(slot, kept.tree).ok()?;
        folder.owe(kept.proof);

        let is_unchanged = folder.is_unchanged().ok()?;
        is_unchanged.then_some(Reusable {
            folder,
            piece: kept.piece,
            chain: kept.chain,
        })
    }

    pub(crate) async fn take_slot(&self, key: &KeyName) -> Result<Arc<Slot>> {
        let cache = Arc::clone(&self.cache);
        let key = key.clone();
        off_runtime(move || cache.take(&key)).await.map(Arc::new)
    }

    pub(crate) fn folder_in(&self, slot: &Slot, tree: Tree) -> Result<Folder> {
        Folder::new(&slot.dir(), slot.path(), tree, &self.excluded, &self.watcher)
    }
}

/// Creates the folders on the way to a file. It stops at a link, which the key's process may have pointed out of `dir`.
fn create_parents(dir: &Path, file: &FileName) -> Result<()> {
    let mut path = dir.to_owned();
    for part in file.parent().as_path() {
        path.push(part);
        match path.symlink_metadata() {
            Ok(found) if found.is_dir() => {}
            Ok(_) => break,
            Err(_) => fs::create_dir(&path).on_disk("create", &path)?,
        }
    }
    Ok(())
}
