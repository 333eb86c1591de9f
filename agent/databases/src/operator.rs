//! The work of `mesh databases`. It needs only the store, so it also works if the mesh is lost.

mod local_database;

use std::{
    collections::{BTreeMap, BTreeSet},
    fs::{self, File},
    pin::pin,
    sync::Arc,
    time::{Duration, SystemTime},
};

use api_client::Result;
use futures::{StreamExt as _, TryStreamExt as _};
use object_store::ObjectMeta;
use tokio::time::sleep;

pub use self::local_database::LocalDatabase;
use crate::{
    errors::{not_found, on_disk, unavailable},
    folder::{Advice, Workshop},
    home::Home,
    layout::{self, KEYS, PUTS, Role},
    listing::{Listing, Origin, read_puts},
    litestream::Litestream,
    names::{FileName, KeyName},
    programs::Children,
    store::Store,
    users,
};

/// A running key replaces its copy from time to time, and deletes the one that a reader has chosen.
const FETCHES_MAX: usize = 10;
const LOOK_FOR_PUT_EVERY: Duration = Duration::from_millis(250);
/// One page of an S3 listing, so that a put costs no more in a store with many keys.
const SAMPLE_OBJECTS: usize = 1_000;

/// One database of one key.
pub struct StoredDatabase {
    /// The key.
    pub key: KeyName,
    /// The database's path inside `{dir}`.
    pub file: FileName,
    /// Its size in the store, where it is compressed.
    pub bytes: u64,
    /// The time of its last upload. Each start of the key uploads it too.
    pub written_at: SystemTime,
    /// True if an operator has put it in, and no run has taken it yet.
    pub is_waiting: bool,
}

/// Lists the databases of all keys, in the order of the keys' names.
///
/// # Errors
/// The store fails.
pub async fn list(store: &Store) -> Result<Vec<StoredDatabase>> {
    // A put is deleted only after a copy has taken its place, so this order misses neither.
    let mut puts = store.list(&PUTS.into()).await?;
    puts.sort_by(|a, b| a.location.cmp(&b.location));

    let mut listings = BTreeMap::<KeyName, Listing>::new();
    let mut objects = pin!(store.walk(&KEYS.into()));
    while let Some(object) = objects.try_next().await? {
        if let Some((key, copy, role)) = layout::read_key_object(&object.location) {
            listings.entry(key).or_default().add(copy, role, object);
        }
    }

    let mut databases = BTreeMap::new();
    for (key, listing) in &listings {
        for (file, pieces) in listing.source().iter().flat_map(|(_, copy)| &copy.pieces) {
            databases.insert((key.clone(), file.clone()), (Vec::from_iter(pieces.values()), false));
        }
    }
    for object in &puts {
        if let Some((key, _, file)) = layout::read_put(&object.location) {
            databases.insert((key, file), (vec![object], true));
        }
    }
    Ok(databases
        .into_iter()
        .map(|((key, file), (objects, is_waiting))| StoredDatabase {
            key,
            file,
            bytes: objects.iter().map(|object| object.size).sum(),
            written_at: last_change(&objects),
            is_waiting,
        })
        .collect())
}

fn last_change(objects: &[&ObjectMeta]) -> SystemTime {
    let times = objects.iter().map(|object| SystemTime::from(object.last_modified));
    times.max().unwrap_or(SystemTime::UNIX_EPOCH)
}

/// Returns the names of a key's databases, even if they are damaged.
///
/// # Errors
/// The store fails.
pub async fn files_of(store: &Store, key: &KeyName) -> Result<Vec<FileName>> {
    let mut files = Vec::from_iter(read_puts(store, key).await?.into_iter().map(|put| put.file));
    files.extend(Listing::read(store, key).await?.files().cloned());
    files.sort();
    files.dedup();
    Ok(files)
}

/// Returns the names under which agents have stored databases, judged by a sample of the keys.
///
/// # Errors
/// The store fails.
pub async fn usual_files(store: &Store) -> Result<Vec<FileName>> {
    let mut files = BTreeSet::new();
    let mut objects = pin!(store.walk(&KEYS.into()).take(SAMPLE_OBJECTS));
    while let Some(object) = objects.try_next().await? {
        if let Some((_, _, Role::Piece(file, _))) = layout::read_key_object(&object.location) {
            files.insert(file);
        }
    }
    Ok(Vec::from_iter(files))
}

/// Restores a key's database with every write that was acknowledged before this call. Returns an open, nameless file.
///
/// # Errors
/// The key has no such database, its copy is damaged, or the store or Litestream fails.
pub async fn get(store: &Store, key: &KeyName, file: &FileName) -> Result<File> {
    let home = Home::create(&std::env::temp_dir())?;
    let workshop = Workshop {
        store: store.clone(),
        litestream: Litestream::find(Arc::new(Children), home.scratch()).await?,
        home,
        advice: Advice::default(),
    };

    let mut fetches = 0;
    loop {
        let puts = read_puts(store, key).await?;
        let listing = Listing::read(store, key).await?;
        // No deletion had begun during the listing, if a later one still has the same source.
        let fetched = if is_still_source(&listing, store, key).await? {
            fetch(&workshop, listing.origins(store, key, &puts).await, file).await
        } else {
            Err(unavailable("the key's copy keeps changing", "try again"))
        };

        fetches += 1;
        if fetched.is_ok()
            || fetches == FETCHES_MAX
            || (puts.is_empty() && is_still_source(&listing, store, key).await?)
        {
            return fetched;
        }
    }
}

async fn is_still_source(earlier: &Listing, store: &Store, key: &KeyName) -> Result<bool> {
    let later = Listing::read(store, key).await?;
    Ok(earlier.source().map(|(id, _)| id) == later.source().map(|(id, _)| id))
}

async fn fetch(workshop: &Workshop, origins: Result<BTreeMap<FileName, Origin>>, file: &FileName) -> Result<File> {
    let origin = origins?.remove(file).ok_or_else(|| {
        let hint = "`mesh databases list` shows the keys and their databases";
        not_found(format!("the key has no database {file}"), hint)
    })?;

    let scratch = workshop.home.scratch();
    fs::create_dir(scratch.path()).map_err(|error| on_disk("create", scratch.path(), &error))?;
    let path = scratch.path().join("database");
    workshop.fetch(origin, &path).await?;
    File::open(&path).map_err(|error| on_disk("open", &path, &error))
}

/// A database that waits in the store for its key's next run.
pub struct WaitingPut {
    store: Store,
    key: KeyName,
    path: object_store::path::Path,
    /// False if no run of the key can be using another database, so that the put is in effect already.
    pub may_be_running: bool,
}

/// Uploads a database that replaces the key's present one. The key's owner restarts its process to take it.
///
/// # Errors
/// The file cannot be read, or the store fails.
pub async fn put(store: &Store, key: &KeyName, file: &FileName, from: &LocalDatabase) -> Result<WaitingPut> {
    let number = read_puts(store, key).await?.last().map_or(1, |put| put.number + 1);
    let path = layout::put(key, number, file);
    store.upload(from.path(), &path).await?;

    // A run reserves its number, and then looks for puts.
    let may_be_running = Listing::read(store, key).await?.highest_run > 0;
    Ok(WaitingPut {
        store: store.clone(),
        key: key.clone(),
        path,
        may_be_running,
    })
}

impl WaitingPut {
    /// Waits until a run has taken the database. The caller limits the time.
    pub async fn until_taken(&self) {
        loop {
            let puts = read_puts(&self.store, &self.key).await;
            if puts.is_ok_and(|puts| puts.iter().all(|put| put.object.location != self.path)) {
                return;
            }
            sleep(LOOK_FOR_PUT_EVERY).await;
        }
    }
}

/// Returns the name of the namespace that uses the store.
///
/// # Errors
/// The store fails.
pub async fn user(store: &Store) -> Result<Option<String>> {
    let records = users::list(store).await?;
    Ok(records.first().map(|record| users::namespace_of(record).to_owned()))
}

/// Lets the next agent that starts become the store's user. All databases stay.
///
/// # Errors
/// The store fails.
pub async fn release(store: &Store) -> Result<()> {
    store.delete(users::list(store).await?).await
}
