//! Follows a request until the service has ended it. The end of the client's connection proves nothing.

use std::{pin::pin, sync::Arc, thread};

use futures::future::{BoxFuture, FutureExt as _};
use http::{HeaderMap, Response};
use http_body::Body as _;
use http_body_util::BodyExt as _;
use hyper::upgrade::OnUpgrade;
use tokio::{
    runtime::Handle,
    time::{Instant, sleep_until, timeout},
};

use super::{Call, Failure, call::Shape, load::Carried, running::Running};
use crate::{
    backend::Progress,
    custody::{SLOW, WorkKind},
    http::{
        BoxBody, ByteBody, headers,
        pipe::Pipe,
        replay::Upload,
        reply::{self, Body, Piece},
        websocket,
    },
    report::{Cause, Fault, is_stalled},
};

/// A request that the service works on.
pub(crate) struct Exchange {
    running: Running,
    shape: Shape,
    upload: Upload,
    load: Carried,
    /// True from a good start of the response until it fails.
    has_succeeded: bool,
    /// True once the response has had data.
    has_message: bool,
    /// The time from which a gRPC call without a message counts as a watch; `None` once it does, and for all else.
    quiet_until: Option<Instant>,
    /// True if the response has ended in a way that hides the end of the service's work.
    is_cancelled: bool,
    progress: Option<Arc<Progress>>,
}

impl Exchange {
    pub fn new(running: Running, call: &Call, progress: Option<Arc<Progress>>) -> Self {
        let shape = call.shape;
        let mut exchange = Self {
            load: running.begin_load(call.is_backlog),
            running,
            shape,
            upload: call.upload.clone(),
            has_message: false,
            has_succeeded: false,
            quiet_until: shape.is_grpc.then(|| Instant::now() + shape.response_timeout),
            is_cancelled: false,
            progress,
        };
        if shape.is_stream {
            exchange.classify(WorkKind::NamedStream);
        }
        if shape.is_grpc && call.upload.is_open() {
            let on_message = exchange.message_recorder();
            call.upload.observe(move || on_message(true));
        }
        exchange
    }

    /// Records that no response comes. Unless the request `is_ended`, the service may still work on it.
    pub fn fail(&mut self, is_ended: bool) {
        self.note_outcome(true);
        self.running.work.is_ended = is_ended;
    }

    /// Records that the service has not seen the request. Another attempt may still succeed.
    pub fn withdraw(&mut self) {
        self.load.excuse();
        self.running.work.is_ended = true;
    }

    /// Waits for the service, unless the request is cut first.
    async fn wait_for<T>(&mut self, mut next: impl Future<Output = T> + Unpin) -> Result<T, Fault> {
        loop {
            // The request may yet prove to be a stream, or a slow upload.
            let is_uploading = !self.has_message && self.upload.is_open();
            let review_at = is_uploading.then(|| Instant::now() + SLOW / 4).or(self.quiet_until);
            tokio::select! {
                biased;
                () = self.running.until_cut() => {
                    if self.running.kind == WorkKind::PossibleStream {
                        tracing::warn!("cutting a call that seems endless: if it is, name it with --streams; if not, raise --drain");
                    }
                    self.upload.detach();
                    let fault = self.running.explain_cut();
                    match fault.cause.is_failure() {
                        true => self.load.answered(true),
                        false => self.load.excuse(),
                    }
                    return Err(fault);
                }
                next = &mut next => return Ok(next),
                Some(()) = async { Box::pin(sleep_until(review_at?)).map(Some).await } => {
                    if self.shape.is_grpc {
                        self.classify_grpc();
                    } else if self.upload.is_open() {
                        self.running.work.mark_transfer();
                    }
                }
            }
        }
    }

    fn classify_grpc(&mut self) {
        self.quiet_until
            .take_if(|until| self.has_message || *until <= Instant::now());
        self.classify(match (self.upload.is_open(), self.has_message) {
            (true, true) => WorkKind::Stream,
            (false, false) if self.quiet_until.is_some() => WorkKind::Request,
            _ => WorkKind::PossibleStream,
        });
    }

    fn classify(&mut self, kind: WorkKind) {
        self.running.classify(kind);
        if self.has_messages() {
            self.load.becomes_stream();
        }
    }

    /// Returns true if the data consists of messages, unlike that of a download.
    fn has_messages(&self) -> bool {
        match self.running.kind {
            WorkKind::Request => false,
            WorkKind::PossibleStream => self.shape.is_grpc,
            WorkKind::Stream | WorkKind::NamedStream => true,
        }
    }

    /// Returns the function to call for each message of a stream, with true for one from its client.
    fn message_recorder(&self) -> impl Fn(bool) + Send + Sync + use<> {
        let (on_question, count) = (self.running.work.message_recorder(), self.load.message_counter());
        move |is_from_client| {
            count();
            if is_from_client {
                on_question();
            }
        }
    }

    fn note_progress(&self) {
        if let Some(progress) = &self.progress {
            progress.note();
        }
    }

    /// Connects an upgraded client with the service.
    pub fn tunnel(mut self, client: OnUpgrade, service: OnUpgrade) {
        self.note_progress();
        self.running.free_place();
        self.note_outcome(false);
        self.classify(WorkKind::Stream);
        tokio::spawn(async move {
            let (drain, on_message) = (self.running.work.custody.limits.drain, self.message_recorder());
            let has_failed = websocket::tunnel(
                client,
                service,
                on_message,
                self.running.until_cut().map(|()| drain),
                drain,
            )
            .await;
            self.note_outcome(has_failed);
            self.end();
        });
    }

    fn end(mut self) {
        self.running.work.is_ended = !self.is_cancelled;
    }

    /// Returns the response for the client. If its body is still to come, a task reads that.
    pub fn pass(mut self, response: Response<impl ByteBody + Unpin>) -> Response<Body> {
        self.note_progress();
        self.running.free_place();
        let mut response = reply::pass(response);
        if !self.shape.is_grpc || response.status().is_server_error() {
            self.note_outcome(response.status().is_server_error());
        } else if response.body().is_end_stream() {
            self.note_status(response.headers());
        }
        response.body().arrived.iter().for_each(|piece| self.note_piece(piece));
        let Some((source, client)) = response.body_mut().divert() else {
            self.end();
            return response;
        };
        if self.shape.is_grpc {
            self.classify_grpc();
        } else {
            self.running.work.mark_transfer();
            self.classify(self.shape.kind_of(&response));
        }
        tokio::spawn(self.pump(source, client));
        response
    }

    fn note_piece(&mut self, piece: &Piece) {
        self.note_progress();
        match piece.as_ref().map(|frame| frame.trailers_ref()) {
            Ok(Some(trailers)) => self.note_status(trailers),
            Ok(None) => {
                self.has_message = true;
                self.note_outcome(false);
            }
            Err(_) => {
                self.is_cancelled = true;
                self.fail(false);
            }
        }
    }

    fn note_outcome(&mut self, has_failed: bool) {
        if has_failed && self.upload.has_failed() {
            return self.load.excuse();
        }
        self.load.answered(has_failed);
        if std::mem::replace(&mut self.has_succeeded, !has_failed) && has_failed {
            // The good start is reported already, so this counts as a request of its own, without load.
            self.running.begin_load(true).answered(true);
        }
    }

    fn note_status(&mut self, fields: &HeaderMap) {
        self.is_cancelled = headers::is_grpc_cancellation(fields);
        // A watch may end at its deadline by design.
        self.note_outcome(headers::is_grpc_failure(fields) && !(self.is_cancelled && self.has_message));
    }

    /// Passes a body on to its end. If the client leaves, the rest is discarded.
    async fn pump(mut self, mut source: BoxBody, mut client: Pipe) {
        let (mut left, count) = (None::<Instant>, self.load.message_counter());
        while !source.is_end_stream() {
            let (patience, asked) = (self.shape.patience(self.running.kind), Instant::now());
            let frame = tokio::select! {
                biased;
                () = client.closed(), if left.is_none() => {
                    left = Some(Instant::now());
                    if is_stalled(&source, asked) {
                        self.note_outcome(true);
                    }
                    continue;
                }
                Some(()) = async { sleep_until(left? + patience).map(Some).await } => return,
                frame = self.wait_for(source.frame()) => frame,
            };
            if let Ok(Some(piece)) = &frame {
                self.note_piece(piece);
            }
            let frame = match frame {
                Ok(Some(Ok(frame))) => frame,
                Ok(None) => break,
                Ok(Some(Err(_))) if self.upload.has_failed() => {
                    return client.finish(Err(Cause::Client.with("the upload broke off").into()));
                }
                Ok(Some(Err(error))) => return client.finish(Err(error)),
                Err(fault) => return client.finish(Err(fault.into())),
            };
            if frame.is_data() && self.has_messages() {
                count();
            }
            if frame.is_data() && self.shape.is_grpc {
                self.classify_grpc();
            }
            if let Err(fault) = self.wait_for_room(&mut client).await {
                return client.finish(Err(fault.into()));
            }
            client.send(frame);
            // A body in this process may always be ready.
            tokio::task::coop::consume_budget().await;
        }
        self.end();
        client.finish(Ok(()));
    }

    /// Waits until the client takes more. One that reads nothing for the drain limit is dropped, if it delays a move.
    async fn wait_for_room(&mut self, client: &mut Pipe) -> Result<(), Fault> {
        let mut limit = self.running.work.custody.limits.drain;
        while self.wait_for(pin!(timeout(limit, client.room()))).await?.is_err() {
            limit = SLOW / 4;
            if self.running.work.is_awaited() {
                client.finish(Err(Cause::Client.with("the client has stalled").into()));
            }
        }
        Ok(())
    }
}

/// The wait for a response's start. If the client leaves, it goes on in a task: the service is still working.
///
/// `F` takes the response. The handler comes first, so that it is dropped before its work counts as ended.
pub(crate) struct Detachable<T, R, F>(Option<(BoxFuture<'static, T>, Exchange, F)>)
where
    T: Send + 'static,
    F: FnOnce(Exchange, T) -> R + Send + 'static;

impl<T: Send, R, F: FnOnce(Exchange, T) -> R + Send> Detachable<T, R, F> {
    pub fn new(exchange: Exchange, response: impl Future<Output = T> + Send + 'static, finish: F) -> Self {
        Self(Some((Box::pin(response), exchange, finish)))
    }

    pub async fn wait(&mut self, call: &Call) -> Result<R, Failure> {
        let (response, exchange, _) = self.0.as_mut().ok_or(Failure::TimedOut)?;
        let waited = call
            .shape
            .within_timeout(&call.upload, pin!(exchange.wait_for(response).map(Ok)))
            .await;
        let response = waited.inspect_err(|_| exchange.load.answered(true))?;
        let (handler, exchange, finish) = self.0.take().ok_or(Failure::TimedOut)?;
        drop(handler);
        Ok(finish(exchange, response.map_err(Failure::Broken)?))
    }
}

impl<T: Send, R, F: FnOnce(Exchange, T) -> R + Send> Drop for Detachable<T, R, F> {
    fn drop(&mut self) {
        let Some((_, exchange, _)) = &mut self.0 else { return };
        // A handler that has panicked must not be polled again.
        if thread::panicking() {
            return exchange.fail(false);
        }
        match exchange.upload.waits_for_client() {
            true => exchange.load.excuse(),
            false => exchange.load.abandoned(),
        }
        if let Ok(runtime) = Handle::try_current()
            && let Some((response, mut exchange, finish)) = self.0.take()
        {
            runtime.spawn(timeout(exchange.shape.patience(WorkKind::Request), async move {
                if let Ok(response) = exchange.wait_for(response).await {
                    finish(exchange, response);
                }
            }));
        }
    }
}
