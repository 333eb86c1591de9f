//! The interface for an agent: its store, and the databases of each run of a key's process.

use std::{
    collections::BTreeSet,
    fs,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use api_client::{Error, Result};
use futures::{StreamExt as _, TryStreamExt as _};
use tokio::{
    sync::OnceCell,
    time::{Instant, timeout, timeout_at},
};

use crate::{
    errors::{may_pass, unavailable, with_disk},
    folder::{Advice, Folder, Workshop},
    gate::Gate,
    home::Home,
    layout::{self, PUTS},
    litestream::Litestream,
    names::{FileName, KeyName},
    programs::Programs,
    run::{Claim, Run},
    store::Store,
    syncer::{OnSync, Syncer},
    users::User,
};

/// One look at the store finds at most this many puts. The others follow once those have been taken.
const PUTS_AT_ONCE: usize = 1_000;
const LOOK_FOR_STRAYS_EVERY: Duration = Duration::from_secs(5);
/// The time for deleting needless objects at the end of a run.
const TIDY_UP_WITHIN: Duration = Duration::from_secs(2);

/// The choices of one agent.
pub struct Settings {
    /// The store of `--store`.
    pub store: Store,
    /// The databases of `--sqlite`.
    pub files: Vec<FileName>,
    /// The namespace of the keys.
    pub user: User,
    /// The place for the local folders.
    pub state_folder: PathBuf,
    /// The longest time for which output waits for the store.
    pub patience: Duration,
    /// Starts Litestream.
    pub programs: Arc<dyn Programs>,
}

/// The databases of all keys of one agent.
pub struct Databases {
    workshop: Arc<Workshop>,
    files: Vec<FileName>,
    user: User,
    /// Set once the store has accepted the user.
    registration: OnceCell<()>,
    patience: Duration,
}

impl Databases {
    /// Checks Litestream and the store's user. A store that is away now does not keep an agent from starting.
    ///
    /// # Errors
    /// Litestream is missing or too old, the local folder cannot be created, or another namespace uses the store.
    pub async fn open(settings: Settings) -> Result<Arc<Self>> {
        let home = Home::create(&settings.state_folder)?;
        let litestream = Litestream::find(settings.programs, home.scratch()).await?;
        let databases = Self {
            workshop: Arc::new(Workshop {
                store: settings.store,
                litestream,
                home,
                advice: Advice::default(),
            }),
            files: settings.files,
            user: settings.user,
            registration: OnceCell::new(),
            patience: settings.patience,
        };

        match databases.check_user().await {
            Err(error) if may_pass(&error) => {
                tracing::warn!(
                    why = error.detail(),
                    hint = error.hint(),
                    "no key can start until the store works"
                );
            }
            checked => checked?,
        }
        Ok(Arc::new(databases))
    }

    async fn check_user(&self) -> Result<()> {
        let store = &self.workshop.store;
        if self.registration.initialized() {
            return self.user.check(store).await;
        }
        self.user.register(store).await?;
        self.registration.set(()).ok();
        Ok(())
    }

    /// Prepares one run of a key, and touches nothing yet. The key's last run on this agent must have ended.
    pub fn for_run(self: &Arc<Self>, key: &KeyName, claim: Claim, on_sync: OnSync) -> KeyDatabases {
        let folder = Folder::new(&self.workshop, key, &self.files);
        let gate = Gate::new(Arc::clone(&claim), folder.stamp_reader(), self.patience);
        let run = Run::new(self.workshop.store.clone(), key.clone(), claim, folder);
        KeyDatabases {
            all: Arc::clone(self),
            key: key.clone(),
            syncer: Syncer { run, gate, on_sync },
            has_served: false,
        }
    }

    /// Returns the keys for which an operator has put a database in. Each needs a new run.
    ///
    /// # Errors
    /// The store cannot be listed.
    pub async fn keys_with_puts(&self) -> Result<BTreeSet<KeyName>> {
        let objects = self.workshop.store.walk(&PUTS.into()).take(PUTS_AT_ONCE);
        let objects: Vec<_> = objects.try_collect().await?;
        let puts = objects.iter().filter_map(|object| layout::read_put(&object.location));
        Ok(puts.map(|(key, ..)| key).collect())
    }
}

/// The databases of one run of a key's process. Call the methods in their order here. Dropping this removes `{dir}`.
pub struct KeyDatabases {
    all: Arc<Databases>,
    key: KeyName,
    syncer: Syncer<Folder>,
    /// True from the first copy on. The changes of a process that has failed to start are not stored.
    has_served: bool,
}

impl KeyDatabases {
    /// Returns the folder for `{dir}`.
    #[must_use]
    pub fn folder(&self) -> &Path {
        &self.syncer.run.disk.path
    }

    /// Returns the gate at which all output of the process must wait.
    #[must_use]
    pub fn gate(&self) -> Gate {
        self.syncer.gate.clone()
    }

    /// Brings the key's databases into the folder. Call it before the process starts.
    ///
    /// # Errors
    /// The store or the local disk fails, or the key's copy is damaged.
    pub async fn restore(&mut self) -> Result<()> {
        let run = &mut self.syncer.run;
        let restored = async {
            run.disk.create().await?;
            self.all.check_user().await?;
            run.restore().await
        };
        restored.await.inspect_err(|error| (self.syncer.on_sync)(Err(error)))
    }

    /// Uploads the run's first copy. Call it once the process is healthy, and before its first request.
    ///
    /// # Errors
    /// The store, the local disk or Litestream fails.
    pub async fn begin_serving(&mut self) -> Result<()> {
        self.syncer.sync().await?;
        self.has_served = true;
        Ok(())
    }

    /// Stores the commits while the process runs. Returns only if the process must be killed.
    pub async fn keep_stored(&mut self) -> Error {
        let look_for_strays = self.syncer.run.disk.stray_search();
        let advise = async {
            loop {
                look_for_strays();
                tokio::time::sleep(LOOK_FOR_STRAYS_EVERY).await;
            }
        };
        tokio::select! {
            error = self.syncer.keep_syncing() => error,
            never = advise => never,
        }
    }

    /// Stores the last commits within a time. Call it after the process has exited.
    ///
    /// # Errors
    /// They may not be stored. The folder is then kept, and the error names its place.
    pub async fn finish(mut self, within: Duration) -> Result<()> {
        if self.has_served {
            self.syncer.run.disk.stray_search()();
            if let Err(error) = self.last_sync(within).await {
                return Err(self.keep_folder(&error).await);
            }
        }
        timeout(TIDY_UP_WITHIN, self.syncer.run.tidy_up()).await.ok();
        Ok(())
    }

    async fn last_sync(&mut self, within: Duration) -> Result<()> {
        let deadline = Instant::now() + within;
        let mut failure = unavailable(format!("the store has not confirmed them within {within:?}"), "");
        // Litestream may have died, and the second attempt starts another.
        for _ in 0..2 {
            match timeout_at(deadline, self.syncer.sync()).await {
                Ok(Ok(())) => return Ok(()),
                Ok(Err(error)) => failure = error,
                Err(_) => break,
            }
        }
        Err(failure)
    }

    /// Each key keeps only its last such folder.
    async fn keep_folder(&self, error: &Error) -> Error {
        let kept = self
            .all
            .workshop
            .home
            .path()
            .with_file_name("unsaved")
            .join(self.key.as_str());
        let folder = self.folder().to_owned();
        let moved = with_disk("create", &kept, move |kept| {
            fs::remove_dir_all(kept).ok();
            fs::create_dir_all(kept)?;
            fs::rename(folder, kept)
        });
        let place = match moved.await {
            Ok(()) => format!("What was left of its folder is in {}", kept.display()),
            Err(_) => "Its folder could not be kept".to_owned(),
        };
        let why = error.detail();
        unavailable(
            format!("a key's last commits may not be stored, but no acknowledged write is lost: {why}. {place}"),
            error.hint(),
        )
    }
}
