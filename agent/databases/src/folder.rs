//! The folder `{dir}` of one run, and the Litestream that uploads its databases.
//!
//! A copy ends once it has many pieces, or the WAL has grown much. Until the next commit has no Litestream to hold the
//! WAL, SQLite's own checkpoint can then empty it. That commit begins the next copy.

mod advice;

use std::{
    collections::{BTreeMap, BTreeSet},
    fs::{self, File},
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
    sync::Arc,
};

use api_client::{Error, Result};
use futures::future::try_join_all;

pub(crate) use self::advice::Advice;
use crate::{
    errors::{on_disk, unavailable, with_disk},
    gate::{ReadStamp, Stamp},
    home::{Home, Scratch},
    layout::{self, Pieces},
    listing::Origin,
    litestream::{Daemon, Litestream},
    names::{FileName, KeyName},
    run::Disk,
    sqlite::WalIndex,
    store::Store,
};

/// A restore fetches every piece. A larger database gets more of them, because a new copy costs more there.
const PIECES_MIN: u64 = 64;
const PIECES_MAX: u64 = 1_000;
const BYTES_FOR_EACH_FURTHER_PIECE: u64 = 32 * 1024;
/// The WAL may grow by the database's size during one copy, or else by this much.
const WAL_GROWTH_MIN: u64 = 16 << 20;

/// The parts that the folders of all keys share.
pub(crate) struct Workshop {
    pub store: Store,
    pub litestream: Litestream,
    pub home: Home,
    pub advice: Advice,
}

impl Workshop {
    /// Writes a database to a new file.
    pub async fn fetch(&self, origin: Origin, to: &Path) -> Result<()> {
        match origin {
            Origin::Put(object) => self.store.download(&object, to).await,
            Origin::Pieces(pieces) => {
                self.litestream
                    .restore(&self.store, pieces, self.home.scratch(), to)
                    .await
            }
        }
    }
}

pub(crate) struct Folder {
    workshop: Arc<Workshop>,
    key: KeyName,
    pub path: PathBuf,
    /// The databases of `--sqlite`, and any others that the store has for this key. Those must not get lost either.
    files: Arc<parking_lot::Mutex<BTreeSet<FileName>>>,
    /// The databases that exist. An open file keeps its number from being used again, so a replaced one is noticed.
    known: BTreeMap<FileName, File>,
    upload: Option<Upload>,
    _scratch: Scratch,
}

/// The Litestream of the present copy.
struct Upload {
    daemon: Daemon,
    databases: BTreeMap<FileName, Sizes>,
}

/// The sizes of one database during a copy, in bytes.
struct Sizes {
    /// 0 once the first piece is uploaded.
    first_piece: u64,
    smallest_wal: u64,
    /// The WAL at the last sync.
    synced_wal: u64,
}

impl Folder {
    pub fn new(workshop: &Arc<Workshop>, key: &KeyName, files: &[FileName]) -> Self {
        let scratch = workshop.home.scratch();
        Self {
            workshop: Arc::clone(workshop),
            key: key.clone(),
            path: scratch.path().join(key.as_str()),
            files: Arc::new(BTreeSet::from_iter(files.iter().cloned()).into()),
            known: BTreeMap::new(),
            upload: None,
            _scratch: scratch,
        }
    }

    fn path_of(&self, file: &FileName) -> PathBuf {
        self.path.join(file.as_str())
    }

    /// Creates the folder, and those inside it in which databases belong.
    pub async fn create(&self) -> Result<()> {
        let paths = Vec::from_iter(self.files.lock().iter().map(|file| self.path_of(file)));
        with_disk("create", &self.path, move |_| {
            paths
                .iter()
                .filter_map(|path| path.parent())
                .try_for_each(fs::create_dir_all)
        })
        .await
    }

    pub fn stamp_reader(&self) -> ReadStamp {
        let folder = self.path.clone();
        let files = Arc::clone(&self.files);
        Arc::new(move || read_stamp(&folder, &files.lock()))
    }

    /// Returns the function that logs the files which will be lost, because they are no databases of `--sqlite`.
    pub fn stray_search(&self) -> impl Fn() + Send + Sync + use<> {
        let workshop = Arc::clone(&self.workshop);
        let key = self.key.clone();
        let path = self.path.clone();
        let files = self.files.lock().clone();
        move || workshop.advice.warn_of_strays(&key, &path, &files)
    }

    /// Takes note of the databases that the service has created.
    ///
    /// Fails if one has gone. A cleaner of `/tmp` or a lost disk looks just like that, and must not empty the store.
    fn find_databases(&mut self) -> Result<()> {
        let files = self.files.lock().clone();
        for file in files {
            let path = self.path_of(&file);
            let found = fs::metadata(&path).ok().map(|found| found.ino());
            if let Some(known) = self.known.get(&file) {
                if known.metadata().ok().map(|known| known.ino()) != found {
                    let detail = format!("{file} was deleted or replaced while the key's process ran");
                    let hint =
                        "let the service change the file only through SQLite, and keep cleaners away from --state-dir";
                    return Err(Error::invalid(detail, hint));
                }
            } else if found.is_some() {
                let opened = File::open(&path).map_err(|error| on_disk("open", &path, &error))?;
                self.known.insert(file, opened);
            }
        }
        Ok(())
    }

    /// Lets a new Litestream read a whole database. Returns the size of its WAL, or `None` if a write has spoiled the reading.
    async fn open(&self, daemon: &Daemon, file: &FileName) -> Result<Option<u64>> {
        let path = self.path_of(file);
        let before = WalIndex::read(&path);
        let bytes = size_of_file(&path) + before.as_ref().map_or(0, WalIndex::bytes);
        daemon.open(&path, bytes).await.map_err(|why| explain(file, &why))?;

        // Its lock cannot keep a fully checkpointed WAL from being overwritten while it reads the pages there.
        let after = WalIndex::read(&path);
        let is_spoiled = before.is_some_and(|before| !after.as_ref().is_some_and(|after| after.continues(&before)));
        Ok((!is_spoiled).then(|| after.as_ref().map_or(0, WalIndex::bytes)))
    }

    /// Uploads all that the databases of a copy have beyond its pieces.
    async fn sync(&self, upload: &mut Upload) -> Result<Pieces> {
        let daemon = &upload.daemon;
        let syncs = upload.databases.iter_mut().map(|(file, sizes)| async move {
            let path = self.path_of(file);
            let wal = WalIndex::read(&path).as_ref().map_or(0, WalIndex::bytes);
            let bytes = std::mem::take(&mut sizes.first_piece) + wal.abs_diff(sizes.synced_wal);
            let pieces = daemon.sync(&path, bytes).await.map_err(|why| explain(file, &why))?;

            sizes.smallest_wal = sizes.smallest_wal.min(wal);
            sizes.synced_wal = wal;
            Result::Ok((file.clone(), pieces))
        });
        Ok(Pieces::from_iter(try_join_all(syncs).await?))
    }

    fn is_full(&self, upload: &Upload, pieces: &Pieces) -> bool {
        let bytes: u64 = upload
            .databases
            .keys()
            .map(|file| size_of_file(&self.path_of(file)))
            .sum();
        let wal_growth: u64 = upload
            .databases
            .values()
            .map(|sizes| sizes.synced_wal - sizes.smallest_wal)
            .sum();
        let pieces_max = (PIECES_MIN + bytes / BYTES_FOR_EACH_FURTHER_PIECE).min(PIECES_MAX);
        pieces.values().sum::<u64>() >= pieces_max || wal_growth >= bytes.max(WAL_GROWTH_MIN)
    }
}

impl Disk for Folder {
    async fn restore(&mut self, file: FileName, origin: Origin) -> Result<()> {
        let path = self.path_of(&file);
        if self.files.lock().insert(file) {
            self.create().await?;
        }
        self.workshop.fetch(origin, &path).await?;
        self.find_databases()
    }

    fn has_databases(&self) -> Result<bool> {
        let files = self.files.lock().clone();
        if !self.known.is_empty() || files.iter().any(|file| self.path_of(file).exists()) {
            return Ok(true);
        }

        match advice::find_stray_database(&self.path, &files) {
            Some(name) => Err(unavailable(
                format!("the service keeps its data in {name:?}, which --sqlite does not name"),
                "give --sqlite the database's path inside {dir}",
            )),
            None => Ok(false),
        }
    }

    async fn upload_whole(&mut self, folder: &object_store::path::Path) -> Result<Option<Pieces>> {
        self.upload = None;
        self.find_databases()?;

        let mut replicas = Vec::new();
        for file in self.known.keys() {
            let path = self.path_of(file);
            self.workshop.advice.warn_of_journal_mode(&self.key, file, &path);
            replicas.push((
                path,
                self.workshop.store.address.replica(&layout::replica(folder, file)),
            ));
        }
        let scratch = self.workshop.home.scratch();
        let mut upload = Upload {
            daemon: self.workshop.litestream.replicate(replicas, scratch).await?,
            databases: BTreeMap::new(),
        };

        for file in self.known.keys() {
            let Some(wal) = self.open(&upload.daemon, file).await? else {
                return Ok(None);
            };
            let sizes = Sizes {
                first_piece: size_of_file(&self.path_of(file)) + wal,
                smallest_wal: wal,
                synced_wal: wal,
            };
            upload.databases.insert(file.clone(), sizes);
        }

        let pieces = self.sync(&mut upload).await?;
        self.upload = Some(upload);
        Ok(Some(pieces))
    }

    async fn upload_changes(&mut self) -> Result<Option<Pieces>> {
        self.find_databases()?;
        let Some(mut upload) = self
            .upload
            .take()
            .filter(|upload| upload.databases.len() == self.known.len())
        else {
            return Ok(None);
        };

        let pieces = self.sync(&mut upload).await?;
        if !self.is_full(&upload, &pieces) {
            self.upload = Some(upload);
        }
        Ok(Some(pieces))
    }
}

/// A folder without any of these databases has no stamp, because the service may be writing to another file.
fn read_stamp(folder: &Path, files: &BTreeSet<FileName>) -> Option<Stamp> {
    let mut stamp = Stamp::new();
    let mut has_database = false;
    for file in files {
        let path = folder.join(file.as_str());
        match fs::metadata(&path) {
            Ok(found) => {
                has_database = true;
                stamp.extend(found.ino().to_be_bytes());
                stamp.extend(WalIndex::read(&path)?.0);
            }
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => stamp.push(0),
            Err(_) => return None,
        }
    }
    has_database.then_some(stamp)
}

fn size_of_file(path: &Path) -> u64 {
    fs::metadata(path).map_or(0, |found| found.len())
}

fn explain(file: &FileName, why: &str) -> Error {
    let hint = if why.contains("locked") || why.contains("enable wal") {
        "let the service use `PRAGMA journal_mode = WAL`, short write transactions and no exclusive locking mode"
    } else {
        ""
    };
    unavailable(format!("cannot upload {file}: {why}"), hint)
}
