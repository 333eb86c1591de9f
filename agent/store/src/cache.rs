//! The folders on this machine: those of the awake keys, and a bounded number of sleeping ones. Everything here blocks.
//!
//! ```text
//! HASH.N/         a *slot*, which its user keeps locked. N is 0, unless another process has that one
//! HASH.N/dir/     `{dir}`
//! HASH.N/tree     while the key sleeps: the state of `dir`, with its hashes and stamps
//! HASH.N/note     while the key sleeps: the key, and the piece that has this state. Without it, the slot is rubbish
//! unsaved/KEY/    a folder whose last changes could not be stored
//! .trash-NONCE/   a folder that is being removed
//! ```
//!
//! A slot is named by its key's hash, because every user of the machine can see `{dir}` among a process's arguments, and a
//! key may be a secret. A key's process gets only `{dir}`, so all of the agent's own files lie beside that.
//!
//! The agents of one namespace on one machine share these, so a folder outlasts a deploy.

use std::{
    collections::HashMap,
    fs::{self, DirBuilder, File, Permissions, TryLockError},
    io,
    os::unix::fs::{DirBuilderExt as _, MetadataExt as _, PermissionsExt as _},
    path::{Path, PathBuf},
    sync::Arc,
    time::{Duration, SystemTime},
};

use parking_lot::Mutex;
use rustix::fs::statvfs;
use serde::{Deserialize, Serialize};

use crate::{
    KeyName, Result,
    capture::Sweep,
    error::OnDisk as _,
    history::Chain,
    layout::PieceName,
    piece::{Audience, Reader, Records, seal, unseal},
    tree::Tree,
};

const DIR: &str = "dir";
const TREE: &str = "tree";
const NOTE: &str = "note";
const UNSAVED: &str = "unsaved";
const TRASH: &str = ".trash-";
const SLOTS_OF_KEY_MAX: usize = 100;

const SLEEPERS_MAX: usize = 10_000;
/// Sleeping folders take at most this part of the disk, and leave it free too, up to the size below.
const SHARE_OF_DISK: u64 = 10;
const FREE_BYTES_ENOUGH: u64 = 5 << 30;

pub(crate) struct Cache {
    root: PathBuf,
    /// The sleeping folders by their slots. The folders of other agents are known only from the last [`Cache::scan`].
    sleepers: Mutex<HashMap<PathBuf, Sleeper>>,
}

/// The folder of a sleeping key.
#[derive(Clone)]
pub(crate) struct Sleeper {
    pub key: KeyName,
    pub piece: PieceName,
    path: PathBuf,
    bytes: u64,
    since: SystemTime,
}

#[derive(Serialize, Deserialize)]
struct Note {
    /// Two keys may have one hash.
    key: String,
    piece: String,
    chain_pieces: u64,
    chain_bytes: u64,
    bytes: u64,
    /// The kernel's boot id. The folder was never synced, so after a reboot its files may differ from their stamps.
    boot: String,
    seed: u64,
}

fn boot_id() -> io::Result<String> {
    fs::read_to_string("/proc/sys/kernel/random/boot_id")
}

fn create_private(path: &Path) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(path)
}

impl Cache {
    pub fn open(root: &Path) -> Result<Arc<Self>> {
        let open = || {
            create_private(root)?;
            fs::set_permissions(root, Permissions::from_mode(0o700))?;
            root.canonicalize()
        };
        Ok(Arc::new(Self {
            root: open().on_disk("create", root)?,
            sleepers: Mutex::default(),
        }))
    }

    /// Finds the sleeping folders, and removes what killed processes have left.
    pub fn scan(&self) {
        let mut sleepers = HashMap::new();
        for path in paths_in(&self.root) {
            if let Some(sleeper) = Sleeper::read(&path) {
                sleepers.insert(path, sleeper);
            } else if is_trash(&path) {
                remove(&path);
            } else if is_slot(&path) {
                self.remove_slot_if(&path, |sleeper| sleeper.is_none());
            }
        }
        *self.sleepers.lock() = sleepers;
    }

    pub fn sleepers(&self) -> Vec<Sleeper> {
        self.sleepers.lock().values().cloned().collect()
    }

    /// Removes a sleeping folder, unless a run has had it since.
    pub fn remove(&self, sleeper: &Sleeper) {
        self.sleepers.lock().remove(&sleeper.path);
        self.remove_slot_if(&sleeper.path, |now| now.is_some_and(|now| now.piece == sleeper.piece));
    }

    fn remove_slot_if(&self, path: &Path, is_needless: impl Fn(Option<Sleeper>) -> bool) {
        let trash = match lock(path) {
            Ok(Some(_lock)) if is_needless(Sleeper::read(path)) => self.move_to_trash(path),
            // The next scan tries again.
            Ok(_) | Err(_) => return,
        };
        if let Ok(trash) = trash {
            remove(&trash);
        }
    }

    fn move_to_trash(&self, path: &Path) -> io::Result<PathBuf> {
        let trash = self.root.join(format!("{TRASH}{:016x}", rand::random::<u64>()));
        fs::rename(path, &trash).map(|()| trash)
    }

    /// Removes the folders that have slept longest, until the rest is within its bounds and leaves this much more free.
    pub fn make_room(&self, wanted_bytes: u64) {
        let Ok(disk) = statvfs(&self.root) else { return };
        let share = disk.f_blocks * disk.f_frsize / SHARE_OF_DISK;
        let lacking = (share.min(FREE_BYTES_ENOUGH) + wanted_bytes).saturating_sub(disk.f_bavail * disk.f_frsize);

        let known = self.sleepers.lock();
        let mut count = known.len();
        let mut bytes: u64 = known.values().map(|sleeper| sleeper.bytes).sum();
        drop(known);

        let bytes_max = share.min(bytes.saturating_sub(lacking));
        if count <= SLEEPERS_MAX && bytes <= bytes_max {
            return;
        }

        let mut sleepers = self.sleepers();
        sleepers.sort_by_key(|sleeper| sleeper.since);
        for sleeper in sleepers {
            if count <= SLEEPERS_MAX && bytes <= bytes_max {
                break;
            }
            self.remove(&sleeper);
            count = count.saturating_sub(1);
            bytes = bytes.saturating_sub(sleeper.bytes);
        }
    }

    /// Lists the keys that have an unsaved folder, each with its age.
    pub fn unsaved(&self) -> Vec<(KeyName, Duration)> {
        let entries = fs::read_dir(self.root.join(UNSAVED)).into_iter().flatten().flatten();
        Vec::from_iter(entries.filter_map(|entry| {
            let age = entry.metadata().ok()?.modified().ok()?.elapsed().unwrap_or_default();
            Some((KeyName::parse(entry.file_name().to_str()?)?, age))
        }))
    }

    pub fn remove_unsaved(&self, key: &KeyName) {
        remove(&self.root.join(UNSAVED).join(key.segment()));
    }

    /// Locks a slot for a run.
    pub fn take(self: &Arc<Self>, key: &KeyName) -> Result<Slot> {
        for number in 0..SLOTS_OF_KEY_MAX {
            let path = self.root.join(format!("{}.{number}", key.hash_text()));
            create_private(&path).on_disk("create", &path)?;
            if let Some(lock) = lock(&path).on_disk("lock", &path)? {
                self.sleepers.lock().remove(&path);
                return Ok(Slot {
                    cache: Arc::clone(self),
                    key: key.clone(),
                    path,
                    _lock: lock,
                });
            }
        }
        Err(io::ErrorKind::ResourceBusy).on_disk("lock a folder in", &self.root)
    }
}

/// Returns `None` if another process has the slot, or has just removed it.
fn lock(path: &Path) -> io::Result<Option<File>> {
    let folder = match File::open(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        folder => folder?,
    };
    match folder.try_lock() {
        Err(TryLockError::WouldBlock) => return Ok(None),
        locked => locked?,
    }
    let inode = folder.metadata()?.ino();
    Ok(path.metadata().is_ok_and(|now| now.ino() == inode).then_some(folder))
}

/// Lists a folder, as far as it can be read.
fn paths_in(folder: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    let entries = fs::read_dir(folder).into_iter().flatten().flatten();
    entries.map(|entry| entry.path())
}

fn is_trash(path: &Path) -> bool {
    let name = path.file_name().unwrap_or_default();
    name.as_encoded_bytes().starts_with(TRASH.as_bytes())
}

fn is_slot(path: &Path) -> bool {
    let hash = path.file_stem().unwrap_or_default().as_encoded_bytes();
    hash.len() == 16 && hash.iter().all(u8::is_ascii_hexdigit)
}

fn read_note(slot: &Path) -> Option<Note> {
    serde_json::from_slice(&fs::read(slot.join(NOTE)).ok()?).ok()
}

impl Sleeper {
    fn read(path: &Path) -> Option<Self> {
        let note = read_note(path)?;
        Some(Self {
            key: KeyName::parse(&note.key)?,
            piece: PieceName::parse(&note.piece)?,
            path: path.to_owned(),
            bytes: note.bytes,
            since: path.join(NOTE).metadata().ok()?.modified().ok()?,
        })
    }
}

/// Calls `visit` for all below a folder, and for each folder before it is listed.
fn walk(top: &Path, mut visit: impl FnMut(&Path, &fs::Metadata)) {
    let mut paths = vec![top.to_owned()];
    while let Some(path) = paths.pop() {
        let Ok(found) = path.symlink_metadata() else { continue };
        visit(&path, &found);
        if found.is_dir() {
            paths.extend(paths_in(&path));
        }
    }
}

/// Removes a folder, even if a program has made parts of it read-only.
fn remove(path: &Path) {
    if fs::remove_dir_all(path).is_ok() || !path.exists() {
        return;
    }
    walk(path, |path, found| {
        if found.is_dir() {
            // The removal reports what this has not cured.
            fs::set_permissions(path, Permissions::from_mode(0o700)).ok();
        }
    });
    if let Err(error) = fs::remove_dir_all(path)
        && path.exists()
    {
        // The folder's own name may be that of a secret key.
        let parent = path.parent().unwrap_or(Path::new(""));
        tracing::warn!(parent = %parent.display(), %error, "cannot remove a folder");
    }
}

/// Removes all that is in a folder.
pub(crate) fn empty(path: &Path) -> Result<()> {
    for entry in fs::read_dir(path).on_disk("read", path)?.flatten() {
        if fs::remove_file(entry.path()).is_err() {
            remove(&entry.path());
        }
    }
    Ok(())
}

/// The place of one run's folder. Dropping it removes the folder, unless that has been [kept](Slot::keep).
pub(crate) struct Slot {
    pub cache: Arc<Cache>,
    key: KeyName,
    path: PathBuf,
    _lock: File,
}

/// The state that a sleeping folder had.
pub(crate) struct Kept {
    pub piece: PieceName,
    pub tree: Tree,
    pub chain: Chain,
    /// The comparison that proves that the folder still has this state.
    pub proof: Sweep,
}

impl Slot {
    pub fn path(&self) -> &Path {
        &self.path
    }

    pub fn dir(&self) -> PathBuf {
        self.path.join(DIR)
    }

    /// Returns the state in which the folder was kept. A folder whose state cannot be read is fetched anew.
    pub fn kept(&self) -> Option<Kept> {
        let note = read_note(&self.path).filter(|note| note.key == self.key.segment())?;
        let payload = unseal(&note.piece, &fs::read(self.path.join(TREE)).ok()?).ok()?;
        let mut reader = Reader::default();
        reader.apply(payload, Audience::Cache).ok()?;
        reader.tree.seed = note.seed;

        let is_same_boot = note.boot == boot_id().ok()?;
        Some(Kept {
            piece: PieceName::parse(&note.piece)?,
            tree: reader.tree,
            chain: Chain {
                pieces: note.chain_pieces,
                bytes: note.chain_bytes,
                data_bytes: 0,
            },
            proof: if is_same_boot { Sweep::Stamps } else { Sweep::Contents },
        })
    }

    /// From now on, the folder counts as changed.
    pub fn forget(&self) -> Result<()> {
        match fs::remove_file(self.path.join(NOTE)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            removed => removed.on_disk("write to", &self.path),
        }
    }

    /// Leaves an empty `{dir}`, and room for this much in it.
    pub fn clear(&self, wanted_bytes: u64) -> Result<()> {
        empty(&self.path)?;
        self.cache.make_room(wanted_bytes);
        DirBuilder::new()
            .mode(0o700)
            .create(self.dir())
            .on_disk("create", &self.dir())
    }

    /// Keeps the folder for the key's next run. It must have the state of this piece, and no process may be left.
    pub fn keep(&self, piece: PieceName, tree: &Tree, chain: Chain) -> io::Result<()> {
        let piece = piece.to_string();
        let payload = Records::whole(tree, Audience::Cache).into_payload(tree, &[]);
        fs::write(self.path.join(TREE), seal(&piece, &payload))?;

        let mut bytes = 0;
        walk(&self.path, |_, found| bytes += found.blocks() * 512);
        let note = Note {
            key: self.key.segment().to_owned(),
            piece,
            chain_pieces: chain.pieces,
            chain_bytes: chain.bytes,
            bytes,
            boot: boot_id()?,
            seed: tree.seed,
        };
        fs::write(self.path.join(NOTE), serde_json::to_vec(&note)?)
    }

    /// Moves `{dir}` into the folder of unsaved ones, and returns that folder. Each key keeps only its last one there.
    pub fn set_aside(&self) -> io::Result<PathBuf> {
        let unsaved = self.cache.root.join(UNSAVED);
        create_private(&unsaved)?;
        self.cache.remove_unsaved(&self.key);
        let path = unsaved.join(self.key.segment());
        fs::rename(self.dir(), &path)?;
        File::open(&path)?.set_modified(SystemTime::now())?;
        Ok(unsaved)
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        if let Some(sleeper) = Sleeper::read(&self.path) {
            self.cache.sleepers.lock().insert(self.path.clone(), sleeper);
        } else if let Ok(trash) = self.cache.move_to_trash(&self.path) {
            match tokio::runtime::Handle::try_current() {
                Ok(runtime) => drop(runtime.spawn(crate::off_runtime(move || remove(&trash)))),
                Err(_) => remove(&trash),
            }
        }
    }
}
