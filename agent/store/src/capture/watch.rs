//! The kernel's news of the files in all folders of one agent.
//!
//! inotify queues an event before its system call returns. So once the queue is read, every finished call is known.
//! All keys share one queue, because a user may have only 128 by default.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    ffi::OsString,
    io,
    mem::MaybeUninit,
    os::fd::{AsRawFd as _, OwnedFd},
    path::Path,
    sync::{Arc, Weak},
    thread,
    time::Duration,
};

use parking_lot::{MappedMutexGuard, Mutex, MutexGuard};
use rustix::{
    event::{PollFd, PollFlags, Timespec, poll},
    fs::inotify::{self, CreateFlags, ReadFlags, WatchFlags},
    io::Errno,
};

use crate::FileName;

/// The queue has 16,384 places by default, which no folder fills in this time.
const READ_EVERY: Duration = Duration::from_millis(10);
/// Beyond this many names, the whole folder counts as changed. A snapshot itself may open every file of the largest folder.
const NAMES_MAX: usize = 500_000;

const NAMING: WatchFlags = WatchFlags::CREATE.union(WatchFlags::DELETE).union(WatchFlags::MOVE);
const WRITING: WatchFlags = WatchFlags::MODIFY.union(WatchFlags::ATTRIB);
/// After these, a process may have the file open under this name, and so may map it.
const OPENING: WatchFlags = WatchFlags::OPEN
    .union(WatchFlags::CLOSE_WRITE)
    .union(WatchFlags::MOVED_TO);

/// The files and folders that must be looked at.
#[derive(Debug, Default)]
pub(super) struct Changed {
    /// The value is true if the name itself has come or gone, so that all below it is unknown too.
    pub names: BTreeMap<FileName, bool>,
    /// Present if further files may have changed, so that the whole folder must be looked at.
    pub sweep: Option<Sweep>,
}

/// A look at the whole folder.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Sweep {
    /// It reads the files whose stamps differ.
    Stamps,
    /// It reads all files.
    Contents,
}

impl Changed {
    pub fn is_empty(&self) -> bool {
        self.names.is_empty() && self.sweep.is_none()
    }

    pub fn add(&mut self, name: FileName, is_named: bool) {
        *self.names.entry(name).or_default() |= is_named;
    }

    pub fn extend(&mut self, other: &Self) {
        self.sweep = self.sweep.max(other.sweep);
        for (name, is_named) in &other.names {
            self.add(name.clone(), *is_named);
        }
    }
}

/// The events of one folder since it was last asked.
#[derive(Default)]
pub(super) struct News {
    pub changed: Changed,
    pub opened: BTreeSet<FileName>,
    excluded: Arc<[FileName]>,
}

pub(crate) struct Watcher {
    queue: OwnedFd,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// For each of the kernel's watches, the [`Watch`] that has it, and its folder.
    folders: HashMap<i32, (u64, Watched)>,
    news: HashMap<u64, News>,
    watches_made: u64,
}

enum Watched {
    Folder(FileName),
    /// The folder in which `{dir}` has this name.
    Around(OsString),
}

impl Watcher {
    pub fn start() -> io::Result<Arc<Self>> {
        let watcher = Arc::new(Self {
            queue: inotify::init(CreateFlags::CLOEXEC | CreateFlags::NONBLOCK)?,
            state: Mutex::default(),
        });
        let weak = Arc::downgrade(&watcher);
        let thread = thread::Builder::new().name("inotify".to_owned());
        thread.spawn(move || keep_queue_short(&weak))?;
        Ok(watcher)
    }

    /// Returns the state with the events of all calls that have finished by now.
    fn read_queue(&self) -> MutexGuard<'_, State> {
        let mut state = self.state.lock();
        let mut buffer = [MaybeUninit::uninit(); 16 * 1_024];
        let mut events = inotify::Reader::new(&self.queue, &mut buffer);
        loop {
            match events.next() {
                Ok(event) if !event.events().contains(ReadFlags::QUEUE_OVERFLOW) => state.note(&event),
                Ok(_) => state.suspect_all(),
                Err(Errno::AGAIN) => return state,
                Err(_) => {
                    state.suspect_all();
                    return state;
                }
            }
        }
    }
}

fn keep_queue_short(watcher: &Weak<Watcher>) {
    while let Some(watcher) = watcher.upgrade() {
        // After a failure, this only reads the queue too early.
        let until_next_look = Timespec { tv_sec: 10, tv_nsec: 0 };
        poll(
            &mut [PollFd::new(&watcher.queue, PollFlags::IN)],
            Some(&until_next_look),
        )
        .ok();
        drop(watcher.read_queue());
        thread::sleep(READ_EVERY);
    }
}

impl State {
    fn suspect_all(&mut self) {
        for news in self.news.values_mut() {
            news.changed.sweep = Some(Sweep::Contents);
        }
    }

    fn note(&mut self, event: &inotify::Event<'_>) {
        if event.events().contains(ReadFlags::IGNORED) {
            self.folders.remove(&event.wd());
        }
        // An event without a name is about the watched folder, and the watch of its parent has it too.
        let Some(child) = event.file_name() else { return };
        let Some((watch, folder)) = self.folders.get(&event.wd()) else {
            return;
        };
        let Some(news) = self.news.get_mut(watch) else { return };
        let folder = match folder {
            Watched::Folder(folder) => folder,
            Watched::Around(root) => {
                if root.as_encoded_bytes() == child.to_bytes() {
                    news.changed.sweep = news.changed.sweep.max(Some(Sweep::Stamps));
                }
                return;
            }
        };

        let name = folder.join(child.to_bytes());
        if news.excluded.iter().any(|excluded| name.is_within(excluded)) {
            return;
        }
        let has = |flags: WatchFlags| event.events().bits() & flags.bits() != 0;
        if has(NAMING | WRITING) {
            news.changed.add(name.clone(), has(NAMING));
        }
        if has(OPENING) && !event.events().contains(ReadFlags::ISDIR) {
            news.opened.insert(name);
        }

        if news.changed.names.len() + news.opened.len() > NAMES_MAX {
            news.changed.names.clear();
            news.opened.clear();
            news.changed.sweep = Some(Sweep::Contents);
        }
    }
}

/// One folder's share in the [`Watcher`].
pub(super) struct Watch {
    watcher: Arc<Watcher>,
    id: u64,
}

impl Watch {
    pub fn new(watcher: &Arc<Watcher>, excluded: &Arc<[FileName]>) -> Self {
        let mut state = watcher.state.lock();
        state.watches_made += 1;
        let id = state.watches_made;
        state.news.entry(id).or_default().excluded = Arc::clone(excluded);
        Self {
            watcher: Arc::clone(watcher),
            id,
        }
    }

    /// Watches an open folder, or notes its new name. Call it before the folder is listed, so that no file is missed.
    pub fn add(&self, folder: &OwnedFd, name: &FileName) -> rustix::io::Result<()> {
        let path = format!("/proc/self/fd/{}", folder.as_raw_fd());
        self.insert(
            Path::new(&path),
            NAMING | WRITING | OPENING,
            Watched::Folder(name.clone()),
        )
    }

    /// Watches the folder that has `{dir}`, because a program may replace that as a whole.
    pub fn add_parent(&self, root: &Path) -> rustix::io::Result<()> {
        let Some((parent, name)) = root.parent().zip(root.file_name()) else {
            return Ok(());
        };
        self.insert(parent, NAMING, Watched::Around(name.to_owned()))
    }

    fn insert(&self, path: &Path, flags: WatchFlags, watched: Watched) -> rustix::io::Result<()> {
        // The lock keeps the first events from being read before the watch is known.
        let mut state = self.watcher.state.lock();
        let number = inotify::add_watch(&self.watcher.queue, path, flags)?;
        state.folders.insert(number, (self.id, watched));
        Ok(())
    }

    /// Returns the news of all calls that have finished by now. No other folder gets any until this is dropped.
    pub fn news(&self) -> MappedMutexGuard<'_, News> {
        MutexGuard::map(self.watcher.read_queue(), |state| {
            state.news.entry(self.id).or_default()
        })
    }
}

impl Drop for Watch {
    fn drop(&mut self) {
        let mut state = self.watcher.state.lock();
        state.news.remove(&self.id);
        for (number, _) in state.folders.extract_if(|_, (watch, _)| *watch == self.id) {
            // It fails only if the folder is gone, and its watch with it.
            inotify::remove_watch(&self.watcher.queue, number).ok();
        }
    }
}
