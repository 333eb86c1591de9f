//! Server-streaming calls. A stream is opened with the same routing and retries as any other call.

use std::{marker::PhantomData, sync::Arc, time::Duration};

use bytes::Bytes;
use futures::future::BoxFuture;
use proto::{
    codec::Wire,
    v1::{BackupChunk, SaveBackupRequest},
};
use tokio::time::Instant;

use super::{
    Client, Shared,
    attempt::{self, AttemptError},
    renewal::Renewal,
    role,
    route::NextStep,
    target::{self, Target},
};
use crate::{
    CallOptions, Consistency, Endpoint, Error, Meta, Method, Result,
    credentials::Credentials,
    methods::{Rpc, SaveBackup},
    pool::is_connection_lost,
};

/// Maximum silence on a stream. It is longer than a node waits for its disk.
const SILENCE_MAX: Duration = Duration::from_secs(45);

/// A stream of messages.
pub struct Stream<T> {
    /// The metadata of the stream's initial response.
    pub meta: Meta,
    pub(crate) endpoint: Endpoint,
    messages: tonic::Streaming<Bytes>,
    silence_max: Duration,
    /// A client that only reads a stream must also notice that its credentials change or expire.
    credentials: Arc<Credentials>,
    message_type: PhantomData<fn() -> T>,
}

impl<T: Wire> Stream<T> {
    /// Sets the silence after which the node counts as gone.
    #[must_use]
    pub fn silent_for(self, silence_max: Duration) -> Self {
        Self { silence_max, ..self }
    }

    /// Returns the next message, or `None` at the end. A failed stream cannot be resumed: open it again.
    ///
    /// # Errors
    /// The error that the mesh sends in mid-stream. `unavailable` if the connection broke or a message does not decode.
    /// `deadline_exceeded` after 45 s of silence, or after the time set by [`Stream::silent_for`].
    pub async fn next(&mut self) -> Result<Option<T>> {
        let Some(bytes) = self.next_bytes().await? else {
            return Ok(None);
        };
        T::from_wire(bytes)
            .map(Some)
            .map_err(|why| self.interrupted_error(&why.to_string()))
    }

    fn interrupted_error(&self, why: &str) -> Error {
        let detail = format!("the stream from {} broke off: {why}", self.meta.endpoint);
        Error::local("unavailable", tonic::Code::Unavailable, detail, "").into_retryable()
    }

    async fn next_bytes(&mut self) -> Result<Option<Bytes>> {
        self.credentials.check();
        match tokio::time::timeout(self.silence_max, self.messages.message()).await {
            Ok(Ok(message)) => Ok(message),
            Ok(Err(status)) if is_connection_lost(&status) => Err(self.interrupted_error("the connection was lost")),
            Ok(Err(status)) => {
                let error = Error::from_status(&status);
                if error.is_remote() {
                    return Err(error);
                }
                Err(self.interrupted_error(error.detail()))
            }
            Err(_) => {
                let waited = crate::duration::format(self.silence_max);
                let detail = format!("{} sent nothing for {waited}", self.meta.endpoint);
                Err(Error::deadline(detail, "try another node"))
            }
        }
    }
}

impl Client {
    /// Starts a backup of the whole mesh. [`crate::backup::Receiver`] checks that the download is complete.
    ///
    /// With [`Consistency::Local`](crate::Consistency::Local), the backup holds the contacted node's applied state and
    /// needs no quorum. Such a backup is not recorded in the audit trail.
    ///
    /// # Errors
    /// As [`Client::call`].
    pub async fn save_backup(
        &self,
        request: SaveBackupRequest,
        consistency: Option<Consistency>,
    ) -> Result<Stream<BackupChunk>> {
        let options = CallOptions {
            consistency,
            ..CallOptions::default()
        };
        self.open::<SaveBackup>(request, options).await
    }

    /// Makes the next call start at another endpoint, if there is one.
    pub(crate) fn avoid(&self, endpoint: &Endpoint) {
        target::avoid(&self.shared, endpoint);
    }

    /// Avoids the node of a stream that was given up before its own timeout.
    pub(crate) fn avoid_last_stream(&self) {
        let last = self.shared.last_stream.lock().take();
        if let Some(endpoint) = last {
            self.avoid(&endpoint);
        }
    }

    /// Opens a stream. The options' timeout covers only the opening.
    ///
    /// # Errors
    /// As [`Client::call`].
    pub async fn open<M: Method>(&self, request: M::Request, options: CallOptions) -> Result<Stream<M::Response>> {
        let (rpc, request) = (Rpc::of::<M>(), request.to_wire());
        let stream: BoxFuture<'_, _> = Box::pin(open(&self.shared, rpc, request, options));
        let (endpoint, (meta, messages)) = stream.await?;
        Ok(Stream {
            meta,
            endpoint,
            messages,
            silence_max: SILENCE_MAX,
            credentials: Arc::clone(&self.shared.credentials),
            message_type: PhantomData,
        })
    }
}

async fn open(
    shared: &Arc<Shared>,
    rpc: Rpc,
    request: Bytes,
    options: CallOptions,
) -> Result<(Endpoint, (Meta, tonic::Streaming<Bytes>))> {
    shared.poll_token_source().await?;
    let mut deadline = Instant::now() + options.timeout.unwrap_or(shared.timeout);
    let mut target = Target::new(shared, rpc, &options, None, deadline).await?;
    let mut endpoint = target.first_endpoint()?;
    let mut renewal = Renewal::default();
    loop {
        *shared.last_stream.lock() = Some(endpoint.clone());
        let opened = match shared.resolve(&endpoint, target.route.endpoints(), deadline).await {
            Ok(()) => {
                let queue_time = options.timeout.map_or_else(|| shared.queue_time(), |_| Duration::ZERO);
                let (began, open_by) = (Instant::now(), deadline + queue_time);
                let opening = attempt::open(shared, &mut renewal, &endpoint, rpc, &request, &options, open_by);
                let opened = target.attempt(&endpoint, open_by, Box::pin(opening)).await;
                // The wait at one node must leave time for the next.
                deadline += began.elapsed().min(queue_time);
                opened
            }
            Err(failure) => Err(failure),
        };
        if opened
            .as_ref()
            .is_err_and(|failure| renewal.should_retry(shared, &endpoint, failure))
        {
            continue;
        }
        let (error, next) =
            match opened.and_then(|stream| target.check_responder(&endpoint, &stream.0).map(|()| stream)) {
                Ok(stream) => return Ok((endpoint, stream)),
                Err(AttemptError::NotConnected(error)) => {
                    shared.mark_down(&endpoint);
                    let next = target.on_connect_error(&endpoint, error);
                    (shared.cannot_connect(target.route.attempts()), next)
                }
                Err(AttemptError::RequestFailed { error, no_response }) => {
                    if no_response || error.retryable() {
                        shared.mark_down(&endpoint);
                    }
                    let next = target.on_request_error(&endpoint, &error, no_response);
                    (error, next)
                }
            };
        // A voter that refuses a router has named the read-only nodes.
        role::start_probes(shared, None);
        match next {
            NextStep::Retry { endpoint: to, delay } if !options.once && Instant::now() + delay < deadline => {
                tokio::time::sleep(delay).await;
                endpoint = options.only.clone().unwrap_or(to);
            }
            NextStep::Retry { .. } | NextStep::Unreachable | NextStep::Stop => {
                return Err(target.add_outage_hint(error));
            }
        }
    }
}
