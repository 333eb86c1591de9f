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
    is_diverged,
    keep::{Shared, wall_ms},
    table::{ShardCount, View},
};
use crate::{Client, Error, Result};

/// The shortest time between two writes of the file.
pub(super) const WRITE_EVERY: Duration = Duration::from_secs(1);
/// The interval between writes while only the confirmed revision advances.
pub(super) const WRITE_IDLE_EVERY: Duration = Duration::from_secs(60);
/// The delay before failed shard count requests are retried.
const COUNT_RETRY_DELAY: Duration = Duration::from_millis(500);
/// Maximum number of waiting events that are applied to one copy of the map.
const BATCH_MAX: usize = 64;

/// The keeper's IO other than the watch. Every call may be slow.
pub(super) trait KeeperIo: Send + Sync + 'static {
    /// Fetches a namespace's shard count.
    fn count(&self, namespace: &str) -> BoxFuture<'static, Result<ShardCount>>;
    /// Writes the file; blocks.
    fn write(&self, path: &Path, saved: &Saved) -> io::Result<()>;
}

impl KeeperIo for Client {
    fn count(&self, namespace: &str) -> BoxFuture<'static, Result<ShardCount>> {
        let (client, id) = (self.clone(), namespace.to_owned());
        async move {
            let namespace = client.get_namespace(GetNamespaceRequest { id }).await?.message;
            Ok(ShardCount {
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
    keeper_io: Arc<dyn KeeperIo>,
    options: Options,
    shared: Arc<Shared>,
    events: mpsc::Receiver<Heard>,
    /// The mesh according to the watched node, or to the cache file before that.
    known: Known,
    token: String,
    /// True once the present stream has sent a snapshot or a progress message. Units before that may be old.
    caught_up: bool,
    /// The time of the next write, if the file is out of date.
    write_at: Option<Instant>,
    writing: Option<JoinHandle<io::Result<()>>>,
    /// The time of the next shard count request, if a count is missing.
    count_at: Option<Instant>,
    counting: Option<JoinHandle<Result<ShardCount>>>,
    /// The last namespace requested in this round. The next request is for the one after it.
    requested: Option<Arc<str>>,
    /// That namespace's creation revision at the time of the request.
    requested_created: Option<u64>,
}

impl Keeper {
    pub(super) fn new(
        keeper_io: Arc<dyn KeeperIo>,
        options: Options,
        start: Start,
        events: mpsc::Receiver<Heard>,
        shared: Arc<Shared>,
    ) -> Self {
        let ask_at = shared.view.load().uncounted().first().map(|_| Instant::now());
        Self {
            keeper_io,
            options,
            shared,
            events,
            known: start.known,
            token: start.token,
            caught_up: false,
            write_at: None,
            writing: None,
            count_at: ask_at,
            counting: None,
            requested: None,
            requested_created: None,
        }
    }

    pub(super) async fn run(mut self, mut stopped: watch::Receiver<bool>) {
        loop {
            // At most one write and one count request run at a time.
            let write_at = self.write_at.filter(|_| self.writing.is_none());
            let ask_at = self.count_at.filter(|_| self.counting.is_none());
            let mut events = Vec::new();
            tokio::select! {
                // The map was closed or dropped.
                () = stop_requested(&mut stopped) => break,
                count = self.events.recv_many(&mut events, BATCH_MAX) => match count {
                    0 => break,
                    _ => self.handle_events(events),
                },
                result = join_task(&mut self.writing) => self.on_write_finished(result),
                result = join_task(&mut self.counting) => self.on_count_finished(result),
                () = sleep_until(write_at) => self.write(),
                () = sleep_until(ask_at) => self.request_count(),
            }
            self.shared.changed.notify_waiters();
        }
        self.shared.freshness.expire();
        self.end_counting();
        if self.writing.is_some() {
            let result = join_task(&mut self.writing).await;
            self.on_write_finished(result);
        }
        if self.write_at.is_some() {
            self.write();
        }
        if self.writing.is_some() {
            let result = join_task(&mut self.writing).await;
            self.on_write_finished(result);
        }
    }

    /// Publishes each run of updates as one view, because a copy of the map costs more than an update.
    fn handle_events(&mut self, events: Vec<Heard>) {
        let mut draft = None;
        for event in events {
            if !matches!(event, Heard::Update { .. }) {
                self.publish(draft.take());
            }
            match event {
                Heard::Begun { mesh, epoch } => self.on_watch_started(Known { mesh, epoch }),
                Heard::Update { update, token } => {
                    let view = draft.get_or_insert_with(|| View::clone(&self.shared.view.load()));
                    self.apply_update(view, update, token);
                }
                Heard::Older(why) => {
                    self.shared.status.lock().lagging_nodes += 1;
                    self.on_interrupted(why, None);
                }
                Heard::Broken(why) if is_diverged(&why) => {
                    let reason = format!("the map was dropped, because the mesh does not continue its history: {why}");
                    self.drop_map(reason.clone());
                    (self.caught_up, self.shared.status.lock().last_error) = (false, Some(reason));
                }
                Heard::Broken(why) => {
                    let is_refusal = matches!(why.status(), Code::Unauthenticated | Code::PermissionDenied);
                    self.on_interrupted(why.to_string(), is_refusal.then_some(why));
                }
            }
        }
        self.publish(draft);
    }

    fn on_interrupted(&mut self, reason: String, refusal: Option<Error>) {
        self.caught_up = false;
        self.shared.freshness.expire();
        let mut status = self.shared.status.lock();
        if status.last_error.is_none() || status.refusal.is_some() != refusal.is_some() {
            tracing::warn!(reason, "shard map watch failed; retrying");
        }
        status.refusals.record(refusal.is_some());
        status.last_error = Some(reason);
        status.refusal = refusal;
    }

    fn apply_update(&mut self, view: &mut View, update: Update, token: String) {
        let unchanged = match &update {
            Update::Whole { .. } => false,
            Update::Revision { changes, .. } => changes.is_empty(),
            Update::Reached { .. } => true,
        };
        self.caught_up |= !matches!(update, Update::Revision { .. });
        view.apply_update(update);
        // Raise the epoch only now: the previous state may be from a history that the mesh has abandoned.
        view.raise_epoch(self.known.epoch);
        self.token = token;
        self.write_within(if unchanged { WRITE_IDLE_EVERY } else { WRITE_EVERY });
    }

    /// Shows an updated view to the readers, if there is one.
    fn publish(&mut self, view: Option<View>) {
        let Some(view) = view else { return };
        let revision = view.revision();
        if self.count_at.is_none() && self.counting.is_none() && !view.uncounted().is_empty() {
            self.count_at = Some(Instant::now());
        }
        self.shared.view.store(Arc::new(view));
        if self.caught_up {
            self.shared.freshness.renew();
        }
        let mut status = self.shared.status.lock();
        status.confirmed_at = Some(Instant::now());
        status.confirmed_wall_ms = Some(wall_ms());
        status.confirmed = true;
        (status.last_error, status.refusal) = (None, None);
        drop(status);
        self.publish_revision(revision);
    }

    /// Handles the start of a watch. If the mesh has changed, clears the map for the snapshot that follows.
    fn on_watch_started(&mut self, known: Known) {
        if !self.known.mesh.is_empty() && self.known.mesh != known.mesh {
            // Tokens of different meshes are not comparable.
            self.drop_map(format!("it is for mesh {:?}, not {:?}", self.known.mesh, known.mesh));
        }
        self.known = known;
    }

    /// Empties the map until the next snapshot, and removes its file.
    fn drop_map(&mut self, reason: String) {
        tracing::warn!(reason, "shard map dropped");
        self.shared.freshness.expire();
        let mut status = self.shared.status.lock();
        if !status.confirmed {
            status.cache_refused = Some(reason);
        }
        status.confirmed = false;
        (status.confirmed_at, status.confirmed_wall_ms) = (None, None);
        drop(status);
        self.shared.view.store(Arc::default());
        self.shared.confirmed_revision.send_replace(None);
        self.token.clear();
        self.write_within(Duration::ZERO);
        self.end_counting();
    }

    fn record_error(&self, why: String) {
        self.shared.status.lock().last_error = Some(why);
    }

    /// Wakes the waiters, once every namespace in the map has its shard count.
    fn publish_revision(&self, revision: u64) {
        if self.shared.view.load().uncounted().is_empty() {
            self.shared.confirmed_revision.send_replace(Some(revision));
        }
    }

    fn end_counting(&mut self) {
        if let Some(counting) = self.counting.take() {
            counting.abort();
        }
        (self.count_at, self.requested) = (None, None);
    }

    /// Requests the next missing shard count. Namespaces are tried round-robin, so that a failing one blocks no other.
    fn request_count(&mut self) {
        self.count_at = None;
        let uncounted = self.shared.view.load().uncounted();
        let is_next = |namespace: &&Arc<str>| self.requested.as_ref().is_none_or(|previous| *namespace > previous);
        let Some(namespace) = uncounted.iter().find(is_next).or(uncounted.first()) else {
            return;
        };
        self.counting = Some(tokio::spawn(self.keeper_io.count(namespace)));
        self.requested_created = self.shared.view.load().created_revision(namespace);
        self.requested = Some(Arc::clone(namespace));
    }

    fn on_count_finished(&mut self, result: std::result::Result<Result<ShardCount>, JoinError>) {
        let Some(namespace) = self.requested.clone() else {
            return;
        };
        match result {
            Ok(Ok(count)) => {
                let mut view = View::clone(&self.shared.view.load());
                // Ignore the response if the namespace was recreated meanwhile.
                if view.created_revision(&namespace) == self.requested_created {
                    view.set_count(&namespace, count);
                    self.shared.view.store(Arc::new(view));
                    // A cached map cannot locate keys without the count.
                    self.write_within(WRITE_EVERY);
                }
            }
            Ok(Err(why)) => self.record_error(why.to_string()),
            Err(error) => self.record_error(error.to_string()),
        }
        let view = self.shared.view.load_full();
        match view.uncounted().last() {
            None => {
                self.requested = None;
                if self.shared.status.lock().confirmed {
                    self.publish_revision(view.revision());
                }
            }
            Some(last) if *last > namespace => self.count_at = Some(Instant::now()),
            Some(_) => {
                self.requested = None;
                self.count_at = Some(Instant::now() + COUNT_RETRY_DELAY);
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
        let Some(path) = self.options.cache.clone() else {
            return;
        };
        if self.token.is_empty() {
            self.writing = Some(tokio::task::spawn_blocking(move || match std::fs::remove_file(path) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
                removed => removed,
            }));
            return;
        }
        let (keeper_io, view) = (Arc::clone(&self.keeper_io), self.shared.view.load_full());
        let (mesh, token) = (self.known.mesh.clone(), self.token.clone());
        let namespace = self.options.namespace.clone().unwrap_or_default();
        let heard_ms = self.shared.status.lock().confirmed_wall_ms.unwrap_or_default();
        self.writing = Some(tokio::task::spawn_blocking(move || {
            let saved = Saved::from_view(&view, &mesh, &namespace, &token, heard_ms);
            keeper_io.write(&path, &saved)
        }));
    }

    fn on_write_finished(&mut self, result: std::result::Result<io::Result<()>, JoinError>) {
        let failed = match result {
            Ok(Ok(())) => None,
            Ok(Err(error)) => Some(error.to_string()),
            Err(error) => Some(error.to_string()),
        };
        if failed.is_some() {
            self.write_within(WRITE_EVERY);
        }
        let mut status = self.shared.status.lock();
        if let (None, Some(reason)) = (&status.cache_unwritten, &failed) {
            tracing::warn!(reason, "cannot write the shard map file");
        }
        status.cache_unwritten = failed;
    }
}

/// Waits for a task's result. Never resolves if there is no task.
async fn join_task<T>(task: &mut Option<JoinHandle<T>>) -> std::result::Result<T, JoinError> {
    match task {
        Some(running) => {
            let result = running.await;
            *task = None;
            result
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
