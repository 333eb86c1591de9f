//! The task that executes the core's actions.

mod actions;
mod drains;

use std::{
    collections::HashMap,
    future::Future,
    sync::{Arc, atomic::AtomicBool},
    time::Duration,
};

use futures::FutureExt as _;
use proto::v1::{HeartbeatRequest, HeartbeatResponse, WatchShardsRequest, presence};
use tokio::{
    sync::{Semaphore, mpsc, watch},
    task::JoinSet,
    time::Instant,
};

use super::{
    Condition, Peer, Report, Resizing, Serving, Shard,
    core::Core,
    event::{Event, ShardKey},
    obstacles::Subject,
    wire::{PERIOD_MAX, duration},
};
use crate::{
    Client, Error,
    clock::LeaseInstant,
    shards::{Heard, Known, is_diverged},
};

/// Maximum number of acknowledgements in flight.
const ACKS_MAX: usize = 16;
/// Maximum number of concurrent preparations. Further ones wait.
const PREPARING_MAX: usize = 64;
/// The delay before an ended watch is restarted.
const WATCH_RETRY_DELAY: Duration = Duration::from_millis(500);
/// Maximum time for which an idle, leaving peer tries to notify an unresponsive mesh.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(2);
/// The time that `Duty::stop` gets after a hand-over of any length, unless `stop_within` is shorter.
const STOP_GRACE: Duration = Duration::from_secs(10);
/// The task has an event at least this often, so a gap of [`PAUSE_MIN`] shows that the process did not run.
const EVENT_GAP_MAX: Duration = Duration::from_secs(2);
const PAUSE_MIN: Duration = Duration::from_secs(4);

/// A peer's contact with the mesh. A join waits for the first one.
#[derive(Default)]
pub(super) struct Contact {
    pub(super) has_heartbeat: bool,
    has_view: bool,
    /// True once the mesh has granted a lease, which it does only for a peer that is alive.
    pub(super) has_lease: bool,
    /// The last failure of a heartbeat or of the watch.
    pub(super) last_error: Option<Error>,
    /// The last history mark from a leader. It outlasts a rejoin, which a rolled-back cluster may have caused.
    pub(super) history_mark: Vec<u8>,
    /// The client with the secret of the latest join, until the peer has ended.
    pub(super) client: Option<Client>,
}

impl Contact {
    /// Resets the state after a rejoin. Keeps the last error, in case the join times out before another error occurs.
    pub(super) fn restart(&mut self, client: Option<Client>) {
        self.client = client;
        self.has_heartbeat = false;
        self.has_view = false;
        self.has_lease = false;
    }

    pub(super) fn is_complete(&self) -> bool {
        self.has_heartbeat && self.has_view
    }
}

/// Runs a peer. It hands its shards over after `stop`, and stops them at once after a failure.
/// A joined peer passes `contact`, and its run also ends if the mesh refuses a heartbeat.
///
/// Returns true if all work on the peer's shards has ended.
pub(super) async fn run(
    peer: Peer,
    stop: impl Future<Output = ()> + Send,
    contact: Option<watch::Sender<Contact>>,
) -> bool {
    let mut running = PeerTask::new(peer, contact);
    let mut failure = running.peer.failure.subscribe();
    let mut stop = std::pin::pin!(stop);
    running.handle_event(Event::Tick);
    let within = running.peer.stop_within.min(PERIOD_MAX);
    let mut signalled: Option<Instant> = None;
    let mut leaving_since: Option<Instant> = None;
    let mut idle_since: Option<Instant> = None;
    loop {
        let leaving = running.core.is_leaving();
        leaving_since = leaving_since.or_else(|| leaving.then(Instant::now));
        signalled = signalled.or(leaving_since);
        if leaving && running.core.is_idle() {
            if running.core.has_said_all() {
                break;
            }
            idle_since = idle_since.or_else(|| Some(Instant::now()));
        }
        let wake = running.core.wake().unwrap_or(Duration::MAX);
        let wake = (running.started + wake.min(running.last_event + EVENT_GAP_MAX)).to_timer();
        let end = signalled.map(|at| at + within);
        let exit = end
            .zip(leaving_since)
            .map(|(end, since)| exit_deadline(end, since + within.min(STOP_GRACE), idle_since));
        tokio::select! {
            () = &mut stop, if signalled.is_none() => {
                signalled = Some(Instant::now());
                running.begin_stop(Instant::now() + within);
            }
            () = sleep_until(end.map(|end| end - within / 10)), if !leaving && !running.drains.is_final => {
                let shards = running.core.serving().len();
                tracing::warn!(peer = running.peer.id, shards, "hand-over timed out: stopping the remaining shards");
                running.end_hand_over();
            }
            () = failure.wait_for(Option::is_some).map(drop), if !leaving => running.on_failure(),
            () = sleep_until(exit) => break,
            next = running.watch_events.recv(), if running.watch_retry_at.is_none() => match next {
                Some(next) => running.on_watch_event(next),
                // This should not happen while a node is reachable. Restart the watch, or no update would ever arrive.
                None => running.watch_retry_at = Some(Instant::now() + WATCH_RETRY_DELAY),
            },
            () = sleep_until(running.watch_retry_at) => running.restart_watch(running.core.known().clone()),
            done = running.tasks.join_next(), if !running.tasks.is_empty() => running.on_task_finished(done),
            Some(done) = running.drains.tasks.join_next() => done.into_iter().for_each(|done| running.on_drained(done)),
            () = sleep_until(Some(wake)) => running.handle_event(Event::Tick),
        }
    }
    if running.is_member {
        // The process may join again, and the next run does not know these preparations.
        running.tasks.shutdown().await;
        for (shard, _) in running.preparing.values() {
            running.peer.callbacks.abandon(shard);
        }
    }
    running.core.has_stopped_all()
}

/// Returns the time at which a leaving peer stops waiting. It is after `end` only if a `Duty::stop` was still running
/// at `end`.
fn exit_deadline(end: Instant, grace_end: Instant, idle_since: Option<Instant>) -> Instant {
    match idle_since {
        None => end.max(grace_end),
        Some(since) if since <= end => end.min(since + LEAVE_TIMEOUT),
        Some(since) => grace_end.min(since + LEAVE_TIMEOUT),
    }
}

struct PeerTask {
    peer: Peer,
    core: Core,
    /// The events of the current watch.
    watch_events: mpsc::Receiver<Heard>,
    /// The time at which to restart the watch, if it has ended.
    watch_retry_at: Option<Instant>,
    started: LeaseInstant,
    /// The time of the last event, since `started`.
    last_event: Duration,
    /// The time of that event on the clock of obstacles, which omits suspends.
    last_event_at: Instant,
    /// Running tasks. Each returns its result as events.
    tasks: JoinSet<Vec<Event>>,
    drains: drains::Drains,
    acks: Arc<Semaphore>,
    preparations: Arc<Semaphore>,
    /// A flag per preparation, set if it is abandoned while it waits for a permit.
    preparing: HashMap<ShardKey, (Shard, Arc<AtomicBool>)>,
    resizing: Resizing,
    is_member: bool,
    contact: watch::Sender<Contact>,
}

impl Drop for PeerTask {
    fn drop(&mut self) {
        // After a panic or a cancellation no watch update arrives. Without this, affinity shards would be served for
        // ever.
        self.peer.serving.end_affinity();
    }
}

impl PeerTask {
    fn new(peer: Peer, contact: Option<watch::Sender<Contact>>) -> Self {
        let resizing = peer.callbacks.resizing();
        Self {
            watch_events: start_watch(&peer, Known::default()),
            watch_retry_at: None,
            core: Core::new(&peer.id)
                .resizing(resizing != Resizing::Restart)
                .deferring(peer.drain.is_some())
                .swapping_tokens(peer.drain.is_some() && resizing == Resizing::Swap),
            resizing,
            started: LeaseInstant::now(),
            last_event: Duration::ZERO,
            last_event_at: Instant::now(),
            tasks: JoinSet::new(),
            drains: drains::Drains::default(),
            acks: Arc::new(Semaphore::new(ACKS_MAX)),
            preparations: Arc::new(Semaphore::new(PREPARING_MAX)),
            preparing: HashMap::new(),
            is_member: contact.is_some(),
            contact: contact.unwrap_or_default(),
            peer,
        }
    }

    fn begin_stop(&mut self, deadline: Instant) {
        self.announce_hand_over(deadline);
        // A program that reports `Leaving` has given up its lease, and must not be made to serve again.
        let hands_over = self.peer.hands_over && (self.peer.report)().condition != Condition::Leaving;
        self.handle_event(if hands_over { Event::HandOver } else { Event::Leave });
    }

    /// Replaces the current watch with a new one.
    fn restart_watch(&mut self, known: Known) {
        self.watch_events = start_watch(&self.peer, known);
        self.watch_retry_at = None;
    }

    fn on_watch_event(&mut self, event: Heard) {
        match event {
            Heard::Update { update, .. } => self.handle_event(Event::View(update)),
            Heard::Begun { mesh, epoch } => self.handle_event(Event::Begun { mesh, epoch }),
            Heard::Older(why) => tracing::warn!(
                peer = self.peer.id,
                why,
                "node is behind the peer's view; trying another"
            ),
            Heard::Broken(error) => {
                if is_diverged(&error) {
                    tracing::warn!(peer = self.peer.id, %error, "view dropped: the mesh does not continue its history");
                    self.core.forget_history(self.started.elapsed());
                    self.handle_event(Event::Tick);
                } else if !self.peer.serving.is_closed() {
                    tracing::info!(peer = self.peer.id, %error, "shard watch interrupted");
                }
                self.contact.send_modify(|contact| contact.last_error = Some(error));
            }
        }
    }

    fn spawn(&mut self, task: impl Future<Output = Event> + Send + 'static) {
        self.tasks.spawn(task.map(|event| vec![event]));
    }

    fn on_task_finished(&mut self, result: Option<Result<Vec<Event>, tokio::task::JoinError>>) {
        match result {
            Some(Ok(events)) => events.into_iter().for_each(|event| match event {
                Event::Leave => self.end_hand_over(),
                event => self.handle_event(event),
            }),
            // Panics in the program's callbacks do not get here, because their tasks catch them.
            Some(Err(error)) => tracing::error!(peer = self.peer.id, %error, "peer task failed"),
            None => {}
        }
    }

    /// Leaves, and tells the leader the reason. The stop may take long.
    fn on_failure(&mut self) {
        if let Some(reason) = self.peer.failure.borrow().as_ref().map(Error::to_string) {
            let serving = &self.peer.serving;
            serving.with_obstacles(|obstacles| obstacles.begin(Subject::Process, Instant::now(), &reason));
        }
        self.handle_event(Event::Leave);
    }

    fn handle_event(&mut self, event: Event) {
        let must_leave = self.is_member && event == Event::Refused && !self.core.is_leaving();
        if let Event::Answered { lease, .. } = event {
            self.contact.send_modify(|contact| {
                contact.has_heartbeat = true;
                contact.has_lease |= !lease.is_zero();
            });
        }
        let now = self.started.elapsed();
        let before = std::mem::replace(&mut self.last_event, now);
        let before_at = std::mem::replace(&mut self.last_event_at, Instant::now());
        if now >= before + PAUSE_MIN {
            let since = (self.started + before).to_timer();
            self.peer
                .serving
                .with_obstacles(|obstacles| obstacles.on_pause(since, before_at - since));
        }
        let actions = self.core.on(now, event);
        let has_view = self.core.has_view();
        self.contact
            .send_if_modified(|contact| std::mem::replace(&mut contact.has_view, has_view) != has_view);
        // Requests must be refused before the program is asked to stop a shard.
        let swaps = self.resizing == Resizing::Swap;
        let holds = self.peer.serving.update(&self.core, self.started, &actions, swaps);
        for (action, holds) in actions.into_iter().zip(holds) {
            self.execute(action, holds);
        }
        self.update_drains();
        if must_leave {
            self.handle_event(Event::Leave);
        }
    }

    fn send_heartbeat(&mut self, seen_revision: u64) {
        let Report {
            condition,
            capacity,
            load,
            telemetry,
            failed_keys,
        } = (self.peer.report)();
        let condition = self.core.condition().unwrap_or(match condition {
            Condition::Ready => presence::Condition::Ready,
            Condition::Busy => presence::Condition::Busy,
            Condition::Leaving => presence::Condition::Leaving,
        });
        if condition == presence::Condition::Leaving && !self.core.is_leaving() {
            self.core.renounce_lease();
        }
        let handing_over = condition == presence::Condition::HandingOver;
        let mut request = HeartbeatRequest {
            id: self.peer.id.clone(),
            condition: condition.into(),
            capacity,
            load,
            telemetry: telemetry.into_iter().collect(),
            failed_keys: super::wire::bound_failed_keys(failed_keys),
            seen_revision,
            seen_epoch: self.core.seen_epoch(),
            lease_epoch: self.core.lease_epoch(),
            history_mark: self.contact.borrow().history_mark.clone(),
            ..HeartbeatRequest::default()
        };
        self.update_blockers();
        self.peer.serving.fill_heartbeat(&mut request, &self.core);
        // Read the clock before sending, so that retries count against the lease.
        let sent = self.started.elapsed();
        let (sent_at, response) = (Instant::now(), self.peer.wire.heartbeat(request));
        let (peer, contact, serving) = (self.peer.id.clone(), self.contact.clone(), self.peer.serving.clone());
        let drains = self.peer.drain.is_some();
        self.tasks.spawn(async move {
            let mut response = response.await;
            record_heartbeat(&serving, sent_at, &response);
            if let Some(response) = response
                .as_mut()
                .ok()
                .filter(|response| !response.history_mark.is_empty())
            {
                contact.send_modify(|contact| contact.history_mark = std::mem::take(&mut response.history_mark));
            }
            let unchanged = response.as_ref().ok().filter(|response| response.unchanged_until > 0);
            let unchanged = unchanged.map(|response| Event::Unchanged {
                sent,
                after: seen_revision,
                until: response.unchanged_until,
                epoch: response.epoch,
            });
            let kept = response
                .as_ref()
                .ok()
                .filter(|response| response.keeping_lease.is_some());
            let kept = kept.map(|response| Event::Kept {
                sent,
                lease: duration(response.keeping_lease),
                view_revision: response.view_revision,
                epoch: response.epoch,
            });
            let has_ended = handing_over && response.as_ref().is_ok_and(|response| response.hand_over_ended);
            let outcome = match response {
                Ok(response) => Event::Answered {
                    sent,
                    lease: duration(response.lease),
                    view_revision: response.view_revision,
                    epoch: response.epoch,
                    next: duration(response.next),
                },
                Err(error) => {
                    // A peer that has reported its own crash expects refusals.
                    if !serving.is_closed() {
                        tracing::info!(peer, %error, "heartbeat failed");
                    }
                    contact.send_modify(|contact| contact.last_error = Some(error.clone()));
                    if is_refusal(&error) {
                        Event::Refused
                    } else {
                        Event::Unanswered
                    }
                }
            };
            // Only a peer that still drains needs the lease of the last response.
            let [outcome, kept] = [Some(outcome), kept].map(|event| event.filter(|_| drains || !has_ended));
            [unchanged, outcome, kept, has_ended.then_some(Event::Leave)]
                .into_iter()
                .flatten()
                .collect()
        });
    }
}

/// Records that a heartbeat has arrived, and why it brought no lease.
fn record_heartbeat(serving: &Serving, sent: Instant, response: &Result<HeartbeatResponse, Error>) {
    if response.is_ok() {
        serving.on_delivered(sent);
    }
    serving.set_renewal_failure(match response {
        Ok(response) if duration(response.lease).is_zero() => Some("the leader grants no lease".to_owned()),
        Ok(_) => None,
        Err(error) if is_refusal(error) => Some(format!("the control plane refuses the peer ({})", error.code())),
        Err(error) => Some(format!("heartbeats to the control plane fail ({})", error.code())),
    });
}

/// Starts a watch on the peer's own shards.
fn start_watch(peer: &Peer, known: Known) -> mpsc::Receiver<Heard> {
    let request = WatchShardsRequest {
        peer: peer.id.clone(),
        sparse_progress: true,
        accepts_ranges: true,
        ..WatchShardsRequest::default()
    };
    peer.wire.follow(request, known)
}

async fn sleep_until(at: Option<Instant>) {
    match at {
        Some(at) => tokio::time::sleep_until(at).await,
        None => std::future::pending().await,
    }
}

/// Returns true if the mesh rejects this peer permanently, as opposed to not responding.
fn is_refusal(error: &Error) -> bool {
    matches!(
        error.code(),
        "not_found" | "unauthenticated" | "credential_expired" | "scope_missing"
    )
}
