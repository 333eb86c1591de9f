//! Plays a trace against a whole [`Member`], under paused time. Each call of the member waits until the trace ends it.
//!
//! `api/python/tests/differential/member.py` is the same player for the Python SDK.

use std::{
    any::Any,
    cell::Cell,
    io,
    panic::resume_unwind,
    sync::{Arc, OnceLock},
};

use futures::{
    FutureExt as _,
    channel::oneshot,
    executor::block_on,
    future::{BoxFuture, pending},
};
use parking_lot::Mutex;
use proto::v1::{AcknowledgeMoveRequest, HeartbeatRequest, HeartbeatResponse, JoinPeerRequest, WatchShardsRequest};
use serde_json::{Value, json};
use tokio::{
    sync::mpsc,
    time::{Instant, sleep, sleep_until},
};

use super::{fake_mesh::error, *};
use crate::{
    Error, Peer, Result,
    clock::tests::suspend,
    context::Environment,
    peer::{
        Listener, Member, Owner, Resizing, Shard, StopReason, Wire,
        member::registrar::{Admission, Registrar},
    },
    shards::{Heard, Known},
};

/// The runtime stands still while a duty's thread has its turn, so a trace always gives the same result.
type Turn = oneshot::Sender<()>;

thread_local! {
    static TURN: Cell<Option<Turn>> = const { Cell::new(None) };
}

/// Runs a call of the duty on a thread, and waits until it returns or blocks.
fn spawn_in_turn(call: Box<dyn FnOnce() + Send>) -> io::Result<()> {
    let (turn, over) = oneshot::channel();
    std::thread::spawn(move || {
        TURN.set(Some(turn));
        call();
    });
    block_on(over).ok();
    Ok(())
}

#[derive(Default)]
struct State {
    /// The member's calls since the last step.
    calls: Vec<String>,
    /// The calls that wait for their result, with names such as `stop 0`.
    waiting: Vec<(String, oneshot::Sender<(Value, Turn)>)>,
    watch: Option<mpsc::Sender<Heard>>,
    joins: usize,
    resizing: Option<Resizing>,
}

/// The mesh and the duty of the member.
#[derive(Clone, Default)]
struct Script(Arc<Mutex<State>>);

impl Script {
    fn log(&self, call: String) {
        self.0.lock().calls.push(call);
    }

    fn enter(&self, name: String, arguments: &str) -> oneshot::Receiver<(Value, Turn)> {
        let (sender, receiver) = oneshot::channel();
        self.log(format!("{name}: {arguments}"));
        self.0.lock().waiting.push((name, sender));
        receiver
    }

    /// Logs a call, and resolves to the result that the trace gives it.
    fn call(&self, name: String, arguments: &str) -> BoxFuture<'static, Result<Value>> {
        let ended = self.enter(name, arguments);
        Box::pin(async move {
            let (event, _) = ended.await.unwrap();
            match event["error"].as_str() {
                None => Ok(event["response"].clone()),
                Some("deadline_exceeded") => Err(Error::deadline("scripted", "")),
                Some(code) => Err(error(code)),
            }
        })
    }

    /// Ends the oldest waiting call that the event names, if there is one.
    fn end_call(&self, event: &Value) {
        let mut state = self.0.lock();
        state.waiting.retain(|(_, sender)| !sender.is_canceled());
        if let Some(place) = state.waiting.iter().position(|(name, _)| event["call"] == *name) {
            let ((name, sender), (turn, over)) = (state.waiting.remove(place), oneshot::channel());
            sender.send((event.clone(), turn)).unwrap();
            if name.starts_with("start") {
                block_on(over).ok();
            }
        }
    }

    fn show(&self, event: &Value) {
        let heard = match vectors::event_of(event) {
            _ if event["type"] == "diverged" => Heard::Broken(error("diverged")),
            Event::Begun { mesh, epoch } => Heard::Begun { mesh, epoch },
            Event::View(update) => Heard::Update {
                update,
                token: String::new(),
            },
            _ => panic!("unknown event {event}"),
        };
        // The watch is closed once the member has ended.
        self.0.lock().watch.as_ref().unwrap().try_send(heard).ok();
    }
}

impl Registrar for Script {
    /// Admits the member once. The pause before another join is random, so traces do not cover it.
    fn join(&self, _: JoinPeerRequest, _: Duration) -> BoxFuture<'_, Result<Admission>> {
        self.0.lock().joins += 1;
        if self.0.lock().joins > 1 {
            return pending().boxed();
        }
        let script = self.clone();
        let leave = Box::new(move |_: Option<String>| -> BoxFuture<'static, Result<()>> {
            script.log("leave".to_owned());
            Box::pin(async { Ok(()) })
        });
        let (id, wire) = ("a".to_owned(), Arc::new(self.clone()));
        Box::pin(async {
            Ok(Admission {
                id,
                secret: "".into(),
                wire,
                client: None,
                leave,
            })
        })
    }
}

impl Wire for Script {
    fn heartbeat(&self, request: HeartbeatRequest) -> BoxFuture<'static, Result<HeartbeatResponse>> {
        let arguments = format!("{} {}", request.condition().as_str_name(), request.seen_revision);
        let response = self.call("heartbeat".to_owned(), &arguments);
        Box::pin(async { Ok(proto::json::from_slice(response.await?.to_string().as_bytes()).unwrap()) })
    }

    fn acknowledge(&self, request: AcknowledgeMoveRequest) -> BoxFuture<'static, Result<()>> {
        let (step, token) = (request.step().as_str_name(), Token::from(request.token));
        let arguments = format!("{} {step} {token} {}", request.begun, request.failed);
        let response = self.call(format!("acknowledge {}", request.shard), &arguments);
        response.map(|result| result.map(drop)).boxed()
    }

    fn follow(&self, _: WatchShardsRequest, known: Known) -> mpsc::Receiver<Heard> {
        let (sender, receiver) = mpsc::channel(1);
        self.log(format!("watch: {} {}", known.mesh, known.epoch));
        self.0.lock().watch = Some(sender);
        receiver
    }
}

impl Listener for Script {
    fn prepare(&self, shard: &Shard, owner: Option<&Owner>) -> BoxFuture<'static, std::result::Result<(), String>> {
        let ended = self.call(
            format!("prepare {}", shard.key.shard),
            owner.map_or("", |owner| &owner.id),
        );
        Box::pin(async { ended.await.map(drop).map_err(|error| error.to_string()) })
    }

    fn abandon(&self, shard: &Shard) {
        self.log(format!("abandon {}", shard.key.shard));
    }

    fn start(&self, shard: &Shard, token: Token) -> std::result::Result<(), String> {
        let ended = self.enter(format!("start {}", shard.key.shard), &token.to_string());
        drop(TURN.take());
        if let Ok((event, turn)) = block_on(ended) {
            TURN.set(Some(turn));
            if event["error"].is_string() {
                resume_unwind(Box::new(()));
            }
        }
        Ok(())
    }

    fn follow(&self, shard: &Shard, owner: &Owner, is_reader: bool) {
        self.log(format!("follow {}: {} {is_reader}", shard.key.shard, owner.id));
    }

    fn unfollow(&self, shard: &Shard) {
        self.log(format!("unfollow {}", shard.key.shard));
    }

    fn resizing(&self) -> Resizing {
        self.0.lock().resizing.unwrap_or(Resizing::Restart)
    }

    fn resize(
        &self,
        old: &[(Shard, Token)],
        new: &[(Shard, Token)],
    ) -> BoxFuture<'static, std::result::Result<(), String>> {
        let list = |shards: &[(Shard, Token)]| {
            Vec::from_iter(
                shards
                    .iter()
                    .map(|(shard, token)| format!("{}@{token}", shard.key.shard)),
            )
            .join(" ")
        };
        let ended = self.call(
            format!("resize {}", old[0].0.key.shard),
            &format!("{} -> {}", list(old), list(new)),
        );
        Box::pin(async { ended.await.map(drop).map_err(|error| error.to_string()) })
    }

    fn stop(&self, shard: &Shard, token: Token, reason: StopReason) -> BoxFuture<'static, ()> {
        let ended = self.call(
            format!("stop {}", shard.key.shard),
            &format!("{token} {}", reason.as_str()),
        );
        Box::pin(async {
            if ended.await.is_err() {
                resume_unwind(Box::new(()));
            }
        })
    }
}

fn erase(hold: impl Any) -> Box<dyn Any> {
    Box::new(hold)
}

/// Returns the member's calls and claims at each step.
#[tokio::main(flavor = "current_thread", start_paused = true)]
pub(super) async fn play(trace: &Value) -> Value {
    let time = |value: &Value| Duration::from_millis(value.as_u64().unwrap());
    let (script, began) = (Script::default(), Instant::now());
    script.0.lock().resizing = trace["resizing"].as_str().map(|name| match name {
        "call" => Resizing::Call,
        "swap" => Resizing::Swap,
        _ => Resizing::Restart,
    });
    let join = Peer::join("orders", "a:1")
        .listener(Arc::new(script.clone()))
        .timeout(s(86_400))
        .callback_timeout(time(&trace["listenerTimeout"]))
        .stop_within(time(&trace["stopWithin"]));
    let joined: Arc<OnceLock<Member>> = Arc::default();
    let (registrar, slot) = (Arc::new(script.clone()), Arc::clone(&joined));
    tokio::spawn(async move {
        if let Ok(member) = join.join_with(registrar, &Environment::default(), spawn_in_turn).await {
            slot.set(member).unwrap();
        }
    });
    let mut holds: Vec<(&Value, Box<dyn Any>)> = Vec::new();
    let mut decisions = Vec::new();
    for step in trace["steps"].as_array().unwrap() {
        sleep_until(began + time(&step["at"])).await;
        let (event, key) = (&step["event"], &step["event"]["key"]);
        match (event["type"].as_str().unwrap(), joined.get()) {
            ("return", _) => script.end_call(event),
            ("suspend", _) => suspend(time(&event["length"])),
            ("hold", Some(member)) => holds.extend(member.hold(key.as_str().unwrap()).map(|hold| (key, erase(hold)))),
            ("holdRead", Some(member)) => {
                holds.extend(member.hold_read(key.as_str().unwrap()).map(|hold| (key, erase(hold))));
            }
            ("release", _) => drop(
                holds
                    .iter()
                    .position(|(held, _)| *held == key)
                    .map(|at| holds.remove(at)),
            ),
            // The stop goes on without its caller.
            ("stop", Some(member)) => drop(member.stop().now_or_never()),
            ("tick" | "hold" | "holdRead" | "stop", _) => {}
            _ => script.show(event),
        }
        // Paused time advances only once every task waits.
        sleep(Duration::from_millis(1)).await;
        let claim = |key: &Value| {
            let claim = joined.get()?.claim(key.as_str().unwrap())?;
            Some(format!("{} {} {}", claim.shard, claim.token, claim.believed))
        };
        let claims: Vec<_> = trace["keys"].as_array().unwrap().iter().filter_map(claim).collect();
        let mut decision = json!({"calls": std::mem::take(&mut script.0.lock().calls), "claims": claims});
        if trace["resizing"].is_string() {
            let read = |key: &Value| {
                let claim = joined.get()?.claim_read(key.as_str().unwrap())?;
                Some(format!("{} {} {}", claim.shard, claim.is_reader, claim.believed))
            };
            decision["reads"] = trace["keys"].as_array().unwrap().iter().filter_map(read).collect();
        }
        decisions.push(decision);
    }
    // This ends the threads of the starts that still wait.
    script.0.lock().waiting.clear();
    decisions.into()
}
