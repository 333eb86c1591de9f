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
use harness::ownership::{IgnoresLease, OwnershipChecker, ServingProbe};
use parking_lot::Mutex;
use proto::v1::{AcknowledgeMoveRequest, HeartbeatRequest, HeartbeatResponse, WatchShardsRequest};
use tokio::{
    sync::{mpsc, oneshot, watch},
    task::JoinHandle,
};

use super::load::{Recorder, Traffic};

/// Time for which the planted peer keeps serving after it acknowledges a stop.
const LINGER_TIME: Duration = Duration::from_secs(3);
/// Maximum watch events queued while a peer is partitioned. Further events wait in the connection.
const QUEUED_EVENTS_MAX: usize = 64;

/// The injected behaviour of a peer. It can be changed at any time.
#[derive(Debug)]
pub struct Behaviour {
    /// Time to prepare or stop a shard, in ms.
    pub delay_ms: AtomicU64,
    /// Sends no acknowledgements.
    pub mute: AtomicBool,
    /// Fails to prepare any shard.
    pub fails_prepare: AtomicBool,
    /// Keeps serving after it acknowledges a stop.
    pub keeps_serving: AtomicBool,
    /// Neither sends nor receives anything.
    cut_off: watch::Sender<bool>,
}

impl Default for Behaviour {
    fn default() -> Self {
        Self {
            delay_ms: AtomicU64::new(0),
            mute: AtomicBool::new(false),
            fails_prepare: AtomicBool::new(false),
            keeps_serving: AtomicBool::new(false),
            cut_off: watch::Sender::new(false),
        }
    }
}

impl Behaviour {
    /// Partitions the peer, or heals it.
    pub fn set_partitioned(&self, cut_off: bool) {
        self.cut_off.send_replace(cut_off);
    }

    async fn delay(delay_ms: u64) {
        if delay_ms > 0 {
            tokio::time::sleep(Duration::from_millis(delay_ms)).await;
        }
    }
}

/// One peer, running or not.
pub struct SimulatedPeer {
    id: Arc<str>,
    client: Client,
    checker: Arc<OwnershipChecker>,
    traffic: Arc<Traffic>,
    /// Its injected behaviour.
    pub behaviour: Arc<Behaviour>,
    running: Option<Running>,
}

struct Running {
    task: JoinHandle<()>,
    stop: oneshot::Sender<()>,
}

impl SimulatedPeer {
    /// Creates a stopped peer. `client` has its credential.
    pub fn new(id: &str, client: Client, checker: Arc<OwnershipChecker>, traffic: Arc<Traffic>) -> Self {
        Self {
            id: Arc::from(id),
            client,
            checker,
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
            checker: Arc::clone(&self.checker),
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
            self.checker.record_exit(&self.id);
        }
    }

    /// Stops the peer gracefully: it hands its shards over first.
    pub async fn stop(&mut self) {
        if let Some(Running { task, stop }) = self.running.take() {
            let _ = stop.send(());
            let _ = task.await;
            self.checker.record_exit(&self.id);
        }
    }
}

/// The peer's application. It reports to the ownership checker and applies the injected behaviour.
struct ReportingDuty {
    id: Arc<str>,
    behaviour: Arc<Behaviour>,
    checker: Arc<OwnershipChecker>,
    serving: Mutex<Serving>,
    load: Recorder,
}

impl Duty for ReportingDuty {
    fn prepare(&self, _: &ShardKey) -> BoxFuture<'static, std::result::Result<(), String>> {
        let (delay_ms, refuses) = (&self.behaviour.delay_ms, &self.behaviour.fails_prepare);
        let (delay_ms, refuses) = (delay_ms.load(Ordering::Relaxed), refuses.load(Ordering::Relaxed));
        async move {
            Behaviour::delay(delay_ms).await;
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
        let serves: Arc<dyn ServingProbe> = match self.behaviour.keeps_serving.load(Ordering::Relaxed) {
            true => Arc::new(IgnoresLease(token)),
            false => Arc::new(self.serving.lock().clone()),
        };
        self.load.start(shard, &self.id);
        self.checker.record_start(&self.id, shard, token, serves);
    }

    fn stop(&self, shard: &ShardKey, _: Token, _: Why) -> BoxFuture<'static, ()> {
        self.load.stop(shard);
        let delay_ms = self.behaviour.delay_ms.load(Ordering::Relaxed);
        if self.behaviour.keeps_serving.load(Ordering::Relaxed) {
            let (checker, id, shard) = (Arc::clone(&self.checker), Arc::clone(&self.id), shard.clone());
            tokio::spawn(async move {
                tokio::time::sleep(LINGER_TIME).await;
                checker.record_stop(&id, &shard);
            });
        } else {
            self.checker.record_stop(&self.id, shard);
        }
        Behaviour::delay(delay_ms).boxed()
    }
}

/// The peer's connection to the mesh, which can be cut.
struct CuttableWire {
    wire: Arc<dyn Wire>,
    behaviour: Arc<Behaviour>,
}

impl CuttableWire {
    fn is_partitioned(&self) -> bool {
        *self.behaviour.cut_off.borrow()
    }
}

fn partition_error() -> Error {
    Error::deadline("injected partition", "")
}

impl Wire for CuttableWire {
    fn heartbeat(&self, request: HeartbeatRequest) -> BoxFuture<'static, Result<HeartbeatResponse>> {
        if self.is_partitioned() {
            return async { Err(partition_error()) }.boxed();
        }
        self.wire.heartbeat(request)
    }

    fn acknowledge(&self, request: AcknowledgeMoveRequest) -> BoxFuture<'static, Result<()>> {
        if self.is_partitioned() || self.behaviour.mute.load(Ordering::Relaxed) {
            return async { Err(partition_error()) }.boxed();
        }
        self.wire.acknowledge(request)
    }

    fn follow(&self, request: WatchShardsRequest, known: Known) -> mpsc::Receiver<Heard> {
        let mut events = self.wire.follow(request, known);
        let mut is_cut = self.behaviour.cut_off.subscribe();
        let (sender, receiver) = mpsc::channel(QUEUED_EVENTS_MAX);
        // The task ends with the watch, or when the receiver is dropped.
        tokio::spawn(async move {
            while let Some(next) = events.recv().await {
                let healed = is_cut.wait_for(|is_cut| !*is_cut).await.is_ok();
                if !healed || sender.send(next).await.is_err() {
                    return;
                }
            }
        });
        receiver
    }
}
