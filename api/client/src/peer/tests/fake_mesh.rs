//! A scripted control plane and duty, for tests of peers under paused time.

use std::sync::Arc;

use futures::future::{BoxFuture, pending, ready};
use parking_lot::{Mutex, MutexGuard};
use proto::v1::{
    AcknowledgeMoveRequest, HeartbeatRequest, HeartbeatResponse, JoinPeerRequest, WatchShardsRequest, presence,
};
use tokio::sync::mpsc;

use super::*;
use crate::{
    Error, Peer, Result,
    context::Environment,
    peer::{
        Duty, Join, Member, Wire,
        member::registrar::{Admission, Registrar},
    },
    shards::{Heard, Known},
};

#[derive(Default)]
pub(super) struct State {
    /// Error codes that the calls return.
    pub(super) join_error: Option<&'static str>,
    pub(super) heartbeat_error: Option<&'static str>,
    pub(super) watch_error: Option<&'static str>,
    pub(super) leave_error: Option<&'static str>,
    /// The snapshot of the next watch.
    pub(super) shards: Vec<v1::Shard>,
    pub(super) can_hand_over: bool,
    pub(super) withholds_lease: bool,
    /// The history mark of the next response, and that of the last heartbeat.
    pub(super) history_marks: (Vec<u8>, Vec<u8>),
    /// The call of the duty that panics, and the one that hangs, such as `start 0`.
    pub(super) panics: &'static str,
    pub(super) hangs: &'static str,
    /// Dropping this ends a hung `start`.
    pub(super) hung_start: Option<mpsc::Sender<()>>,

    pub(super) joins: Vec<JoinPeerRequest>,
    pub(super) has_crashed: bool,
    pub(super) heartbeats: usize,
    pub(super) last_heartbeat: HeartbeatRequest,
    /// The failures in the last heartbeat.
    pub(super) failures: Vec<v1::ShardFailure>,
    /// The last report of load by range.
    pub(super) range_loads: Vec<v1::RangeLoad>,
    pub(super) watch: Option<mpsc::Sender<Heard>>,
    /// Calls of the duty, acknowledgements and `LeavePeer`, in order.
    log: Vec<String>,
}

#[derive(Clone, Default)]
pub(super) struct FakeMesh(Arc<Mutex<State>>);

pub(super) fn error(code: &str) -> Error {
    Error::local(code, tonic::Code::Unknown, "scripted", "")
}

fn result(code: Option<&str>) -> Result<()> {
    code.map(error).map_or(Ok(()), Err)
}

impl FakeMesh {
    pub(super) fn with(shards: impl IntoIterator<Item = v1::Shard>) -> Self {
        let mesh = Self::default();
        mesh.state().shards.extend(shards);
        mesh
    }

    pub(super) fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock()
    }

    pub(super) async fn join_with(self, join: Join, environment: &Environment) -> Result<Member> {
        // Paused time does not advance by itself while Tokio's blocking pool is busy.
        join.join_with(Arc::new(self), environment, |call| {
            tokio::task::spawn_blocking(call);
            Ok(())
        })
        .await
    }

    /// Joins with this mesh as the duty.
    pub(super) fn member(&self) -> BoxFuture<'static, Result<Member>> {
        let (mesh, join) = (self.clone(), Peer::join("demo", "a:1").duty(Arc::new(self.clone())));
        Box::pin(async move { mesh.join_with(join, &Environment::default()).await })
    }

    pub(super) fn send(&self, heard: Heard) {
        self.state().watch.as_ref().unwrap().try_send(heard).unwrap();
    }

    pub(super) fn show(&self, view: Event) {
        let Event::View(update) = view else { unreachable!() };
        let token = String::new();
        self.send(Heard::Update { update, token });
    }

    /// Lets time pass, and returns the new lines of the log.
    pub(super) async fn log_after(&self, seconds: u64) -> Vec<String> {
        tokio::time::sleep(s(seconds)).await;
        std::mem::take(&mut self.state().log)
    }

    /// Logs a call of the duty, and panics if it is scripted to. Returns true if it must hang.
    pub(super) fn enter(&self, verb: &str, shard: &ShardKey) -> bool {
        let (call, mut state) = (format!("{verb} {}", shard.shard), self.state());
        state.log.push(call.clone());
        assert_ne!(state.panics, call, "a scripted panic");
        state.hangs == call
    }
}

impl Registrar for FakeMesh {
    fn join(&self, request: JoinPeerRequest, _: Duration) -> BoxFuture<'_, Result<Admission>> {
        self.state().joins.push(request);
        let mesh = self.clone();
        let admission = Admission {
            id: "a".to_owned(),
            secret: "".into(),
            wire: Arc::new(self.clone()),
            client: None,
            leave: Box::new(move |crash| {
                mesh.state().has_crashed = crash.is_some();
                mesh.state().log.push("leave".to_owned());
                Box::pin(ready(result(mesh.state().leave_error)))
            }),
        };
        Box::pin(async move {
            tokio::time::sleep(Duration::from_millis(10)).await;
            result(self.state().join_error).map(|()| admission)
        })
    }
}

impl Wire for FakeMesh {
    fn heartbeat(&self, request: HeartbeatRequest) -> BoxFuture<'static, Result<HeartbeatResponse>> {
        let mut state = self.state();
        state.heartbeats += 1;
        state.last_heartbeat.clone_from(&request);
        state.history_marks.1.clone_from(&request.history_mark);
        state.failures.clone_from(&request.failures);
        if !request.range_loads.is_empty() {
            state.range_loads.clone_from(&request.range_loads);
        }
        let is_leaving = request.condition() == presence::Condition::Leaving;
        let response = HeartbeatResponse {
            lease: LEASE.try_into().ok().filter(|_| !is_leaving && !state.withholds_lease),
            next: NEXT.try_into().ok(),
            epoch: 1,
            hand_over_ended: !state.can_hand_over,
            history_mark: std::mem::take(&mut state.history_marks.0),
            ..HeartbeatResponse::default()
        };
        Box::pin(ready(result(state.heartbeat_error).map(|()| response)))
    }

    fn acknowledge(&self, request: AcknowledgeMoveRequest) -> BoxFuture<'static, Result<()>> {
        let verb = if request.failed { "refuse" } else { "acknowledge" };
        self.state().log.push(format!("{verb} {}", request.shard));
        Box::pin(ready(Ok(())))
    }

    fn follow(&self, _: WatchShardsRequest, _: Known) -> mpsc::Receiver<Heard> {
        let (sender, receiver) = mpsc::channel(8);
        self.state().watch = Some(sender);
        let mesh = "mesh".to_owned();
        self.send(Heard::Begun { mesh, epoch: 1 });
        let shards = self.state().shards.clone();
        let watch_error = self.state().watch_error;
        match watch_error {
            Some(code) => self.send(Heard::Broken(error(code))),
            None => self.show(whole(5, shards)),
        }
        receiver
    }
}

impl Duty for FakeMesh {
    fn prepare(&self, shard: &ShardKey) -> BoxFuture<'static, std::result::Result<(), String>> {
        if self.enter("prepare", shard) {
            return Box::pin(pending());
        }
        Box::pin(ready(Ok(())))
    }

    fn abandon(&self, shard: &ShardKey) {
        self.enter("abandon", shard);
    }

    fn start(&self, shard: &ShardKey, _: Token) {
        if self.enter("start", shard) {
            let (sender, mut receiver) = mpsc::channel(1);
            self.state().hung_start = Some(sender);
            receiver.blocking_recv();
        }
    }

    fn stop(&self, shard: &ShardKey, _: Token, _: Why) -> BoxFuture<'static, ()> {
        if self.enter("stop", shard) {
            return Box::pin(pending());
        }
        Box::pin(ready(()))
    }

    fn follow(&self, shard: &ShardKey, owner: &crate::peer::Owner) {
        self.enter(&format!("follow {} for", owner.id), shard);
    }

    fn unfollow(&self, shard: &ShardKey) {
        self.enter("unfollow", shard);
    }

    fn failed(&self, error: &Error) {
        self.state().log.push(format!("failed {}", error.code()));
    }
}
