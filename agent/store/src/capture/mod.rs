//! Snapshots of a folder that a program is writing to, without any knowledge of its formats. Everything here blocks.
//!
//! A snapshot reads the changed files in *rounds*, until no call has changed a file during one. It then has every
//! finished call, and perhaps parts of running ones. A power cut leaves no more than that.
//!
//! A write through a shared mapping is no call, and raises no event. Two rules find it:
//!
//! 1. A file that is mapped now is compared in each snapshot, with the processes paused.
//! 2. A new mapping needs an open file, and its first write changes that file's stamp. So the stamps of the open files
//!    are compared before each output. A round takes the stamps, then looks for mappings, and only then reads.
//!
//! The second rule also finds a write to an open file that has lost the name under which it was opened.

pub(crate) mod files;
mod processes;
mod round;
mod spool;
#[cfg(test)]
mod tests;
mod watch;

use std::{
    collections::BTreeSet,
    mem::take,
    os::fd::OwnedFd,
    path::{Path, PathBuf},
    sync::{Arc, Once},
    thread::sleep,
};

use rustix::{
    fs::{FsWord, Mode, OFlags, fstatfs},
    io::Errno,
};
use statemachine_rules::is_planted;

pub use self::processes::Processes;
use self::{
    processes::{Inodes, Pause, mapped_files, writable_files},
    watch::{Changed, Watch},
};
pub(crate) use self::{
    spool::Spool,
    watch::{Sweep, Watcher},
};
use crate::{
    Error, ErrorKind, FileName, Result,
    error::OnDisk as _,
    piece::Records,
    tree::{Before, Hash, PACK_BYTES, Tree},
};

/// Clients that wait for their responses seldom keep a folder busy for longer.
const ROUNDS_BEFORE_PAUSE: usize = 2;
/// A folder that still changes after this many rounds has a writer that the agent cannot pause.
const ROUNDS_MAX: usize = 50;
/// Output compares the stamps of at most this many newly opened files. A snapshot forgets those that are closed again.
const OPENED_MAX: usize = 32;
/// Fewer packs than this are never worth uploading again.
const SCATTERED_PACKS_MIN: usize = 16;
const TMPFS_MAGIC: FsWord = 0x0102_1994;

/// A local folder, and the state that its last snapshot has found.
pub(crate) struct Folder {
    pub tree: Tree,
    /// True from a snapshot with changes until those are stored.
    pub has_unstored: bool,
    pub processes: Processes,
    path: PathBuf,
    root: OwnedFd,
    /// The place for a snapshot's blocks.
    scratch: PathBuf,
    excluded: Arc<[FileName]>,
    watch: Watch,
    /// True if a folder has no watch, so that any file may change unseen.
    is_blind: bool,
    /// The names that the next snapshot must look at, besides the news.
    owed: Changed,
    /// The files that were mapped for shared writing at the last look.
    mapped: Inodes,
    /// The files that were open for writing at the last look.
    writable: Inodes,
}

/// A snapshot that is under way. Its entries are in the tree already.
struct Draft {
    before: Before,
    spool: Spool,
}

/// The difference between two snapshots. Its blocks have the packs after the tree's last one.
pub(crate) struct Changes {
    pub records: Records,
    pub spool: Spool,
}

pub(crate) fn open_root(path: &Path) -> rustix::io::Result<OwnedFd> {
    let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    rustix::fs::open(path, flags, Mode::empty())
}

impl Folder {
    /// The first snapshot compares the whole folder with `tree`, and begins to watch it.
    pub fn new(
        path: &Path,
        scratch: &Path,
        tree: Tree,
        excluded: &Arc<[FileName]>,
        watcher: &Arc<Watcher>,
    ) -> Result<Self> {
        let mut folder = Self {
            tree,
            has_unstored: false,
            processes: Arc::new(Vec::new),
            path: path.to_owned(),
            root: open_root(path).on_disk("open", path)?,
            scratch: scratch.to_owned(),
            excluded: Arc::clone(excluded),
            watch: Watch::new(watcher, excluded),
            is_blind: false,
            owed: Changed::default(),
            mapped: Inodes::new(),
            writable: Inodes::new(),
        };
        folder.owe(Sweep::Stamps);
        Ok(folder)
    }

    /// Makes the next snapshot look at the whole folder.
    pub fn owe(&mut self, sweep: Sweep) {
        self.owed.sweep = self.owed.sweep.max(Some(sweep));
    }

    /// Makes the next snapshot find the writes that neither rule has shown. Only tmpfs may leave a file's stamp as it was.
    pub fn owe_last_look(&mut self) {
        let has_true_stamps = fstatfs(&self.root).is_ok_and(|disk| disk.f_type != TMPFS_MAGIC);
        self.owe(if has_true_stamps {
            Sweep::Stamps
        } else {
            Sweep::Contents
        });
    }

    /// Begins a sweep, which sets all watches anew.
    fn open_root(&mut self) -> Result<()> {
        self.is_blind = false;
        if let Err(error) = self.watch.add_parent(&self.path) {
            self.go_blind(error);
        }

        self.root = match open_root(&self.path) {
            // A cleaner may have removed it, and that must not empty the key.
            Err(Errno::NOENT | Errno::NOTDIR | Errno::LOOP) => {
                let detail = format!("the folder {} was deleted", self.path.display());
                return Err(Error::new(
                    ErrorKind::Ended,
                    detail,
                    "keep cleaners away from that place",
                ));
            }
            opened => opened.on_disk("open", &self.path)?,
        };
        Ok(())
    }

    fn go_blind(&mut self, error: Errno) {
        static WARNING: Once = Once::new();
        self.is_blind = true;
        if error != Errno::NOENT {
            WARNING.call_once(|| {
                tracing::warn!(
                    %error,
                    "cannot watch a folder, so each response waits for a look at all files: raise fs.inotify.max_user_watches"
                );
            });
        }
    }

    /// Returns true if the store has all that output so far can show. It reads no file.
    pub fn is_stored(&self) -> bool {
        let has_mapping = self.names_of(&self.mapped).next().is_some();
        if self.has_unstored || self.is_blind || has_mapping || !self.owed.is_empty() {
            return false;
        }

        let opened = {
            let news = self.watch.news();
            if !news.changed.is_empty() || news.opened.len() > OPENED_MAX {
                return false;
            }
            news.opened.clone()
        };
        let mut open_files = opened.iter().chain(self.names_of(&self.writable));
        !open_files.any(|name| self.has_another_stamp(name))
    }

    /// Returns true if a process has touched a file since the last snapshot.
    pub fn has_news(&self) -> bool {
        let news = self.watch.news();
        !news.changed.is_empty() || !news.opened.is_empty() || !self.owed.is_empty()
    }

    fn names_of<'a>(&'a self, inodes: &'a Inodes) -> impl Iterator<Item = &'a FileName> {
        inodes.iter().flat_map(|inode| self.tree.names_of(*inode))
    }

    fn has_another_stamp(&self, name: &FileName) -> bool {
        let Some(known) = self.tree.get(name).and_then(|node| node.stamp) else {
            return false;
        };
        !files::status(&self.root, name).is_ok_and(|found| found.is_some_and(|found| found.stamp == known))
    }

    /// Brings the tree up to date. Returns `None` if it was. After a failure, the tree is as before.
    pub fn snapshot(&mut self) -> Result<Option<Changes>> {
        let mut draft = self.begin_draft();
        if let Err(error) = self.take_rounds(&mut draft) {
            self.undo(draft);
            return Err(error);
        }

        self.owed = Changed::default();
        let records = Records::changes(&self.tree, &draft.before);
        self.has_unstored |= records.is_some();
        let spool = draft.spool;
        Ok(records.map(|records| Changes { records, spool }))
    }

    /// Returns true if the folder has the tree's state. If not, the next snapshot finds the changes.
    pub fn is_unchanged(&mut self) -> Result<bool> {
        let mut draft = self.begin_draft();
        let taken = self.take_rounds(&mut draft);
        if taken.is_err() || Records::changes(&self.tree, &draft.before).is_some() {
            self.undo(draft);
            return taken.map(|()| false);
        }
        self.owed = Changed::default();
        Ok(true)
    }

    fn begin_draft(&self) -> Draft {
        Draft {
            before: Before::new(),
            spool: Spool::new(self.scratch.clone()),
        }
    }

    fn undo(&mut self, draft: Draft) {
        for (name, former) in draft.before {
            self.tree.replace(&name, former);
            self.owed.add(name, true);
        }
    }

    fn take_rounds(&mut self, draft: &mut Draft) -> Result<()> {
        let mut changed = self.take_news();
        changed.extend(&self.owed);
        // A mapping that has ended since the last snapshot has been written to until then.
        let mut mapped = self.mapped.clone();
        let mut compared_in_pause = Inodes::new();
        let mut has_swept_in_pause = false;
        let mut pause = None;

        for round in 0..ROUNDS_MAX {
            let unseen = Inodes::from_iter(mapped.difference(&compared_in_pause).copied());
            let unseen = Vec::from_iter(self.names_of(&unseen).cloned());
            let must_sweep = self.is_blind && !has_swept_in_pause;
            let needs_pause = must_sweep || !unseen.is_empty();
            if round > 0 && ((changed.is_empty() && !needs_pause) || is_planted("one-round")) {
                return round::check_size(self.tree.size());
            }

            if pause.is_none() && (needs_pause || round >= ROUNDS_BEFORE_PAUSE) {
                pause = Some(Pause::begin(&self.processes)?);
            }
            for name in unseen {
                changed.add(name, false);
            }
            if must_sweep {
                changed.sweep = Some(Sweep::Contents);
                has_swept_in_pause = true;
            }
            self.owed.extend(&changed);

            let sights = self.look(&changed)?;
            self.mapped = mapped_files(&(self.processes)()).unwrap_or_else(|| self.writable.clone());
            mapped.extend(&self.mapped);
            let read = self.update(&sights, draft)?;
            if pause.is_some() {
                compared_in_pause.extend(read.into_keys());
            }
            changed = self.take_news();
        }

        self.owed.extend(&changed);
        let hint = "let only the key's own processes write to it";
        Err(Error::new(ErrorKind::Local, "the folder keeps changing", hint))
    }

    /// Returns all that has changed since the last call.
    fn take_news(&mut self) -> Changed {
        let opened = take(&mut self.watch.news().opened);
        let stamps = opened.iter().filter_map(|name| self.tree.get(name)?.stamp);
        let mut open_files = Inodes::from_iter(stamps.map(|stamp| stamp.inode));
        let has_new_files = !open_files.is_subset(&self.writable);
        open_files.extend(&self.writable);
        if has_new_files {
            self.writable = writable_files(&(self.processes)()).unwrap_or_else(|| open_files.clone());
        }

        let restamped = self.names_of(&open_files).filter(|name| self.has_another_stamp(name));
        let mut restamped = BTreeSet::from_iter(restamped.cloned());
        let mut changed = take(&mut self.watch.news().changed);
        restamped.retain(|name| !changed.names.contains_key(name));
        if !restamped.is_empty() {
            // This program may write through short mappings, and the next one must not leave the same stamp.
            sleep(files::CLOCK_STEP);
        }
        for name in restamped {
            changed.add(name, false);
        }
        changed
    }

    /// Makes the next snapshot store up to about `bytes_max` again, from the packs that a restore would gain least from.
    /// Returns false if that is not worth it.
    pub fn forget_scattered_blocks(&mut self, bytes_max: u64) -> bool {
        let needed = self.tree.needed_bytes();
        let is_poor = |pack: &usize| {
            let worthwhile = u64::from(self.tree.packs[*pack].bytes / 2).max(PACK_BYTES as u64 / 8);
            (1..worthwhile).contains(&needed[*pack])
        };
        let mut poor = Vec::from_iter((0..needed.len()).filter(is_poor));
        if poor.len() < SCATTERED_PACKS_MIN {
            return false;
        }

        poor.sort_by_key(|pack| needed[*pack]);
        let mut bytes = 0;
        let chosen = BTreeSet::from_iter(poor.into_iter().take_while(|pack| {
            bytes += needed[*pack];
            bytes <= bytes_max
        }));
        let is_chosen = |pack: u32| chosen.contains(&(pack as usize));
        let files = self.tree.iter();
        let files = files.filter(|(_, node)| node.blocks().iter().any(|block| is_chosen(block.pack)));
        for name in Vec::from_iter(files.map(|(name, _)| name.clone())) {
            let blocks = self.tree.blocks_mut(&name).iter_mut();
            blocks
                .filter(|block| is_chosen(block.pack))
                .for_each(|block| block.hash = Hash::default());
            self.owed.add(name, false);
        }
        true
    }
}
