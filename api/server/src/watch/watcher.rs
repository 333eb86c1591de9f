//! The response body of one watch. It holds only its position; messages are shared with all watches of the same
//! filter.

use std::{
    collections::VecDeque,
    net::SocketAddr,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};

use bytes::{Bytes, BytesMut};
use futures::future::BoxFuture;
use http_body::{Body, Frame};
use proto::codes::Code;
use raft::env::IdentityStatus;
use statemachine::Position;
use tokio::time::{Instant, Sleep, sleep_until};
use tonic::Status;

use super::{
    feed::FeedPoll,
    feeds::Subscription,
    frames::{Event, Wire},
    hub::Hub,
    pacer::Turn,
    replay::{self, HistoryBatch},
    snapshot::Snapshot,
};
use crate::{
    Error,
    auth::Proof,
    call::Call,
    core::Core,
    limits::permits::Permit,
    read::cursor,
    rest,
    telemetry::metrics::{GaugeGuard, WatchEndLabels},
};

/// Result of polling the body of a watch.
type FramePoll = Poll<Option<Result<Frame<Bytes>, Status>>>;

/// Maximum number of consecutive history reads without progress before the watch fails.
const EMPTY_READS_MAX: u32 = 3;

/// The client of a watch, with its wire format, deadline and permit.
pub(crate) struct Subscriber {
    pub(crate) call: Arc<Call>,
    pub(crate) address: SocketAddr,
    pub(crate) wire: Wire,
    /// Maximum interval between progress messages.
    pub(crate) interval: Duration,
    /// Until this time, progress messages come at the shortest interval.
    pub(crate) eager_until: Instant,
    pub(crate) deadline: Instant,
    /// `None` if the watch is woken without the pacer.
    pub(super) turn: Option<Arc<Turn>>,
    pub(crate) _permit: Permit,
    pub(crate) _counted: GaugeGuard,
}

/// The position and first messages of a watch.
pub(crate) struct WatchStart {
    pub(crate) at: Position,
    pub(crate) begun: Event,
    pub(crate) snapshot: Option<Snapshot>,
    pub(crate) keeps_map: bool,
    /// The time at which the first progress message is due.
    pub(crate) progress_at: Instant,
}

/// A watch.
pub(crate) struct Watcher {
    core: Arc<Core>,
    hub: Arc<Hub>,
    subscription: Subscription,
    subscriber: Subscriber,
    /// Everything up to here was sent.
    at: Position,
    /// The first position, if the client keeps a map. A reseed can bring a recovered history while the watch is open.
    map_from: Option<Position>,
    stage: Stage,
    /// True if the watch can resume from `at`, which requires a complete snapshot.
    is_resumable: bool,
    /// True once the watch has caught up.
    live: bool,
    empty_reads: u32,
    progress_at: Instant,
    /// Wakes an idle watch. The runtime keeps timers in order, so only those that are due cost anything.
    timer: Pin<Box<Sleep>>,
    /// The time at which the last message was sent. Cleared when the client polls and none is waiting.
    last_sent: Option<Instant>,
    /// Resolves when the connection's client certificate is no longer trusted.
    withdrawn: Option<BoxFuture<'static, ()>>,
    began: Instant,
    messages: u64,
    end_code: Option<&'static str>,
}

enum Stage {
    Begun(Box<(Event, Option<Snapshot>)>),
    Snapshot(Box<Snapshot>),
    /// Reading history.
    Reading(BoxFuture<'static, Result<HistoryBatch, Error>>),
    /// Sending a batch that was read from history.
    HistoryBatch(VecDeque<Arc<Event>>, Position),
    Live,
}

impl Watcher {
    pub(super) fn new(
        core: Arc<Core>,
        hub: Arc<Hub>,
        subscription: Subscription,
        subscriber: Subscriber,
        start: WatchStart,
    ) -> Self {
        let WatchStart {
            at,
            begun,
            snapshot,
            keeps_map,
            progress_at,
        } = start;
        let trust = subscriber.call.certificate_trust.clone();
        let withdrawn = trust.map(|trust| -> BoxFuture<'static, ()> { Box::pin(async move { trust.revoked().await }) });
        Self {
            core,
            hub,
            subscription,
            subscriber,
            at,
            map_from: keeps_map.then_some(at),
            is_resumable: snapshot.is_none(),
            stage: Stage::Begun(Box::new((begun, snapshot))),
            live: false,
            empty_reads: 0,
            progress_at,
            timer: Box::pin(sleep_until(progress_at)),
            last_sent: None,
            withdrawn,
            began: Instant::now(),
            messages: 0,
            end_code: None,
        }
    }

    /// Returns the error that ends the watch, if it must end now.
    fn check_open(&self, now: Instant) -> Result<(), Error> {
        if self.core.stop.is_cancelled() {
            return Err(Error::new(Code::Unavailable, "this node is stopping").hint("resume on another node"));
        }
        self.core.check_fit_to_serve()?;
        // A stale snapshot that the client asked for is sent to its end.
        if self.is_resumable {
            self.hub.mesh_contact.check_not_lost_since(self.began)?;
        }
        self.core.check_not_revoked(&self.subscriber.call.principal)?;
        if self
            .subscriber
            .call
            .certificate_trust
            .as_ref()
            .is_some_and(IdentityStatus::is_revoked)
        {
            return Err(self.untrusted_error());
        }
        let expires = self.subscriber.call.principal.expires_s;
        if expires.is_some_and(|end| end <= self.core.clock.wall_ms() / 1000) {
            return Err(
                Error::new(Code::CredentialExpired, "the credential of this watch has expired")
                    .hint("get a new one and resume with the token"),
            );
        }
        if now >= self.subscriber.deadline {
            return Err(
                Error::new(Code::DeadlineExceeded, "the stream's deadline has passed").hint("resume with the token")
            );
        }
        let stall_timeout = Duration::from_millis(self.core.config.deadlines.watch_stall_ms);
        match self.last_sent {
            Some(last_sent) if now.saturating_duration_since(last_sent) > stall_timeout => {
                let measured = format!("{} ms", now.saturating_duration_since(last_sent).as_millis());
                let detail = "the client did not read this watch's pending messages for too long";
                Err(too_slow(detail, measured, format!("{} ms", stall_timeout.as_millis())))
            }
            _ => Ok(()),
        }
    }

    /// Runs after a message was chosen, so that the checked state is at least as new as the message.
    fn check_state(&mut self) -> Result<(), Error> {
        let filter = &self.subscription.feed.filter;
        if filter.confinement.is_none() && filter.fixed_namespace().is_none() && self.map_from.is_none() {
            return Ok(());
        }
        let view = self.core.handle.view();
        let mesh = &view.state().mesh;
        let confined = filter
            .confinement
            .as_ref()
            .map_or(Ok(()), |one| one.check_current(mesh));
        let checked = confined.and_then(|()| filter.check_readable(mesh)).and_then(|()| {
            self.map_from
                .map_or(Ok(()), |from| cursor::check_not_recovered(from, mesh))
        });
        // The message is dropped, so the error must not offer its position as a resume token.
        self.is_resumable &= checked.is_ok();
        checked
    }

    /// Returns the error for a connection that closes because its certificate's CA was removed.
    fn untrusted_error(&self) -> Error {
        match self.subscriber.call.principal.proof {
            Proof::Certificate => Error::new(
                Code::CredentialExpired,
                "the authority of this watch's certificate is not trusted here any more",
            )
            .hint("get a certificate from a current authority, and resume with the token"),
            Proof::Jwt | Proof::Session | Proof::PeerSecret | Proof::Loopback => Error::new(
                Code::Unavailable,
                "the connection is closed: the authority of its certificate is not trusted here any more",
            )
            .hint("connect without it, or with one from a current authority, and resume with the token"),
        }
    }

    /// Fails if a watch that had caught up has fallen too far behind.
    fn check_lag(&self, lag: u64) -> Result<(), Error> {
        let max = self.core.config.limits.watch_lag_revisions_max;
        if self.live && lag > max {
            let detail = "this watch has fallen too far behind";
            return Err(too_slow(detail, format!("{lag} revisions"), format!("{max} revisions")));
        }
        Ok(())
    }

    /// Sets the timer for the next progress message, the deadline or the credential's expiry.
    fn set_timer(&mut self, now: Instant, cx: &mut Context<'_>) {
        let mut due = self.progress_at.min(self.subscriber.deadline);
        if let Some(end_s) = self.subscriber.call.principal.expires_s {
            let left_ms = end_s.saturating_mul(1000).saturating_sub(self.core.clock.wall_ms());
            due = due.min(now + Duration::from_millis(left_ms.min(3_600_000)));
        }
        let due = self.hub.tick_after(due.max(now));
        if self.timer.deadline() != due {
            self.timer.as_mut().reset(due);
        }
        if self.timer.as_mut().poll(cx).is_ready() {
            cx.waker().wake_by_ref();
        }
    }

    /// Returns a progress message. It carries the epoch if the mesh has a topology.
    fn progress(&self) -> Arc<Event> {
        let view = self.core.handle.view();
        let mesh = &view.state().mesh;
        let timeline = mesh
            .timelines()
            .iter()
            .rfind(|timeline| timeline.id == self.at.timeline);
        let epoch = mesh.topology().and(timeline).map(|timeline| timeline.epoch);
        self.subscription.feed.progress(self.at, epoch)
    }

    fn send_event(&mut self, event: &Event, now: Instant) -> FramePoll {
        let bytes = event.encoded_for(self.subscriber.wire, &self.subscription.feed.filter.method.output);
        self.last_sent = Some(now);
        self.progress_at = match now < self.subscriber.eager_until {
            true => now + super::PROGRESS_MIN,
            false => now + self.subscriber.interval,
        };
        Poll::Ready(Some(Ok(Frame::data(bytes))))
    }

    /// Sends the event of one revision, and advances the position.
    fn send_change(&mut self, event: &Event, now: Instant) -> FramePoll {
        self.at = event.position;
        self.messages += 1;
        self.subscription.feed.sent.inc();
        self.send_event(event, now)
    }

    fn poll_next(&mut self, now: Instant, cx: &mut Context<'_>) -> Result<FramePoll, Error> {
        loop {
            match &mut self.stage {
                Stage::Begun(_) => return Ok(self.begin(now)),
                Stage::Snapshot(snapshot) => {
                    let (chunk, last) = snapshot.next(&self.subscription.feed.filter, &self.subscription.feed.mesh);
                    if last {
                        self.is_resumable = true;
                        self.stage = Stage::Live;
                    }
                    return Ok(self.send_event(&chunk, now));
                }
                Stage::Reading(read) => match read.as_mut().poll(cx) {
                    Poll::Ready(batch) => {
                        let HistoryBatch { events, upto } = batch?;
                        self.empty_reads = if upto == self.at { self.empty_reads + 1 } else { 0 };
                        if self.empty_reads > EMPTY_READS_MAX {
                            return Err(Error::internal("reading history made no progress"));
                        }
                        self.stage = Stage::HistoryBatch(events, upto);
                    }
                    Poll::Pending => {
                        self.subscription.park(cx);
                        return Ok(Poll::Pending);
                    }
                },
                Stage::HistoryBatch(events, upto) => {
                    if let Some(event) = events.pop_front() {
                        return Ok(self.send_change(&event, now));
                    }
                    self.at = *upto;
                    self.stage = Stage::Live;
                    self.check_lag(self.subscription.lag(self.at.revision))?;
                    if now >= self.progress_at {
                        let progress = self.progress();
                        return Ok(self.send_event(&progress, now));
                    }
                }
                Stage::Live => match self.subscription.next(self.at, cx) {
                    FeedPoll::Event(event, lag) => {
                        self.check_lag(lag)?;
                        return Ok(self.send_change(&event, now));
                    }
                    FeedPoll::Behind => {
                        self.check_lag(self.subscription.lag(self.at.revision))?;
                        self.subscription.accept_resets();
                        let (core, hub) = (Arc::clone(&self.core), Arc::clone(&self.hub));
                        let feed = Arc::clone(&self.subscription.feed);
                        let request_id = self.subscriber.call.request_id.clone();
                        self.stage = Stage::Reading(Box::pin(replay::next_batch(core, hub, feed, self.at, request_id)));
                    }
                    FeedPoll::Idle(head) => {
                        self.live = true;
                        if head.revision > self.at.revision {
                            self.at = head;
                        }
                        if now < self.progress_at {
                            return Ok(Poll::Pending);
                        }
                        let progress = self.progress();
                        return Ok(self.send_event(&progress, now));
                    }
                },
            }
        }
    }

    fn begin(&mut self, now: Instant) -> FramePoll {
        let Stage::Begun(beginning) = std::mem::replace(&mut self.stage, Stage::Live) else {
            return Poll::Ready(None);
        };
        let (begun, snapshot) = *beginning;
        if let Some(snapshot) = snapshot {
            self.stage = Stage::Snapshot(Box::new(snapshot));
        }
        let bytes = begun.encoded_for(self.subscriber.wire, &self.subscription.feed.filter.method.output);
        self.last_sent = Some(now);
        Poll::Ready(Some(Ok(Frame::data(match self.subscriber.wire {
            Wire::Grpc => bytes,
            Wire::Sse => {
                let mut first = BytesMut::from(rest::RETRY.as_bytes());
                first.extend_from_slice(&bytes);
                first.freeze()
            }
        }))))
    }

    /// Builds the final frame, with the error and the resume token.
    fn end(&mut self, error: Error) -> Frame<Bytes> {
        self.end_code = Some(error.code().as_str());
        let error = match self.is_resumable {
            true => error.with(|problem| {
                problem.token = self
                    .subscription
                    .feed
                    .filter
                    .token(&self.subscription.feed.mesh, self.at)
            }),
            false => error,
        };
        let request_id = &self.subscriber.call.request_id;
        match self.subscriber.wire {
            Wire::Grpc => {
                let mut trailers = http::HeaderMap::new();
                let _ = error.into_status(request_id).add_header(&mut trailers);
                Frame::trailers(trailers)
            }
            Wire::Sse => Frame::data(rest::error_event(&error, request_id)),
        }
    }
}

fn too_slow(detail: &str, measured: String, limit: String) -> Error {
    Error::new(Code::WatchTooSlow, detail)
        .with(|problem| (problem.measured, problem.limit) = (measured, limit))
        .hint("resume with the token, and read faster or use a narrower filter")
}

impl Body for Watcher {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(self: Pin<&mut Self>, cx: &mut Context<'_>) -> FramePoll {
        let this = self.get_mut();
        if this.end_code.is_some() {
            return Poll::Ready(None);
        }
        let paced = this.subscriber.turn.as_ref().map(|turn| turn.waker(cx.waker()));
        let cx = &mut Context::from_waker(paced.as_ref().unwrap_or(cx.waker()));
        let now = Instant::now();
        let polled = this.check_open(now).and_then(|()| this.poll_next(now, cx));
        match polled.and_then(|frame| this.check_state().map(|()| frame)) {
            Ok(Poll::Pending) => {
                this.last_sent = None;
                this.set_timer(now, cx);
                // Polling registers the waker, so that withdrawing the certificate wakes this watch.
                match this.withdrawn.as_mut().map(|withdrawn| withdrawn.as_mut().poll(cx)) {
                    Some(Poll::Ready(())) => {
                        let error = this.untrusted_error();
                        Poll::Ready(Some(Ok(this.end(error))))
                    }
                    Some(Poll::Pending) | None => Poll::Pending,
                }
            }
            Ok(ready) => ready,
            Err(error) => Poll::Ready(Some(Ok(this.end(error)))),
        }
    }

    fn is_end_stream(&self) -> bool {
        self.end_code.is_some()
    }
}

impl Drop for Watcher {
    fn drop(&mut self) {
        let (call, end) = (&self.subscriber.call, self.end_code.unwrap_or("left"));
        let labels = WatchEndLabels { end };
        self.core.metrics.watch_ends.get_or_create(&labels).inc();
        tracing::info!(
            target: "meshkit::access",
            request_id = %call.request_id,
            action = call.method.action.as_str(),
            principal = %call.principal.subject,
            transport = call.transport,
            address = %self.subscriber.address,
            end,
            revision = self.at.revision.0,
            messages = self.messages,
            lasted_ms = u64::try_from(self.began.elapsed().as_millis()).unwrap_or(u64::MAX),
            "a watch has ended"
        );
    }
}
