//! Takes snapshots of real folders, stores them, and compares what a restore makes of them.

use std::{
    collections::BTreeMap,
    ffi::OsStr,
    fs::{self, File, Permissions},
    io::{Read as _, Write as _},
    os::{
        fd::AsRawFd as _,
        unix::{
            ffi::OsStrExt as _,
            fs::{FileExt as _, MetadataExt as _, PermissionsExt as _, symlink},
        },
    },
    process::{Child, Command, Stdio},
    time::{Duration, SystemTime},
};

use parking_lot::Mutex;
use proptest::prelude::*;
use rustix::process::Pid;
use tempfile::TempDir;
use tokio::runtime::Runtime;

use super::*;
use crate::{
    Claim, Folders, KeyFolder, KeyName, OnSync, Store, operator,
    prune::prune,
    simulation::{
        WATCHER, settings,
        slow_store::{Objects, SlowStore},
    },
};

/// One awake key, with a store in memory.
struct Site {
    folder: Option<KeyFolder>,
    agent: Arc<Folders>,
    objects: Objects,
    key: KeyName,
    process: Arc<Mutex<Option<Pid>>>,
    dir: PathBuf,
    disk: TempDir,
    runtime: Runtime,
}

impl Site {
    fn new() -> Self {
        Self::on_disk(tempfile::tempdir().unwrap(), &[])
    }

    fn on_disk(disk: TempDir, expected: &[&str]) -> Self {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_time()
            .build()
            .unwrap();
        let objects = Objects::default();
        let backend = SlowStore {
            objects: Arc::clone(&objects),
            dice: None,
        };
        let mut settings = settings(
            Store::of(backend, SystemTime::now),
            disk.path().join("a"),
            Duration::ZERO,
        );
        settings.excluded = vec!["log".parse().unwrap()];
        settings.expected = expected.iter().map(|file| file.parse().unwrap()).collect();
        let mut site = Self {
            folder: None,
            agent: Folders::with_watcher(settings, Arc::clone(&WATCHER)).unwrap(),
            objects,
            key: KeyName::of(b"k").unwrap(),
            process: Arc::default(),
            dir: PathBuf::new(),
            disk,
            runtime,
        };
        site.wake();
        site
    }

    fn wake(&mut self) {
        let claim: Claim = Arc::new(|| true);
        let on_sync: OnSync = Arc::new(|_| {});
        let folder = self
            .runtime
            .block_on(self.agent.wake(&self.key, &claim, &on_sync))
            .unwrap();
        self.dir = folder.path();
        self.folder = Some(folder);
    }

    fn serve(&mut self) {
        let process = Arc::clone(&self.process);
        let processes = Arc::new(move || Vec::from_iter(*process.lock()));
        self.runtime
            .block_on(self.folder.as_mut().unwrap().begin_serving(processes))
            .unwrap();
    }

    /// Starts the key's process.
    fn spawn(&self, command: &mut Command) -> Process {
        let child = command.current_dir(&self.dir).stdin(Stdio::piped()).spawn().unwrap();
        *self.process.lock() = Some(Pid::from_child(&child));
        Process(child, Arc::clone(&self.process))
    }

    fn respond(&self) {
        let gate = self.folder.as_ref().unwrap().gate();
        self.runtime
            .block_on(async { gate.clone().pass(gate.ticket()).await })
            .unwrap();
    }

    fn sleep(&mut self) {
        let finished = self
            .folder
            .take()
            .unwrap()
            .finish(Duration::from_secs(60), Arc::new(|| true));
        self.runtime.block_on(finished).unwrap();
    }

    fn fetch(&self) -> TempDir {
        let into = tempfile::tempdir_in(self.disk.path()).unwrap();
        self.runtime
            .block_on(operator::fetch(&self.agent.store, &self.key, None, None, into.path()))
            .unwrap();
        into
    }

    fn stored_bytes(&self) -> usize {
        self.objects.lock().values().map(|object| object.len()).sum()
    }

    /// Starts a Python program in the folder. Each line of its input is run, and answered with a line.
    fn python(&self) -> Process {
        let program = "import sys\nfor line in sys.stdin:\n exec(eval(line)); print(flush=True)";
        self.spawn(
            Command::new("python3")
                .args(["-S", "-c", program])
                .stdout(Stdio::piped()),
        )
    }
}

struct Process(Child, Arc<Mutex<Option<Pid>>>);

impl Process {
    fn run(&mut self, code: &str) {
        writeln!(self.0.stdin.as_ref().unwrap(), "{code:?}").unwrap();
        self.0.stdout.as_mut().unwrap().read_exact(&mut [0]).expect(code);
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        self.1.lock().take_if(|process| *process == Pid::from_child(&self.0));
        self.0.kill().unwrap();
        self.0.wait().unwrap();
    }
}

/// Returns the mode, the time, the content and the first name of each entry.
fn describe(top: &Path) -> BTreeMap<PathBuf, (u32, Option<SystemTime>, Vec<u8>, PathBuf)> {
    let mut found = BTreeMap::new();
    let mut folders = vec![top.to_owned()];
    while let Some(folder) = folders.pop() {
        for path in fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path()) {
            let metadata = path.symlink_metadata().unwrap();
            folders.extend(metadata.is_dir().then(|| path.clone()));
            found.insert(path, metadata);
        }
    }

    let mut first_names = BTreeMap::new();
    BTreeMap::from_iter(found.into_iter().map(|(path, metadata)| {
        let content = match fs::read_link(&path) {
            Ok(target) => target.as_os_str().as_bytes().to_vec(),
            Err(_) => fs::read(&path).unwrap_or_default(),
        };
        let name = path.strip_prefix(top).unwrap().to_owned();
        let first_name = first_names.entry(metadata.ino()).or_insert(name.clone()).clone();
        let time = (!metadata.is_dir()).then(|| metadata.modified().unwrap());
        (name, (metadata.mode(), time, content, first_name))
    }))
}

#[derive(Debug, Clone)]
enum Action {
    Write(PathBuf, u64, usize, u8),
    Resize(PathBuf, u64),
    CreateFolder(PathBuf),
    Remove(PathBuf),
    Rename(PathBuf, PathBuf),
    HardLink(PathBuf, PathBuf),
    SymbolicLink(PathBuf),
    Mode(PathBuf, u32),
    /// It writes through the descriptor of the last `Write`, whatever has become of its name.
    WriteAgain(u64, u8),
    Respond,
    SleepAndWake,
}

fn action() -> impl Strategy<Value = Action> {
    let segment = || proptest::sample::select(vec![&b"a"[..], b"a.b", b"\xff \n"]).prop_map(OsStr::from_bytes);
    let path = || proptest::collection::vec(segment(), 1..3).prop_map(PathBuf::from_iter);
    let offset = || prop_oneof![0..20_000_u64, Just(4_096), Just(300_000)];
    let length = prop_oneof![20 => 1..10_000_usize, 1 => Just(2_200_000)];
    prop_oneof![
        6 => (path(), offset(), length, 0..3_u8).prop_map(|(path, at, bytes, byte)| Action::Write(path, at, bytes, byte)),
        2 => (path(), offset()).prop_map(|(path, bytes)| Action::Resize(path, bytes)),
        2 => path().prop_map(Action::CreateFolder),
        2 => path().prop_map(Action::Remove),
        4 => (path(), path()).prop_map(|(from, to)| Action::Rename(from, to)),
        3 => (path(), path()).prop_map(|(from, to)| Action::HardLink(from, to)),
        1 => path().prop_map(Action::SymbolicLink),
        1 => (path(), 0..0o100_u32).prop_map(|(path, mode)| Action::Mode(path, 0o700 | mode)),
        3 => (offset(), 3..9_u8).prop_map(|(at, byte)| Action::WriteAgain(at, byte)),
        6 => Just(Action::Respond),
        1 => Just(Action::SleepAndWake),
    ]
}

/// Many actions fail, as they would in a program, because their names do not suit them.
fn perform(action: &Action, site: &Site, last_file: &mut Option<(File, Process)>) -> std::io::Result<()> {
    let dir = &site.dir;
    let open = |path| {
        File::options()
            .write(true)
            .create(true)
            .truncate(false)
            .open(dir.join(path))
    };
    match action {
        Action::Write(path, at, bytes, byte) => {
            let file = open(path)?;
            let holder = site.spawn(Command::new("cat").stdout(file.try_clone()?));
            last_file
                .insert((file, holder))
                .0
                .write_all_at(&vec![*byte; *bytes], *at)
        }
        Action::WriteAgain(at, byte) => last_file.iter().try_for_each(|(file, _)| {
            // Before Linux 6.13, only a later write gets another stamp.
            if !fs::read_link(format!("/proc/self/fd/{}", file.as_raw_fd()))?.exists() {
                sleep(files::CLOCK_STEP);
            }
            file.write_all_at(&[*byte], *at)
        }),
        Action::Resize(path, bytes) => open(path)?.set_len(*bytes),
        Action::CreateFolder(path) => fs::create_dir(dir.join(path)),
        Action::Remove(path) => fs::remove_file(dir.join(path)).or_else(|_| fs::remove_dir_all(dir.join(path))),
        Action::Rename(from, to) => fs::rename(dir.join(from), dir.join(to)),
        Action::HardLink(from, to) if dir.join(from).is_file() => fs::hard_link(dir.join(from), dir.join(to)),
        Action::SymbolicLink(path) => symlink("/no/such/file", dir.join(path)),
        Action::Mode(path, mode) => fs::set_permissions(dir.join(path), Permissions::from_mode(*mode)),
        Action::HardLink(..) | Action::Respond | Action::SleepAndWake => Ok(()),
    }
}

proptest! {
    #[test]
    fn store_has_the_folder_at_each_response(actions in proptest::collection::vec(action(), 1..40)) {
        let mut site = Site::new();
        fs::write(site.dir.join("first"), "").unwrap();
        site.serve();
        let mut last_file = None;
        for action in actions.iter().chain([&Action::Respond]) {
            perform(action, &site, &mut last_file).ok();
            match action {
                // A link that is made, written through and removed between two snapshots is found only at the exit.
                Action::Respond | Action::HardLink(..) => site.respond(),
                Action::SleepAndWake => {
                    last_file = None;
                    let before = describe(&site.dir);
                    File::create(site.dir.join("log")).unwrap();
                    site.sleep();
                    site.wake();
                    prop_assert!(fs::remove_file(site.dir.join("log")).is_ok(), "the folder was not kept");
                    site.serve();
                    prop_assert!(describe(&site.dir) == before);
                }
                _ => continue,
            }
            prop_assert!(describe(site.fetch().path()) == describe(&site.dir));
        }
    }
}

#[test]
fn only_changed_blocks_are_uploaded_and_holes_stay_holes() {
    let mut site = Site::new();
    site.serve();
    fs::create_dir(site.dir.join("old")).unwrap();
    fs::write(
        site.dir.join("old/noise"),
        Vec::from_iter((0..3_000_000).map(|_| rand::random::<u8>())),
    )
    .unwrap();
    File::create(site.dir.join("sparse"))
        .unwrap()
        .write_all_at(b"end", 1 << 40)
        .unwrap();
    site.respond();

    let bytes = site.stored_bytes();
    fs::rename(site.dir.join("old"), site.dir.join("new")).unwrap();
    fs::hard_link(site.dir.join("new/noise"), site.dir.join("link")).unwrap();
    let noise = File::options().write(true).open(site.dir.join("link")).unwrap();
    noise.write_all_at(b"x", 2_000_000).unwrap();
    site.respond();
    assert!(site.stored_bytes() - bytes < 8_000);

    let fetched = site.fetch();
    assert!(fs::read(fetched.path().join("new/noise")).unwrap() == fs::read(site.dir.join("link")).unwrap());
    let sparse = fetched.path().join("sparse").metadata().unwrap();
    assert_eq!((sparse.len(), sparse.blocks() < 100), ((1 << 40) + 3, true));
}

#[test]
fn scattered_blocks_are_gathered_so_that_old_objects_can_go() {
    let mut site = Site::new();
    site.serve();
    for number in 0..200 {
        fs::write(site.dir.join(number.to_string()), number.to_string()).unwrap();
        site.respond();
    }
    let written = describe(&site.dir);
    site.sleep();

    let backend = SlowStore {
        objects: Arc::clone(&site.objects),
        dice: None,
    };
    let later = Store::of(backend, || SystemTime::now() + Duration::from_secs(120));
    site.runtime
        .block_on(prune(&later, &site.key, Duration::from_secs(60)))
        .unwrap();
    assert!(site.objects.lock().len() < 2 * SCATTERED_PACKS_MIN);
    assert!(describe(site.fetch().path()) == written);
}

#[test]
fn writes_through_mappings_are_found() {
    let mut site = Site::new();
    let mut python = site.python();
    python.run("import mmap; file = open('data', 'w+b'); file.truncate(8192)");
    site.serve();

    for (code, expected) in [
        // The first two raise no event at all.
        ("with mmap.mmap(file.fileno(), 0) as short: short[0] = 1", 1),
        ("lasting = mmap.mmap(file.fileno(), 0); lasting[0] = 2", 2),
        ("file.close(); lasting[0] = 3", 3),
        ("lasting[0] = 4", 4),
        ("lasting[0] = 5; lasting.close()", 5),
    ] {
        // Before Linux 6.13, only a later write gets another stamp.
        sleep(files::CLOCK_STEP);
        python.run(code);
        site.respond();
        assert_eq!(
            fs::read(site.fetch().path().join("data")).unwrap()[0],
            expected,
            "{code}"
        );
    }
}

/// The writer's files always have the same number, or the first has one more. A snapshot reads the first one first.
#[test]
fn snapshot_of_a_writer_that_never_pauses_is_a_state_that_a_power_cut_could_leave() {
    let mut site = Site::new();
    fs::write(site.dir.join("b-slow-to-read"), vec![1; 2_000_000]).unwrap();
    let mut python = site.python();
    python.run(
        "import itertools, os, threading
a, b, c = (os.open(name, os.O_RDWR | os.O_CREAT) for name in ('a', 'b-slow-to-read', 'c'))
open('d0', 'w').close()
def write():
    for number in itertools.count():
        for file in (a, b, c): os.pwrite(file, b'%20d' % number, 0)
        os.rename(f'd{number % 2}', f'd{1 - number % 2}')
for file in (a, c): os.write(file, b'%20d' % 0)
threading.Thread(target=write, daemon=True).start()",
    );
    site.serve();

    let mut numbers = BTreeSet::new();
    while numbers.len() < 40 {
        site.respond();
        let fetched = site.fetch();
        let number = |name| {
            fs::read_to_string(fetched.path().join(name))
                .unwrap()
                .trim()
                .parse::<u64>()
                .unwrap()
        };
        assert!(matches!(number("a").checked_sub(number("c")), Some(0 | 1)));
        assert_ne!(fetched.path().join("d0").exists(), fetched.path().join("d1").exists());
        numbers.insert(number("a"));
    }
}

#[test]
fn changes_beyond_the_kernels_queue_are_found() {
    let mut site = Site::new();
    site.serve();
    let files = ["a", "b"].map(|name| File::create(site.dir.join(name)).unwrap());
    fs::write(site.dir.join("last"), "old").unwrap();
    site.respond();

    let other = Watch::new(&WATCHER, &Arc::default());
    let queue_is_unread = other.news();
    let places: usize = fs::read_to_string("/proc/sys/fs/inotify/max_queued_events")
        .unwrap()
        .trim()
        .parse()
        .unwrap();
    files
        .iter()
        .cycle()
        .take(places + 1)
        .for_each(|file| file.write_all_at(b"x", 0).unwrap());
    fs::write(site.dir.join("last"), "new").unwrap();
    drop(queue_is_unread);

    site.respond();
    assert_eq!(fs::read_to_string(site.fetch().path().join("last")).unwrap(), "new");
}

#[test]
fn replaced_folder_follows_and_a_deleted_one_does_not_empty_the_key() {
    let mut site = Site::new();
    site.serve();
    fs::rename(&site.dir, site.dir.with_extension("old")).unwrap();
    fs::create_dir(&site.dir).unwrap();
    fs::write(site.dir.join("restored"), "yes").unwrap();
    site.respond();

    fs::remove_dir_all(&site.dir).unwrap();
    let error = site.runtime.block_on(site.folder.as_mut().unwrap().failure());
    assert!(error.detail().ends_with("was deleted"), "{error}");
    assert!(site.fetch().path().join("restored").exists());
}

#[test]
fn change_of_a_sleeping_folder_is_found_among_unchanged_files() {
    let changes: [fn(&Path) -> std::io::Result<()>; _] = [
        |dir| fs::write(dir.join("deep/one"), "new"),
        |dir| fs::write(dir.join("deep/added"), ""),
        |dir| fs::remove_file(dir.join("deep/one")),
        |dir| fs::rename(dir.join("deep/one"), dir.join("deep/two")),
        |dir| fs::hard_link(dir.join("deep/one"), dir.join("added")),
        |dir| fs::set_permissions(dir.join("deep/one"), Permissions::from_mode(0o777)),
    ];
    for change in changes {
        let mut site = Site::new();
        fs::create_dir(site.dir.join("deep")).unwrap();
        for name in ["deep/one", "deep/two", "three"] {
            fs::write(site.dir.join(name), "old").unwrap();
        }
        site.serve();
        let stored = describe(&site.dir);
        site.sleep();

        // Before Linux 6.13, only a later write gets another stamp.
        sleep(files::CLOCK_STEP);
        let folder_time = site.dir.join("deep").metadata().unwrap().modified().unwrap();
        change(&site.dir).unwrap();
        File::open(site.dir.join("deep"))
            .unwrap()
            .set_modified(folder_time)
            .unwrap();

        site.wake();
        assert_eq!(describe(&site.dir), stored);
    }
}

#[test]
fn failed_start_leaves_no_trace_even_through_a_mapping_on_tmpfs() {
    let mut site = Site::on_disk(tempfile::tempdir_in("/dev/shm").unwrap(), &[]);
    fs::write(site.dir.join("data"), [1; 4_096]).unwrap();
    site.serve();
    site.sleep();

    // After a read has mapped the page, tmpfs does not notice a write to it.
    site.wake();
    let mut python = site.python();
    python.run("import mmap; file = open('data', 'r+b'); page = mmap.mmap(file.fileno(), 0); page[0] += 1");
    drop(python);
    site.sleep();

    site.wake();
    assert_eq!(fs::read(site.dir.join("data")).unwrap()[0], 1);
}

#[test]
fn link_of_a_key_does_not_make_the_agent_create_a_folder_elsewhere() {
    let mut site = Site::on_disk(tempfile::tempdir().unwrap(), &["state/inner/data.db"]);
    assert!(site.dir.join("state/inner").is_dir());

    let elsewhere = tempfile::tempdir().unwrap();
    fs::remove_dir_all(site.dir.join("state")).unwrap();
    symlink(elsewhere.path(), site.dir.join("state")).unwrap();
    site.serve();
    site.sleep();

    site.wake();
    assert_eq!(fs::read_dir(elsewhere.path()).unwrap().count(), 0);
}

#[test]
fn kept_folder_serves_no_other_key_with_the_same_hash() {
    let mut site = Site::new();
    fs::write(site.dir.join("private"), "").unwrap();
    site.serve();
    site.sleep();
    assert!(site.agent.cache.take(&site.key).unwrap().kept().is_some());

    let other = KeyName::of(b"other").unwrap();
    let slot = site.dir.parent().unwrap();
    fs::rename(slot, slot.with_file_name(format!("{}.0", other.hash_text()))).unwrap();
    assert!(site.agent.cache.take(&other).unwrap().kept().is_none());
}
