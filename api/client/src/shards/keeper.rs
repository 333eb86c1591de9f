//! The task that updates a shard map: it applies watch events, fetches shard counts and writes the cache file.
//!
//! Fetches and writes run in their own tasks, so a hung disk or a slow node never delays an update.

use std::{io, path::Path, sync::Arc, time::Duration};

use futures::{FutureExt as _, future::BoxFuture};
use proto::v1::GetNamespaceRequest;
use tokio::{
    sync::{mpsc, watch},
    task::{JoinError, JoinHandle},
    time::Instant,
};
use tonic::Code;

use super::{
    Heard, Known, Options, Start, Update,
    cache::{self, Saved},
    keep::{Shared, wall_ms},
    table::{Count, View},
};
use crate::{Client, Error, Result};

/// The shortest time between two writes of the file.
pub(super) const WRITE_EVERY: Duration = Duration::from_secs(1);
/// The interval between writes while only the confirmed revision advances.
pub(super) const WRITE_IDLE_EVERY: Duration = Duration::from_secs(60);
/// The delay before failed shard count requests are retried.
const ASK_EVERY: Duration = Duration::from_millis(500);

/// The keeper's IO other than the watch. Every call may be slow.
pub(super) trait KeeperIo: Send + Sync + 'static {
    /// Fetches a namespace's shard count.
    fn count(&self, namespace: &str) -> BoxFuture<'static, Result<Count>>;
    /// Writes the file; blocks.
    fn write(&self, path: &Path, saved: &Saved) -> io::Result<()>;
}

impl KeeperIo for Client {
    fn count(&self, namespace: &str) -> BoxFuture<'static, Result<Count>> {
        let (client, id) = (self.clone(), namespace.to_owned());
        async move {
            let namespace = client.get_namespace(GetNamespaceRequest { id }).await?.message;
            Ok(Count {
                shards: namespace.shards,
                created: namespace.created_revision,
            })
        }
        .boxed()
    }

    fn write(&self, path: &Path, saved: &Saved) -> io::Result<()> {
        cache::store(path, saved)
    }
}

pub(super) struct Keeper {
    outside: Arc<dyn KeeperIo>,
    options: Options,
    shared: Arc<Shared>,
    heard: mpsc::Receiver<Heard>,
    /// The mesh according to the watched node, or to the cache file before that.
    known: Known,
    token: String,
    /// True once the present stream has sent a snapshot or a progress message. Units before that may be old.
    caught_up: bool,
    /// The time of the next write, if the file is out of date.
    write_at: Option<Instant>,
    writing: Option<JoinHandle<io::Result<()>>>,
    /// The time of the next shard count request, if a count is missing.
    ask_at: Option<Instant>,
    counting: Option<JoinHandle<Result<Count>>>,
    /// The last namespace requested in this round. The next request is for the one after it.
    asked: Option<Arc<str>>,
    /// That namespace's creation revision at the time of the request.
    asked_of: Option<u64>,
}

impl Keeper {
    pub(super) fn new(
        outside: Arc<dyn KeeperIo>,
        options: Options,
        start: Start,
        heard: mpsc::Receiver<Heard>,
        shared: Arc<Shared>,
    ) -> Self {
        let ask_at = shared.view.load().uncounted().first().map(|_| Instant::now());
        Self {
            outside,
            options,
            shared,
            heard,
            known: start.known,
            token: start.token,
            caught_up: false,
            write_at: None,
            writing: None,
            ask_at,
            counting: None,
            asked: None,
            asked_of: None,
        }
    }

    pub(super) async fn run(mut self, mut stopped: watch::Receiver<bool>) {
        loop {
            // At most one write and one count request run at a time.
            let write_at = self.write_at.filter(|_| self.writing.is_none());
            let ask_at = self.ask_at.filter(|_| self.counting.is_none());
            tokio::select! {
                // The map was closed or dropped.
                () = stop_requested(&mut stopped) => break,
                heard = self.heard.recv() => match heard {
                    Some(heard) => self.hear(heard),
                    None => break,
                },
                ended = end_of(&mut self.writing) => self.written(ended),
                ended = end_of(&mut self.counting) => self.counted(ended),
                () = sleep_until(write_at) => self.write(),
                () = sleep_until(ask_at) => self.count(),
            }
            self.shared.changed.notify_waiters();
        }
        self.shared.freshness.expire();
        self.end_counting();
        if self.writing.is_some() {
            let ended = end_of(&mut self.writing).await;
            self.written(ended);
        }
        if self.write_at.is_some() {
            self.write();
        }
        if self.writing.is_some() {
            let ended = end_of(&mut self.writing).await;
            self.written(ended);
        }
    }

    fn hear(&mut self, heard: Heard) {
        match heard {
            Heard::Begun { mesh, epoch } => self.begun(Known { mesh, epoch }),
            Heard::Update { update, token } => self.take(update, token),
            Heard::Older(why) => {
                self.shared.about.lock().older += 1;
                self.interrupted(why, None);
            }
            Heard::Broken(why) => {
                let is_refusal = matches!(why.status(), Code::Unauthenticated | Code::PermissionDenied);
                self.interrupted(why.to_string(), is_refusal.then_some(why));
            }
        }
    }

    fn interrupted(&mut self, reason: String, refusal: Option<Error>) {
        self.caught_up = false;
        self.shared.freshness.expire();
        let mut about = self.shared.about.lock();
        if about.trouble.is_none() || about.refusal.is_some() != refusal.is_some() {
            tracing::warn!(reason, "shard map watch failed; retrying");
        }
        (about.trouble, about.refusal) = (Some(reason), refusal);
    }

    fn take(&mut self, update: Update, token: String) {
        let unchanged = match &update {
            Update::Whole { .. } => false,
            Update::Revision { changes, .. } => changes.is_empty(),
            Update::Reached { .. } => true,
        };
        self.caught_up |= !matches!(update, Update::Revision { .. });
        let mut view = View::clone(&self.shared.view.load());
        view.take(update);
        // Raise the epoch only now: the previous state may be from a history that the mesh has abandoned.
        view.reach_epoch(self.known.epoch);
        let revision = view.revision();
        if self.ask_at.is_none() && self.counting.is_none() && !view.uncounted().is_empty() {
            self.ask_at = Some(Instant::now());
        }
        self.shared.view.store(Arc::new(view));
        if self.caught_up {
            self.shared.freshness.renew();
        }
        self.token = token;
        self.write_within(if unchanged { WRITE_IDLE_EVERY } else { WRITE_EVERY });
        let mut about = self.shared.about.lock();
        about.heard = Some(Instant::now());
        about.heard_wall_ms = Some(wall_ms());
        about.confirmed = true;
        (about.trouble, about.refusal) = (None, None);
        drop(about);
        self.reach(revision);
    }

    /// Handles the start of a watch. If the mesh has changed, clears the map for the snapshot that follows.
    fn begun(&mut self, known: Known) {
        if !self.known.mesh.is_empty() && self.known.mesh != known.mesh {
            // Tokens of different meshes are not comparable.
            let mut about = self.shared.about.lock();
            about.cache_refused = Some(format!("it is for mesh {:?}, not {:?}", self.known.mesh, known.mesh));
            about.confirmed = false;
            (about.heard, about.heard_wall_ms) = (None, None);
            drop(about);
            self.shared.view.store(Arc::default());
            self.shared.reached.send_replace(None);
            self.token.clear();
            self.write_at = None;
            self.end_counting();
        }
        self.known = known;
    }

    fn trouble(&self, why: String) {
        self.shared.about.lock().trouble = Some(why);
    }

    /// Wakes the waiters, once every namespace in the map has its shard count.
    fn reach(&self, revision: u64) {
        if self.shared.view.load().uncounted().is_empty() {
            self.shared.reached.send_replace(Some(revision));
        }
    }

    fn end_counting(&mut self) {
        if let Some(counting) = self.counting.take() {
            counting.abort();
        }
        (self.ask_at, self.asked) = (None, None);
    }

    /// Requests the shard count of the next uncounted namespace. They take turns, so that a failing one blocks no
    /// other.
    fn count(&mut self) {
        self.ask_at = None;
        let uncounted = self.shared.view.load().uncounted();
        let is_next = |namespace: &&Arc<str>| self.asked.as_ref().is_none_or(|asked| *namespace > asked);
        let Some(namespace) = uncounted.iter().find(is_next).or(uncounted.first()) else {
            return;
        };
        self.counting = Some(tokio::spawn(self.outside.count(namespace)));
        self.asked_of = self.shared.view.load().made_at(namespace);
        self.asked = Some(Arc::clone(namespace));
    }

    fn counted(&mut self, ended: std::result::Result<Result<Count>, JoinError>) {
        let Some(namespace) = self.asked.clone() else {
            return;
        };
        match ended {
            Ok(Ok(count)) => {
                let mut view = View::clone(&self.shared.view.load());
                // Ignore the response if the namespace was recreated meanwhile.
                if view.made_at(&namespace) == self.asked_of {
                    view.learn(&namespace, count);
                    self.shared.view.store(Arc::new(view));
                    // A cached map cannot locate keys without the count.
                    self.write_within(WRITE_EVERY);
                }
            }
            Ok(Err(why)) => self.trouble(why.to_string()),
            Err(error) => self.trouble(error.to_string()),
        }
        let view = self.shared.view.load_full();
        match view.uncounted().last() {
            None => {
                self.asked = None;
                if self.shared.about.lock().confirmed {
                    self.reach(view.revision());
                }
            }
            Some(last) if *last > namespace => self.ask_at = Some(Instant::now()),
            Some(_) => {
                self.asked = None;
                self.ask_at = Some(Instant::now() + ASK_EVERY);
            }
        }
    }

    /// Schedules a write of the cache file within this time.
    fn write_within(&mut self, within: Duration) {
        let at = Instant::now() + within;
        self.write_at = Some(self.write_at.map_or(at, |before| before.min(at)));
    }

    fn write(&mut self) {
        self.write_at = None;
        let (Some(path), false) = (self.options.cache.clone(), self.token.is_empty()) else {
            return;
        };
        let (outside, view) = (Arc::clone(&self.outside), self.shared.view.load_full());
        let (mesh, token) = (self.known.mesh.clone(), self.token.clone());
        let namespace = self.options.namespace.clone().unwrap_or_default();
        let heard_ms = self.shared.about.lock().heard_wall_ms.unwrap_or_default();
        self.writing = Some(tokio::task::spawn_blocking(move || {
            let saved = Saved::of(&view, &mesh, &namespace, &token, heard_ms);
            outside.write(&path, &saved)
        }));
    }

    fn written(&mut self, ended: std::result::Result<io::Result<()>, JoinError>) {
        let failed = match ended {
            Ok(Ok(())) => None,
            Ok(Err(error)) => Some(error.to_string()),
            Err(error) => Some(error.to_string()),
        };
        if failed.is_some() {
            self.write_within(WRITE_EVERY);
        }
        let mut about = self.shared.about.lock();
        if let (None, Some(reason)) = (&about.cache_unwritten, &failed) {
            tracing::warn!(reason, "cannot write the shard map file");
        }
        about.cache_unwritten = failed;
    }
}

/// Waits for a task's result. Never resolves if there is no task.
async fn end_of<T>(task: &mut Option<JoinHandle<T>>) -> std::result::Result<T, JoinError> {
    match task {
        Some(running) => {
            let ended = running.await;
            *task = None;
            ended
        }
        None => std::future::pending().await,
    }
}

async fn stop_requested(stop: &mut watch::Receiver<bool>) {
    // A dropped sender also means stop.
    let _ = stop.wait_for(|stop| *stop).await;
}

async fn sleep_until(at: Option<Instant>) {
    match at {
        Some(at) => tokio::time::sleep_until(at).await,
        None => std::future::pending().await,
    }
}
