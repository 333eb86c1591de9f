//! Follows a request until the service has ended it. The end of the client's connection proves nothing.

use std::{
    pin::{Pin, pin},
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};

use futures::future::BoxFuture;
use http::Response;
use http_body::Body as _;
use http_body_util::BodyExt as _;
use hyper::upgrade::OnUpgrade;
use tokio::{
    runtime::Handle,
    time::{Instant, sleep, sleep_until, timeout},
};

use super::{Call, Failure, call::Shape, running::Running};
use crate::{
    custody::{SLOW, WorkKind},
    health::Progress,
    http::{
        BoxBody, ByteBody, headers,
        pipe::Pipe,
        replay::Upload,
        reply::{self, Body},
        websocket,
    },
};

const CUT: &str = "the key's shard has stopped here";

/// A request that the service works on.
pub(crate) struct Exchange {
    running: Running,
    shape: Shape,
    upload: Upload,
    /// True once a gRPC response has had a message.
    has_message: bool,
    progress: Option<Arc<Progress>>,
}

impl Exchange {
    pub fn new(mut running: Running, call: &Call, progress: Option<Arc<Progress>>) -> Self {
        if !call.is_backlog {
            running.record_load();
        }
        if call.shape.is_stream {
            running.classify(WorkKind::Expendable);
        } else if call.shape.is_grpc {
            call.upload.observe(running.work.message_recorder());
        }
        Self {
            running,
            shape: call.shape,
            upload: call.upload.clone(),
            has_message: false,
            progress,
        }
    }

    /// Records that the service does not work on the request.
    pub fn end(&mut self) {
        self.running.work.is_ended = true;
    }

    /// Waits for the service, unless the request is cut first.
    pub async fn wait_for<T>(&mut self, mut next: impl Future<Output = T> + Unpin) -> Result<T, Failure> {
        loop {
            let may_become_stream = self.shape.is_grpc && !self.has_message && self.upload.is_open();
            tokio::select! {
                biased;
                () = self.running.until_cut() => {
                    if self.running.kind == WorkKind::Ambiguous {
                        tracing::warn!("cutting a call that seems endless: if it is, name it with --streams; if not, raise --drain");
                    }
                    self.upload.detach();
                    return Err(Failure::Broken(CUT.to_owned()));
                }
                next = &mut next => return Ok(next),
                () = async { Box::pin(sleep(SLOW / 4)).await }, if may_become_stream => self.classify_grpc(),
            }
        }
    }

    fn classify_grpc(&mut self) {
        self.running.classify(match (self.upload.is_open(), self.has_message) {
            (true, true) => WorkKind::Stream,
            (true, false) | (false, true) => WorkKind::Ambiguous,
            (false, false) => WorkKind::Request,
        });
    }

    fn note_progress(&self) {
        if let Some(progress) = &self.progress {
            progress.note();
        }
    }

    /// Connects an upgraded client with the service.
    pub fn tunnel(mut self, client: OnUpgrade, service: OnUpgrade) {
        self.note_progress();
        self.running.classify(WorkKind::Stream);
        tokio::spawn(async move {
            let drain = self.running.work.custody.limits.drain;
            websocket::tunnel(
                client,
                service,
                self.running.work.message_recorder(),
                self.running.until_cut(),
                drain,
            )
            .await;
            self.end();
        });
    }

    /// Returns the response for the client. If its body is still to come, a task reads that.
    pub fn pass(mut self, response: Response<impl ByteBody>) -> Response<Body> {
        self.note_progress();
        let mut response = reply::pass(response);
        match response.body_mut().divert() {
            None if self.shape.is_grpc && headers::is_grpc_cancellation(response.headers()) => {}
            None => self.end(),
            Some((source, client)) => {
                if !self.shape.is_grpc {
                    self.running.classify(self.shape.kind_of(&response));
                }
                tokio::spawn(self.pump(source, client));
            }
        }
        response
    }

    /// Passes a body on to its end. If the client leaves, the rest is discarded.
    async fn pump(mut self, mut source: BoxBody, mut client: Pipe) {
        let (mut left, mut is_cancelled) = (None, false);
        while !source.is_end_stream() {
            let patience = self.shape.patience(self.running.kind);
            let frame = tokio::select! {
                biased;
                () = async {
                    client.closed().await;
                    sleep_until(*left.get_or_insert_with(Instant::now) + patience).await;
                } => return,
                frame = self.wait_for(source.frame()) => frame,
            };
            let frame = match frame {
                Ok(Some(Ok(frame))) => frame,
                Ok(None) => break,
                Ok(Some(Err(error))) => return client.finish(Err(error)),
                Err(_) => return client.finish(Err(CUT.into())),
            };
            self.note_progress();
            is_cancelled = frame.trailers_ref().is_some_and(headers::is_grpc_cancellation);
            if self.shape.is_grpc && frame.is_data() {
                self.has_message = true;
                self.classify_grpc();
            }
            if self.wait_for_room(&mut client).await.is_err() {
                return client.finish(Err(CUT.into()));
            }
            client.send(frame);
            // A body in this process may always be ready.
            tokio::task::coop::consume_budget().await;
        }
        self.running.work.is_ended = !is_cancelled;
        drop(self);
        client.finish(Ok(()));
    }

    /// Waits until the client takes more. One that reads nothing for the drain limit is dropped, if it delays a move.
    async fn wait_for_room(&mut self, client: &mut Pipe) -> Result<(), Failure> {
        let mut limit = self.running.work.custody.limits.drain;
        while self.wait_for(pin!(timeout(limit, client.room()))).await?.is_err() {
            limit = SLOW / 4;
            if self.running.work.is_awaited() {
                client.finish(Err("the client has stalled".into()));
            }
        }
        Ok(())
    }
}

/// The wait for a response's start. If the client leaves, it goes on in a task: the service is still working.
pub(crate) struct Detachable<T: Send + 'static> {
    wait: Option<BoxFuture<'static, T>>,
    patience: Duration,
}

impl<T: Send> Detachable<T> {
    pub fn new(call: &Call, wait: impl Future<Output = T> + Send + 'static) -> Self {
        Self {
            wait: Some(Box::pin(wait)),
            patience: call.shape.patience(WorkKind::Request),
        }
    }
}

impl<T: Send> Future for Detachable<T> {
    type Output = T;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<T> {
        // Taken out, so that a handler that panics is not polled again.
        let Some(mut wait) = self.wait.take() else {
            return Poll::Pending;
        };
        let outcome = wait.as_mut().poll(cx);
        self.wait = outcome.is_pending().then_some(wait);
        outcome
    }
}

impl<T: Send> Drop for Detachable<T> {
    fn drop(&mut self) {
        if let Some(wait) = self.wait.take()
            && let Ok(runtime) = Handle::try_current()
        {
            runtime.spawn(timeout(self.patience, wait));
        }
    }
}
