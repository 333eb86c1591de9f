//! Runs the shipped code against itself, in many orders of its steps. Only the store and the clock are made up.
//!
//! The claim on one key passes from run to run at random times. A run that has lost it is never stopped, and any run can
//! crash. Meanwhile old objects are deleted, and an operator may replace or delete the key.
//!
//! Each write is a new file. A process that finds an empty folder begins an *era*, and names all later files after it.

pub(crate) mod slow_store;

use std::{
    collections::BTreeSet,
    fs,
    path::{Path, PathBuf},
    sync::{Arc, LazyLock},
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use futures::{
    FutureExt as _,
    future::{join_all, ready},
};
use parking_lot::Mutex;
use proptest::prelude::*;
use tokio::time::{Instant, sleep, timeout};

use self::slow_store::{Dice, Objects, SlowStore};
use crate::{
    Binding, Claim, ErrorKind, Folders, KeyFolder, KeyName, OnSync, Result, Settings, Store, User,
    capture::Watcher,
    legacy,
    operator::{self, Wish},
    prune::prune,
};

const RUNS: usize = 6;
const REQUESTS: usize = 4;
const MACHINES: usize = 2;
const LONG: Duration = Duration::from_secs(3_600);
/// The era of the folder that the operator puts in.
const GIVEN: &str = "given";

pub(crate) static WATCHER: LazyLock<Arc<Watcher>> = LazyLock::new(|| Watcher::start().unwrap());

type Files = BTreeSet<String>;

fn files_in(folder: &Path) -> Files {
    let files = fs::read_dir(folder).unwrap().map(|entry| {
        let path = entry.unwrap().path();
        let name = path.file_name().unwrap().to_str().unwrap().to_owned();
        assert_eq!(fs::read_to_string(&path).unwrap(), name);
        name
    });
    files.collect()
}

fn era_of(file: &str) -> &str {
    file.split('.').next().unwrap()
}

pub(crate) fn settings(store: Store, folder: PathBuf, history: Duration) -> Settings {
    Settings {
        store,
        user: User {
            namespace: "sites".to_owned(),
            created_ms: 1,
        },
        bind: Arc::new(|_| ready(Ok(Binding::default())).boxed()),
        folder,
        excluded: Vec::new(),
        expected: Vec::new(),
        history: Some(history),
        patience: Duration::from_secs(10),
        run_program: legacy::run_as_child(),
    }
}

struct World {
    objects: Objects,
    dice: Dice,
    began: Instant,
    disk: tempfile::TempDir,
    key: KeyName,
    history: Duration,
    holder: Mutex<usize>,
    /// Each response that a client has got: its time, and the files that it has shown.
    responses: Mutex<Vec<(SystemTime, Files)>>,
    /// Present once the operator has begun. It has the files that clients had seen by then.
    replaced: Mutex<Option<Files>>,
    is_order_taken: Mutex<bool>,
}

impl World {
    fn now(began: Instant) -> SystemTime {
        UNIX_EPOCH + Duration::from_secs(1_800_000_000) + began.elapsed()
    }

    fn store(&self, is_slow: bool) -> Store {
        let objects = Arc::clone(&self.objects);
        let dice = is_slow.then(|| self.dice.clone());
        let began = self.began;
        Store::of(SlowStore { objects, dice }, move || Self::now(began))
    }

    fn agent(&self, store: Store, machine: usize) -> Arc<Folders> {
        let folder = self.disk.path().join(machine.to_string());
        Folders::with_watcher(settings(store, folder, self.history), Arc::clone(&WATCHER)).unwrap()
    }

    fn seen(&self) -> Files {
        self.responses
            .lock()
            .iter()
            .flat_map(|(_, files)| files.clone())
            .collect()
    }

    async fn wake(self: &Arc<Self>, agent: &Arc<Folders>, index: usize) -> Result<KeyFolder> {
        let world = Arc::clone(self);
        let claim: Claim = Arc::new(move || *world.holder.lock() == index);
        let on_sync: OnSync = Arc::new(|_| {});
        let was_order_taken = *self.is_order_taken.lock();
        let woken = agent.wake(&self.key, &claim, &on_sync).await;
        if !claim() {
            return woken;
        }

        let folder = woken.inspect_err(|error| assert_eq!(error.kind(), ErrorKind::Store, "{error}"))?;
        let files = files_in(&folder.path());
        let seen = self.seen();
        let lost_eras = BTreeSet::from_iter(seen.difference(&files).map(|file| era_of(file)));
        let replaced = self.replaced.lock();
        let is_excused = replaced.is_some()
            && lost_eras.len() == 1
            && !lost_eras.contains(GIVEN)
            && !files.iter().any(|file| lost_eras.contains(era_of(file)));
        assert!(
            lost_eras.is_empty() || is_excused,
            "run {index} has {files:?} of {seen:?}"
        );
        assert!(
            !was_order_taken || replaced.as_ref().unwrap().is_disjoint(&files),
            "an order is undone"
        );
        Ok(folder)
    }

    /// One process of the key, with a client for each of its requests.
    async fn run(self: Arc<Self>, index: usize, agent: Arc<Folders>) -> Result<()> {
        let mut folder = self.wake(&agent, index).await?;
        for order in agent.taken.lock().clone() {
            let agent = Arc::clone(&agent);
            tokio::spawn(async move { agent.clear(&order).await });
        }
        folder.begin_serving(Arc::new(Vec::new)).await?;

        let only_reads = self.dice.one_in(3);
        let gate = folder.gate();
        let path = folder.path();
        let era = files_in(&path)
            .first()
            .map_or(format!("era-{index}"), |file| era_of(file).to_owned());
        let clients = (0..REQUESTS).map(async |number| {
            for _ in 0..number {
                self.dice.pause().await;
            }
            if !only_reads && !self.dice.one_in(3) {
                let name = format!("{era}.{index}-{number}");
                fs::write(path.join(&name), &name).unwrap();
            }
            let shown = files_in(&path);
            if gate.clone().pass(gate.ticket()).await.is_ok() {
                self.responses.lock().push((Self::now(self.began), shown));
            }
        });
        join_all(clients).await;
        folder.finish(Duration::from_secs(10), Arc::new(|| false)).await
    }

    async fn replace_key(self: Arc<Self>) -> Result<()> {
        sleep(self.dice.time_up_to(5_000)).await;
        let given = self.disk.path().join(GIVEN);
        fs::create_dir(&given).unwrap();
        fs::write(given.join(GIVEN), GIVEN).unwrap();
        let wish = if self.dice.one_in(2) {
            Wish::Folder(&given)
        } else {
            Wish::Deletion
        };

        *self.replaced.lock() = Some(self.seen());
        let waiting = operator::order(&self.store(true), &self.key, wish).await?;
        waiting.until_taken().await?;
        *self.is_order_taken.lock() = true;
        Ok(())
    }

    async fn keep_pruning(self: Arc<Self>) {
        let store = self.store(self.dice.one_in(2));
        loop {
            prune(&store, &self.key, self.history).await.ok();
            sleep(self.dice.time_up_to(200)).await;
        }
    }

    /// A response's moment has all that the response has shown.
    async fn check_history(&self) {
        let responses = self.responses.lock().clone();
        for (time, shown) in responses.into_iter().filter(|(_, shown)| !shown.is_empty()).step_by(3) {
            let into = tempfile::tempdir_in(self.disk.path()).unwrap();
            // Pieces of one millisecond get the following ones.
            let at = Some(time + Duration::from_millis(10));
            operator::fetch(&self.store(false), &self.key, at, None, into.path())
                .await
                .unwrap();
            assert!(shown.is_subset(&files_in(into.path())), "the history lacks a write");
        }
    }
}

/// Returns the number of acknowledged writes.
async fn hand_the_key_around(seed: u64) -> usize {
    let dice = Dice::new(seed);
    let world = Arc::new(World {
        objects: Objects::default(),
        dice: dice.clone(),
        began: Instant::now(),
        disk: tempfile::tempdir().unwrap(),
        key: KeyName::of(b"k").unwrap(),
        history: if dice.one_in(8) { LONG } else { Duration::ZERO },
        holder: Mutex::new(0),
        responses: Mutex::default(),
        replaced: Mutex::default(),
        is_order_taken: Mutex::new(false),
    });
    let pruning = tokio::spawn(timeout(Duration::from_secs(20), Arc::clone(&world).keep_pruning()));
    let operator = dice.one_in(6).then(|| tokio::spawn(Arc::clone(&world).replace_key()));

    let agents = Vec::from_iter((0..MACHINES).map(|machine| world.agent(world.store(true), machine)));
    let mut runs = Vec::new();
    for index in 0..RUNS {
        *world.holder.lock() = index;
        let agent = Arc::clone(&agents[usize::from(dice.one_in(2))]);
        let crash_after = if dice.one_in(5) { dice.time_up_to(3_000) } else { LONG };
        runs.push(tokio::spawn(timeout(crash_after, Arc::clone(&world).run(index, agent))));
        sleep(dice.time_up_to(if dice.one_in(2) { 150 } else { 3_000 })).await;
    }
    for run in runs {
        run.await.unwrap().ok();
    }
    pruning.await.unwrap().ok();
    operator.inspect(tokio::task::JoinHandle::abort);
    // Calls are still on their way.
    sleep(Duration::from_secs(20)).await;

    *world.holder.lock() = RUNS;
    prune(&world.store(false), &world.key, world.history).await.unwrap();
    world
        .wake(&world.agent(world.store(false), MACHINES), RUNS)
        .await
        .unwrap();
    if world.history == LONG && world.replaced.lock().is_none() {
        world.check_history().await;
    }
    world.seen().len()
}

fn simulate(seed: u64) -> usize {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_time()
        .start_paused(true)
        .build();
    runtime.unwrap().block_on(hand_the_key_around(seed))
}

#[test]
fn no_acknowledged_write_is_lost_in_any_order_of_steps() {
    let seeds = 1_000;
    let acknowledged: usize = (0..seeds).map(simulate).sum();
    assert!(
        acknowledged as u64 > seeds,
        "only {acknowledged} writes were acknowledged"
    );
}

proptest! {
    #[test]
    fn no_acknowledged_write_is_lost_under_other_seeds(seed: u64) {
        simulate(seed);
    }
}
