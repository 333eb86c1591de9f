//! One simulated peer: the SDK's peer, with an application that can be made slow, failing or faulty.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

use api_client::{
    Client, Error, Peer, Result,
    peer::{ClientWire, Duty, Serving, ShardKey, Why, Wire},
    shards::{Heard, Known, Token},
};
use futures::{FutureExt as _, future::BoxFuture};
use parking_lot::Mutex;
use proto::v1::{AcknowledgeMoveRequest, HeartbeatRequest, HeartbeatResponse, WatchShardsRequest};
use tokio::{
    sync::{mpsc, oneshot, watch},
    task::JoinHandle,
};

use super::{
    load::{Recorder, Traffic},
    watchman::{Serves, Watchman},
};

/// Time for which the planted peer keeps serving after it acknowledges a stop.
const LIES_FOR: Duration = Duration::from_secs(3);
/// Maximum watch events queued while a peer is partitioned. Further events wait in the connection.
const WAITING_MAX: usize = 64;

/// The injected behaviour of a peer. It can be changed at any time.
#[derive(Debug)]
pub struct Behaviour {
    /// Time to prepare or stop a shard, in ms.
    pub delay_ms: AtomicU64,
    /// Sends no acknowledgements.
    pub mute: AtomicBool,
    /// Fails to prepare any shard.
    pub refuses: AtomicBool,
    /// Keeps serving after it acknowledges a stop.
    pub lies: AtomicBool,
    /// Neither sends nor receives anything.
    cut_off: watch::Sender<bool>,
}

impl Default for Behaviour {
    fn default() -> Self {
        Self {
            delay_ms: AtomicU64::new(0),
            mute: AtomicBool::new(false),
            refuses: AtomicBool::new(false),
            lies: AtomicBool::new(false),
            cut_off: watch::Sender::new(false),
        }
    }
}

impl Behaviour {
    /// Partitions the peer, or heals it.
    pub fn cut_off(&self, cut_off: bool) {
        self.cut_off.send_replace(cut_off);
    }

    async fn take_time(delay_ms: u64) {
        if delay_ms > 0 {
            tokio::time::sleep(Duration::from_millis(delay_ms)).await;
        }
    }
}

/// One peer, running or not.
pub struct Simulated {
    id: Arc<str>,
    client: Client,
    watchman: Arc<Watchman>,
    traffic: Arc<Traffic>,
    /// Its injected behaviour.
    pub behaviour: Arc<Behaviour>,
    running: Option<Running>,
}

struct Running {
    task: JoinHandle<()>,
    stop: oneshot::Sender<()>,
}

impl Simulated {
    /// Creates a stopped peer. `client` has its credential.
    pub fn new(id: &str, client: Client, watchman: Arc<Watchman>, traffic: Arc<Traffic>) -> Self {
        Self {
            id: Arc::from(id),
            client,
            watchman,
            traffic,
            behaviour: Arc::default(),
            running: None,
        }
    }

    /// Its id.
    pub fn id(&self) -> &Arc<str> {
        &self.id
    }

    /// Returns true if it is running.
    pub fn is_running(&self) -> bool {
        self.running.is_some()
    }

    /// Starts the peer with empty state, like a new process.
    pub fn start(&mut self) {
        if self.running.is_some() {
            return;
        }
        let duty = Arc::new(ReportingDuty {
            id: Arc::clone(&self.id),
            behaviour: Arc::clone(&self.behaviour),
            watchman: Arc::clone(&self.watchman),
            serving: Mutex::default(),
            load: Recorder::new(Arc::clone(&self.traffic)),
        });
        let wire = Arc::new(CuttableWire {
            wire: Arc::new(ClientWire::new(self.client.clone())),
            behaviour: Arc::clone(&self.behaviour),
        });
        let (stop, stopped) = oneshot::channel();
        let peer = Peer::over(wire, &self.id, Arc::clone(&duty) as _);
        let serving = peer.serving();
        *duty.serving.lock() = serving.clone();
        let peer = peer.reports(move || duty.load.report(&serving));
        let task = tokio::spawn(peer.run(async move {
            // A dropped sender means that the peer was killed, so stop in that case too.
            let _ = stopped.await;
        }));
        self.running = Some(Running { task, stop });
    }

    /// Stops the peer immediately, like a crash.
    pub async fn crash(&mut self) {
        if let Some(running) = self.running.take() {
            running.task.abort();
            // Wait until the task has really ended.
            let _ = running.task.await;
            self.watchman.gone(&self.id);
        }
    }

    /// Stops the peer gracefully: it hands its shards over first.
    pub async fn stop(&mut self) {
        if let Some(Running { task, stop }) = self.running.take() {
            let _ = stop.send(());
            let _ = task.await;
            self.watchman.gone(&self.id);
        }
    }
}

/// The peer's application. It reports to the watchman and applies the injected behaviour.
struct ReportingDuty {
    id: Arc<str>,
    behaviour: Arc<Behaviour>,
    watchman: Arc<Watchman>,
    serving: Mutex<Serving>,
    load: Recorder,
}

/// A faulty peer that serves regardless of its lease.
struct IgnoresLease(Token);

impl Serves for IgnoresLease {
    fn token(&self, _: &ShardKey) -> Option<Token> {
        Some(self.0)
    }
}

impl Duty for ReportingDuty {
    fn prepare(&self, _: &ShardKey) -> BoxFuture<'static, std::result::Result<(), String>> {
        let (delay_ms, refuses) = (&self.behaviour.delay_ms, &self.behaviour.refuses);
        let (delay_ms, refuses) = (delay_ms.load(Ordering::Relaxed), refuses.load(Ordering::Relaxed));
        async move {
            Behaviour::take_time(delay_ms).await;
            if refuses {
                Err("injected failure".to_owned())
            } else {
                Ok(())
            }
        }
        .boxed()
    }

    fn abandon(&self, _: &ShardKey) {}

    fn start(&self, shard: &ShardKey, token: Token) {
        let serves: Arc<dyn Serves> = match self.behaviour.lies.load(Ordering::Relaxed) {
            true => Arc::new(IgnoresLease(token)),
            false => Arc::new(self.serving.lock().clone()),
        };
        self.load.start(shard, &self.id);
        self.watchman.started(&self.id, shard, token, serves);
    }

    fn stop(&self, shard: &ShardKey, _: Token, _: Why) -> BoxFuture<'static, ()> {
        self.load.stop(shard);
        let delay_ms = self.behaviour.delay_ms.load(Ordering::Relaxed);
        if self.behaviour.lies.load(Ordering::Relaxed) {
            let (watchman, id, shard) = (Arc::clone(&self.watchman), Arc::clone(&self.id), shard.clone());
            tokio::spawn(async move {
                tokio::time::sleep(LIES_FOR).await;
                watchman.stopped(&id, &shard);
            });
        } else {
            self.watchman.stopped(&self.id, shard);
        }
        Behaviour::take_time(delay_ms).boxed()
    }
}

/// The peer's connection to the mesh, which can be cut.
struct CuttableWire {
    wire: Arc<dyn Wire>,
    behaviour: Arc<Behaviour>,
}

impl CuttableWire {
    fn is_out(&self) -> bool {
        *self.behaviour.cut_off.borrow()
    }
}

fn cut_off() -> Error {
    Error::deadline("injected partition", "")
}

impl Wire for CuttableWire {
    fn heartbeat(&self, request: HeartbeatRequest) -> BoxFuture<'static, Result<HeartbeatResponse>> {
        if self.is_out() {
            return async { Err(cut_off()) }.boxed();
        }
        self.wire.heartbeat(request)
    }

    fn acknowledge(&self, request: AcknowledgeMoveRequest) -> BoxFuture<'static, Result<()>> {
        if self.is_out() || self.behaviour.mute.load(Ordering::Relaxed) {
            return async { Err(cut_off()) }.boxed();
        }
        self.wire.acknowledge(request)
    }

    fn follow(&self, request: WatchShardsRequest, known: Known) -> mpsc::Receiver<Heard> {
        let mut heard = self.wire.follow(request, known);
        let mut out = self.behaviour.cut_off.subscribe();
        let (sender, receiver) = mpsc::channel(WAITING_MAX);
        // The task ends with the watch, or when the receiver is dropped.
        tokio::spawn(async move {
            while let Some(next) = heard.recv().await {
                let mended = out.wait_for(|out| !*out).await.is_ok();
                if !mended || sender.send(next).await.is_err() {
                    return;
                }
            }
        });
        receiver
    }
}
