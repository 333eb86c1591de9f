//! Tests of the keeper task with a slow disk and a slow mesh.

use std::{
    collections::{BTreeMap, VecDeque},
    io,
    path::Path,
    sync::Arc,
    time::Duration,
};

use futures::{FutureExt as _, future::BoxFuture};
use parking_lot::Mutex;
use tokio::{
    sync::{mpsc, watch},
    task::JoinHandle,
};

use super::{
    super::{
        Heard, Options, Start,
        keep::{MapStatus, Shared},
        keeper::{Keeper, KeeperIo, WRITE_EVERY, WRITE_IDLE_EVERY},
    },
    *,
};
use crate::{Error, Result};

/// Scripted shard counts, and a disk that reports every write and can hang.
struct World {
    counts: BTreeMap<&'static str, ShardCount>,
    wrote: mpsc::UnboundedSender<Saved>,
    /// If set, every write waits for a message or for the sender to be dropped.
    hangs: Option<Mutex<std::sync::mpsc::Receiver<()>>>,
}

impl KeeperIo for World {
    fn count(&self, namespace: &str) -> BoxFuture<'static, Result<ShardCount>> {
        let count = self.counts.get(namespace).copied();
        async move { count.ok_or_else(|| Error::deadline("it is being deleted", "")) }.boxed()
    }

    fn write(&self, _: &Path, saved: &Saved) -> io::Result<()> {
        // The last write may come after the test has dropped its receiver.
        drop(self.wrote.send(saved.clone()));
        if let Some(hangs) = &self.hangs {
            // An error means that the sender was dropped.
            let _ = hangs.lock().recv();
        }
        Ok(())
    }
}

/// A running keeper.
pub(super) struct RunningKeeper {
    shared: Arc<Shared>,
    tell: mpsc::Sender<Heard>,
    written: mpsc::UnboundedReceiver<Saved>,
    stop: watch::Sender<bool>,
    task: JoinHandle<()>,
}

impl RunningKeeper {
    fn start(hangs: Option<std::sync::mpsc::Receiver<()>>, start: Start, view: View) -> Self {
        let (wrote, written) = mpsc::unbounded_channel();
        let world = World {
            counts: BTreeMap::from([("orders", ShardCount { shards: 4, created: 9 })]),
            wrote,
            hangs: hangs.map(Mutex::new),
        };
        let (tell, heard) = mpsc::channel(8);
        let (stop, stopped) = watch::channel(false);
        let shared = Shared::new(view, MapStatus::default());
        let options = Options {
            cache: Some("shards".into()),
            ..Options::default()
        };
        let keeper = Keeper::new(Arc::new(world), options, start, heard, Arc::clone(&shared));
        Self {
            shared,
            tell,
            written,
            stop,
            task: tokio::spawn(keeper.run(stopped)),
        }
    }

    pub(super) fn empty() -> Self {
        Self::start(None, Start::default(), View::default())
    }

    pub(super) fn map(&self) -> ShardMap {
        let kept = super::super::keep::MapHandle::from_shared(Arc::clone(&self.shared));
        ShardMap { handle: kept }
    }

    /// Delivers an event. The paused clock advances only after the keeper has handled it.
    pub(super) async fn deliver(&self, heard: Heard) {
        self.tell.send(heard).await.unwrap();
        tokio::time::sleep(Duration::from_millis(1)).await;
    }

    async fn begins(&self, mesh: &str, epoch: u64) {
        let mesh = mesh.to_owned();
        self.tell.send(Heard::Begun { mesh, epoch }).await.unwrap();
    }

    async fn hears(&self, update: Update) {
        let token = "token".to_owned();
        self.tell.send(Heard::Update { update, token }).await.unwrap();
    }

    async fn reaches(&self, revision: u64) {
        let mut reached = self.shared.confirmed_revision.subscribe();
        let there = reached.wait_for(|reached| reached.is_some_and(|reached| reached >= revision));
        there.await.unwrap();
    }
}

pub(super) fn orders(revision: u64) -> Update {
    let shards = (0..4).map(|index| shard("orders", index, "a", 1, 10)).collect();
    Update::Whole { revision, shards }
}

#[tokio::test(start_paused = true)]
async fn events_that_wait_together_are_applied_in_order() {
    let kept = RunningKeeper::empty();
    kept.begins("mesh", 1).await;
    kept.hears(orders(20)).await;
    kept.hears(is(shard("orders", 1, "b", 2, 21), 21)).await;
    kept.hears(is(shard("orders", 2, "c", 2, 22), 22)).await;
    kept.reaches(22).await;
    let owners = [0, 1, 2].map(|index| owner(&kept.shared.view.load(), index).unwrap());
    assert_eq!(owners, ["a", "b", "c"]);

    kept.hears(is(shard("orders", 3, "d", 2, 23), 23)).await;
    let mesh = "other".to_owned();
    kept.deliver(Heard::Begun { mesh, epoch: 1 }).await;
    assert!(kept.shared.view.load().cells().is_empty());
}

#[tokio::test(start_paused = true)]
async fn hung_disk_does_not_delay_updates() {
    let (release, hangs) = std::sync::mpsc::channel();
    let mut kept = RunningKeeper::start(Some(hangs), Start::default(), View::default());
    kept.begins("mesh", 1).await;
    kept.hears(orders(20)).await;
    assert_eq!(kept.written.recv().await.unwrap().revision, 20);
    // The write hangs. The map keeps updating, and no second write starts.
    kept.hears(is(shard("orders", 1, "b", 2, 21), 21)).await;
    kept.reaches(21).await;
    assert_eq!(owner(&kept.shared.view.load(), 1).as_deref(), Some("b"));
    // The next write becomes due, and the keeper gets a chance to notice.
    tokio::time::advance(2 * WRITE_EVERY).await;
    tokio::task::yield_now().await;
    kept.hears(is(shard("orders", 1, "c", 3, 22), 22)).await;
    kept.reaches(22).await;
    release.send(()).unwrap();
    // A concurrent write would have saved an older map.
    assert_eq!(kept.written.recv().await.unwrap().revision, 22);
    drop(release);
}

#[tokio::test(start_paused = true)]
async fn while_nothing_changes_the_file_is_written_once_a_minute() {
    let mut kept = RunningKeeper::start(None, Start::default(), View::default());
    kept.begins("mesh", 1).await;
    kept.hears(orders(20)).await;
    assert_eq!(kept.written.recv().await.unwrap().revision, 20);
    let seconds = 2 * WRITE_IDLE_EVERY.as_secs() + 10;
    for revision in 21..21 + seconds {
        kept.hears(Update::Reached { revision }).await;
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
    let written: Vec<_> = std::iter::from_fn(|| kept.written.try_recv().ok()).collect();
    assert_eq!(written.len(), 2);
    // The latest state is written on shutdown.
    kept.stop.send_replace(true);
    kept.task.await.unwrap();
    assert_eq!(kept.written.recv().await.unwrap().revision, 20 + seconds);
}

#[tokio::test(start_paused = true)]
async fn a_namespace_that_cannot_be_counted_holds_up_no_other() {
    let kept = RunningKeeper::start(None, Start::default(), View::default());
    kept.begins("mesh", 1).await;
    let deleted = |namespace: &str| shard(namespace, 0, "a", 1, 10);
    let Update::Whole { revision, mut shards } = orders(20) else {
        unreachable!()
    };
    shards.extend([deleted("a-deleted"), deleted("b-deleted"), deleted("z-deleted")]);
    kept.hears(Update::Whole { revision, shards }).await;
    let located = async {
        while kept.shared.view.load().locate("orders", b"x").is_err() {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(1), located).await.unwrap();
    assert!(kept.shared.status.lock().last_error.is_some());
    // Once those namespaces are gone, the map is complete.
    let gone = |namespace: &str| Change::Gone {
        namespace: namespace.to_owned(),
        shard: 0,
    };
    let changes = vec![gone("a-deleted"), gone("b-deleted"), gone("z-deleted")];
    kept.hears(Update::Revision { revision: 21, changes }).await;
    kept.reaches(21).await;
}

/// Returns scripted shard counts after a delay.
struct Slow(Mutex<VecDeque<ShardCount>>);

impl KeeperIo for Slow {
    fn count(&self, _: &str) -> BoxFuture<'static, Result<ShardCount>> {
        let count = self.0.lock().pop_front();
        async move {
            tokio::time::sleep(Duration::from_secs(5)).await;
            count.ok_or_else(|| Error::deadline("no scripted count is left", ""))
        }
        .boxed()
    }

    fn write(&self, _: &Path, _: &Saved) -> io::Result<()> {
        Ok(())
    }
}

#[tokio::test(start_paused = true)]
async fn late_count_is_ignored_for_a_recreated_namespace() {
    let old = ShardCount { shards: 4, created: 9 };
    let new = ShardCount { shards: 8, created: 39 };
    let slow = Slow(Mutex::new(VecDeque::from([old, new])));
    let (tell, heard) = mpsc::channel(8);
    let (_stop, stopped) = watch::channel(false);
    let shared = Shared::new(View::default(), MapStatus::default());
    let options = Options::default();
    let keeper = Keeper::new(Arc::new(slow), options, Start::default(), heard, Arc::clone(&shared));
    tokio::spawn(keeper.run(stopped));
    let mesh = "mesh".to_owned();
    tell.send(Heard::Begun { mesh, epoch: 1 }).await.unwrap();
    let hears = async |update| {
        let token = "token".to_owned();
        tell.send(Heard::Update { update, token }).await.unwrap();
    };
    hears(orders(20)).await;
    tokio::time::sleep(Duration::from_secs(1)).await;
    // While the response is in flight, the namespace is deleted and recreated.
    let gone = |shard| Change::Gone {
        namespace: "orders".to_owned(),
        shard,
    };
    let changes = (0..4).map(gone).collect();
    hears(Update::Revision { revision: 30, changes }).await;
    for index in 0..2 {
        let made = v1::Shard {
            created_revision: 40,
            ..shard("orders", index, "b", 40, 40)
        };
        hears(is(made, 40)).await;
    }
    let counted = || -> Vec<u32> {
        let counts = shared.view.load().counts();
        counts.into_iter().map(|(_, count)| count.shards).collect()
    };
    let found = async {
        while counted().is_empty() {
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        counted()
    };
    let found = tokio::time::timeout(Duration::from_secs(60), found).await.unwrap();
    assert_eq!(found, [8], "of the namespace that is there");
}

#[tokio::test(start_paused = true)]
async fn cache_file_of_another_mesh_is_replaced() {
    let mut view = View::restored(3, 100);
    view.apply_update(Update::Whole {
        revision: 100,
        shards: vec![v1::Shard {
            token: Some(v1::FencingToken {
                mesh_epoch: 3,
                shard_epoch: 9,
            }),
            ..shard("orders", 0, "z", 9, 90)
        }],
    });
    let start = Start {
        token: "of another".to_owned(),
        known: known("another", 3),
        revision: 100,
    };
    let mut kept = RunningKeeper::start(None, start, view);
    kept.begins("mesh", 1).await;
    kept.hears(orders(20)).await;
    kept.reaches(20).await;
    let view = kept.shared.view.load_full();
    assert_eq!((view.epoch(), view.revision()), (1, 20));
    assert_eq!(owner(&view, 0).as_deref(), Some("a"));
    assert!(kept.shared.status.lock().cache_refused.is_some());
    let saved = kept.written.recv().await.unwrap();
    assert_eq!((saved.mesh.as_str(), saved.epoch), ("mesh", 1));
}
