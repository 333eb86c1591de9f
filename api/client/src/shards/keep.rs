//! The shared state of a shard map, and the handle of the task that updates it.

use std::{
    path::PathBuf,
    sync::Arc,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use arc_swap::{ArcSwap, Guard};
use parking_lot::Mutex;
use proto::v1::WatchShardsRequest;
use tokio::{
    sync::{Notify, watch},
    task::JoinHandle,
    time::Instant,
};

use super::{
    Known, Options, Standing, Start,
    cache::{self, Saved},
    follow::follow,
    freshness::{FRESH_FOR, Freshness},
    keeper::Keeper,
    table::View,
};
use crate::{Client, Error, Result, client::Follower, responses::Responses};

/// Timeout of the final write of the cache file.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(10);
/// A map is stuck once it has been unconfirmed for this long while the mesh was there.
const STUCK_AFTER: Duration = Duration::from_secs(10);

/// A shard map and its background task.
pub(super) struct MapHandle {
    pub(super) shared: Arc<Shared>,
    /// The client of the watch; `None` for a static map.
    pub(super) client: Option<Client>,
    /// Empty for all namespaces.
    namespace: String,
    task: Mutex<Option<JoinHandle<()>>>,
    /// Ends the task when it is set or dropped.
    stop: watch::Sender<bool>,
}

/// State that the task writes and all clones read.
pub(super) struct Shared {
    pub(super) view: ArcSwap<View>,
    pub(super) status: Mutex<MapStatus>,
    /// The revision that the mesh has confirmed; `None` before the first confirmation.
    pub(super) confirmed_revision: watch::Sender<Option<u64>>,
    pub(super) freshness: Freshness,
    /// Signalled if `view` or `status` may have changed.
    pub(super) changed: Notify,
}

/// The health of the map's watch and cache file.
#[derive(Default)]
pub(super) struct MapStatus {
    /// The time at which a node last confirmed that the map is complete, on the monotonic and the wall clock.
    pub(super) confirmed_at: Option<Instant>,
    pub(super) confirmed_wall_ms: Option<u64>,
    pub(super) confirmed: bool,
    pub(super) lagging_nodes: u64,
    pub(super) last_error: Option<String>,
    /// Set while the mesh refuses the watch's credential.
    pub(super) refusal: Option<Error>,
    /// Such refusals also prove that the mesh is there.
    pub(super) refusals: Responses,
    pub(super) cache_refused: Option<String>,
    pub(super) cache_unwritten: Option<String>,
}

impl Shared {
    pub(super) fn new(view: View, status: MapStatus) -> Arc<Self> {
        Arc::new(Self {
            view: ArcSwap::from_pointee(view),
            status: Mutex::new(status),
            confirmed_revision: watch::Sender::new(None),
            freshness: Freshness::expired(),
            changed: Notify::new(),
        })
    }
}

impl MapHandle {
    pub(super) async fn start(client: Client, options: Options) -> Arc<Self> {
        let mut status = MapStatus::default();
        let saved = match &options.cache {
            None => None,
            Some(path) => {
                load_cache(
                    path.clone(),
                    options.namespace.as_deref().unwrap_or_default(),
                    &mut status,
                )
                .await
            }
        };
        let view = saved.as_ref().map(Saved::to_view).unwrap_or_default();
        status.confirmed_wall_ms = saved.as_ref().map(|saved| saved.heard_ms);
        let shared = Shared::new(view, status);
        let (stop, stopped) = watch::channel(false);
        let saved = saved.unwrap_or_default();
        let start = Start {
            token: saved.token,
            known: Known {
                mesh: saved.mesh,
                epoch: saved.epoch,
            },
            revision: saved.revision,
        };
        let namespace = options.namespace.clone().unwrap_or_default();
        let request = WatchShardsRequest {
            namespace: namespace.clone(),
            // The mesh rejects a resume token from a watch without this flag, so a cached map without endpoints gets a
            // new snapshot.
            follow_endpoints: true,
            accepts_ranges: true,
            ..WatchShardsRequest::default()
        };
        let events = follow(client.clone(), request, start.clone());
        let keeper = Keeper::new(Arc::new(client.clone()), options, start, events, Arc::clone(&shared));
        let task = tokio::spawn(keeper.run(stopped));
        let map = Arc::new(Self {
            shared,
            client: Some(client.clone()),
            namespace,
            task: Mutex::new(Some(task)),
            stop,
        });

        // Most namespaces have the name of their service.
        map.follow_with(&client, &map.namespace);
        map
    }

    /// Makes the map a companion of the peers that derive from `other`, and prefers the one of `service`.
    pub(super) fn follow_with(self: &Arc<Self>, other: &Client, service: &str) {
        let Some(client) = &self.client else { return };
        let companions = other.companions();
        companions.add_map(Arc::<Self>::downgrade(self));
        client.accompany(companions, service);
    }

    /// Returns a static map without a watch.
    pub(super) fn fixed(view: View) -> Arc<Self> {
        let revision = view.revision();
        let shared = Shared::new(view, MapStatus::default());
        shared.confirmed_revision.send_replace(Some(revision));
        Self::from_shared(shared)
    }

    /// Returns a map that reads `shared` and has no task of its own.
    pub(super) fn from_shared(shared: Arc<Shared>) -> Arc<Self> {
        Arc::new(Self {
            shared,
            client: None,
            namespace: String::new(),
            task: Mutex::default(),
            stop: watch::Sender::new(true),
        })
    }

    pub(super) fn view(&self) -> Guard<Arc<View>> {
        self.shared.view.load()
    }

    pub(super) fn standing(&self) -> Standing {
        let view = self.shared.view.load();
        let status = self.shared.status.lock();
        let since_file = || {
            status
                .confirmed_wall_ms
                .map_or(Duration::MAX, |ms| Duration::from_millis(wall_ms().saturating_sub(ms)))
        };
        let age = status
            .confirmed_at
            .map_or_else(since_file, |confirmed_at| confirmed_at.elapsed());
        let fresh = status.confirmed && age < FRESH_FOR;
        Standing {
            revision: view.revision(),
            epoch: view.epoch(),
            confirmed: status.confirmed,
            stale_since_ms: (!fresh).then(|| status.confirmed_wall_ms.unwrap_or_default()),
            age,
            trouble: status.last_error.clone(),
            cache_refused: status.cache_refused.clone(),
            cache_unwritten: status.cache_unwritten.clone(),
            refused_older: view.refused_older() + status.lagging_nodes,
        }
    }

    pub(super) async fn wait(&self, revision: u64, deadline: Instant) -> Result<()> {
        let mut reached = self.shared.confirmed_revision.subscribe();
        let caught_up = reached.wait_for(|reached| reached.is_some_and(|reached| reached >= revision));
        if let Ok(Ok(_)) = tokio::time::timeout_at(deadline, caught_up).await {
            return Ok(());
        }
        let trouble = self.shared.status.lock().last_error.clone();
        let why = trouble.unwrap_or_else(|| "no node confirmed it".to_owned());
        let detail = format!("the shard map did not reach revision {revision} in time: {why}");
        Err(Error::deadline(detail, "the watch keeps retrying"))
    }

    pub(super) async fn close(&self) {
        self.stop.send_replace(true);
        let task = self.task.lock().take();
        if let Some(task) = task {
            // The task returns nothing.
            let _ = tokio::time::timeout(CLOSE_TIMEOUT, task).await;
        }
    }
}

impl Follower for MapHandle {
    fn stuck(&self) -> Option<String> {
        let client = self.client.as_ref()?;
        let is_closed = *self.stop.borrow();
        if is_closed || self.shared.freshness.is_current() {
            return None;
        }

        // Only the time in which the mesh was there counts. Otherwise all routers would be stuck at the end of an outage.
        let heartbeats = *client.companions().heartbeats.lock();
        let limit = STUCK_AFTER + client.resume_time();
        let status = self.shared.status.lock();
        let is_stuck = [heartbeats, status.refusals]
            .iter()
            .any(|responses| responses.span_after(status.confirmed_at) >= limit);
        if !is_stuck {
            return None;
        }

        let cause = status.last_error.as_deref().unwrap_or("no node confirms it");
        Some(match self.namespace.as_str() {
            "" => format!("cannot watch the shards: {cause}"),
            namespace => format!("cannot watch the shards of {namespace}: {cause}"),
        })
    }
}

/// Reads the cache file of an earlier process, if it is intact and for the same namespace.
async fn load_cache(path: PathBuf, namespace: &str, status: &mut MapStatus) -> Option<Saved> {
    let read = tokio::task::spawn_blocking(move || cache::load(&path)).await;
    match read {
        Ok(Ok(Some(saved))) if saved.namespace == namespace => return Some(saved),
        Ok(Ok(Some(saved))) => {
            status.cache_refused = Some(format!("it is for namespace {:?}, not {namespace:?}", saved.namespace));
        }
        Ok(Ok(None)) => {}
        Ok(Err(why)) => status.cache_refused = Some(why),
        Err(error) => status.cache_refused = Some(error.to_string()),
    }
    None
}

/// Returns the wall-clock time, in ms since the Unix epoch.
pub(super) fn wall_ms() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_millis()).unwrap_or(u64::MAX)
}
