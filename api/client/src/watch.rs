//! Watches: streams that resume on any live node after an interruption.

use std::time::Duration;

use proto::v1::{self, watch_audit_message, watch_message};
use tokio::time::Instant;

use crate::{CallOptions, Client, Endpoint, Error, Method, Result, Stream};

/// The delay before a failed stream is reopened. It avoids a busy loop against a node that ends every stream.
const RETRY_DELAY: Duration = Duration::from_millis(200);
/// The cap on a node's retry time.
const RETRY_AFTER_MAX: Duration = Duration::from_secs(60);
/// A watch stays at its node if a better one has not resumed it in this time.
const MOVE_TIMEOUT: Duration = Duration::from_secs(1);
/// The minimum silence after which a stream counts as broken. A node sends a message in every progress interval.
const SILENCE_MIN: Duration = Duration::from_secs(5);
/// The default progress interval.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);
const PROGRESS_INTERVAL_MAX: Duration = Duration::from_secs(10);

/// The kind of a watch message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Part {
    /// The first message of a stream, which identifies the serving node.
    Begun,
    /// One part of the initial snapshot.
    Snapshot {
        /// True for the last part.
        last: bool,
    },
    /// All changes of one revision.
    Revision,
    /// Confirms that the watch is complete up to this revision.
    Progress,
}

/// An RPC whose response is a watch.
pub trait WatchMethod: Method {
    /// Sets the token after which the request resumes.
    fn resume(request: &mut Self::Request, token: String);
    /// Returns the request's progress interval.
    fn progress_interval(request: &Self::Request) -> Option<&prost_types::Duration>;
    /// Returns the progress interval that the first message of a stream names.
    fn announced_interval(_: &Self::Response) -> Option<&prost_types::Duration> {
        None
    }
    /// Returns a message's kind, token and revision, or `None` if this release does not know its kind.
    fn read(message: &Self::Response) -> Option<(Part, &str, u64)>;
}

/// An event of a watch.
#[derive(Debug)]
pub enum Event<T> {
    /// A message from the mesh.
    Message {
        /// The kind of the message.
        part: Part,
        /// The message.
        message: T,
    },
    /// The stream broke and is being resumed. No revision is missed or repeated.
    Interrupted {
        /// The cause.
        why: Error,
        /// True if the watch restarts with a full snapshot. Discard any partial snapshot received before.
        anew: bool,
    },
}

/// A watch. Dropping it ends it.
///
/// If its node or cluster fails, it resumes on another after the last token. Every revision arrives once and in order,
/// which the client also checks.
pub struct Watch<M: WatchMethod> {
    client: Client,
    request: M::Request,
    patience: Option<Duration>,
    stream: Option<Stream<M::Response>>,
    token: String,
    revision: u64,
    /// The epoch of the routing table when the stream began.
    epoch: Option<u64>,
    /// The start of the current run of failures.
    failing_since: Option<Instant>,
    /// The earliest time for the next stream.
    retry_at: Option<Instant>,
    /// The node to move to before the next message is read.
    better: Option<Endpoint>,
}

impl Client {
    /// Creates a watch. It connects on the first [`Watch::next`].
    pub fn watch<M: WatchMethod>(&self, request: M::Request) -> Watch<M> {
        Watch {
            client: self.clone(),
            request,
            patience: None,
            stream: None,
            token: String::new(),
            revision: 0,
            epoch: None,
            failing_since: None,
            retry_at: None,
            better: None,
        }
    }
}

impl<M: WatchMethod> Watch<M> {
    /// Gives up after no node could be watched for this long. By default the watch retries forever.
    #[must_use]
    pub fn patience(mut self, patience: Duration) -> Self {
        self.patience = Some(patience);
        self
    }

    /// Returns the token that resumes after the last event, on any node. Empty before the first token.
    pub fn token(&self) -> &str {
        &self.token
    }

    /// Switches to another node, and resumes there after the current token.
    pub fn elsewhere(&mut self) {
        self.better = None;
        if let Some(stream) = self.stream.take() {
            self.client.avoid(&stream.endpoint);
        }
    }

    /// Returns the next event. Cancel-safe.
    ///
    /// # Errors
    /// A fatal error: `compacted`, `diverged`, `token_mismatch`, a rejected credential or an invalid filter. After
    /// [`Watch::patience`], the last failure.
    pub async fn next(&mut self) -> Result<Event<M::Response>> {
        if let Some(better) = self.better.take() {
            self.move_to(better).await;
        }
        let Some(stream) = &mut self.stream else {
            return self.open_stream().await;
        };
        if self.epoch.is_some() && self.client.routing_epoch() > self.epoch {
            // The serving cluster may be cut off, and unaware that another has taken over.
            let error = Error::local("not_active", tonic::Code::Unavailable, "the mesh has a new epoch", "");
            return self.on_interrupted(error.into_retryable());
        }
        match stream.next().await {
            Ok(Some(message)) => self.accept(message),
            Ok(None) => {
                let detail = format!("{} ended the watch without an error", stream.meta.endpoint);
                let error = Error::local("unavailable", tonic::Code::Unavailable, detail, "").into_retryable();
                self.on_interrupted(error)
            }
            Err(error) => self.on_interrupted(error),
        }
    }

    /// Opens a stream that resumes after the current token.
    async fn resume(&mut self, options: CallOptions) -> Result<Stream<M::Response>> {
        let mut request = self.request.clone();
        if !self.token.is_empty() {
            M::resume(&mut request, self.token.clone());
        }
        let silence = silence_max(M::progress_interval(&request));
        Ok(self.client.open::<M>(request, options).await?.silent_for(silence))
    }

    /// Replaces the stream by one at `endpoint`. If that fails, the old stream continues without an interruption.
    async fn move_to(&mut self, endpoint: Endpoint) {
        let options = CallOptions {
            timeout: Some(MOVE_TIMEOUT),
            only: Some(endpoint.clone()),
            once: true,
            ..CallOptions::default()
        };
        match self.resume(options).await {
            Ok(stream) => {
                if let Some(old) = self.stream.replace(stream) {
                    self.client.release(&old.endpoint);
                }
            }
            Err(error) => {
                tracing::debug!(%endpoint, %error, "watch cannot move to a better node");
                self.client.avoid(&endpoint);
            }
        }
    }

    /// Opens a stream and reads its first message.
    async fn open_stream(&mut self) -> Result<Event<M::Response>> {
        while let Some(at) = self.retry_at {
            tokio::time::sleep_until(at).await;
            let broken_for = self.failing_since.map_or(Duration::MAX, |since| since.elapsed());
            let postponement = self.client.reopen_postponement(broken_for);
            self.retry_at = postponement.map(|delay| Instant::now() + delay);
        }
        match self.resume(CallOptions::default()).await {
            Ok(mut stream) => {
                self.epoch = self.client.routing_epoch();
                match stream.next().await {
                    Ok(Some(message)) => {
                        self.stream = Some(stream);
                        self.accept(message)
                    }
                    Ok(None) => self.on_interrupted(Error::deadline("the watch ended at once", "")),
                    Err(error) => self.on_interrupted(error),
                }
            }
            Err(error) => self.on_interrupted(error),
        }
    }

    fn accept(&mut self, message: M::Response) -> Result<Event<M::Response>> {
        let Some((part, token, revision)) = M::read(&message) else {
            return Err(Error::local(
                "internal",
                tonic::Code::Internal,
                "the watch sent a kind of message that this release does not know",
                "use the SDK of the mesh's release",
            ));
        };
        match part {
            Part::Revision if revision <= self.revision => {
                let detail = format!("the watch sent revision {revision} after {}", self.revision);
                let hint = "report this as a bug: a watch never repeats or reorders revisions";
                return Err(Error::local("internal", tonic::Code::Internal, detail, hint));
            }
            Part::Revision | Part::Progress | Part::Snapshot { last: true } => {
                if self.revision > 0 && revision > self.revision {
                    self.client.on_new_revision();
                }
                self.revision = self.revision.max(revision);
                (self.failing_since, self.retry_at) = (None, None);
                let stream = self.stream.as_ref().filter(|_| !token.is_empty());
                self.better = stream.and_then(|stream| self.client.better_node(&stream.endpoint));
            }
            Part::Begun => {
                let silence = silence_max(M::announced_interval(&message).or(M::progress_interval(&self.request)));
                self.stream = self.stream.take().map(|stream| stream.silent_for(silence));
            }
            Part::Snapshot { last: false } => {}
        }
        if !token.is_empty() {
            token.clone_into(&mut self.token);
        }
        Ok(Event::Message { part, message })
    }

    /// Handles the end of a stream. Returns the error if the watch cannot resume.
    fn on_interrupted(&mut self, error: Error) -> Result<Event<M::Response>> {
        // A node ends a stream when the credential that opened it lapses. The next stream presents the current one.
        let is_renewed =
            self.stream.is_some() && error.code() == "credential_expired" && self.client.has_new_credential();
        self.elsewhere();
        let since = *self.failing_since.get_or_insert_with(Instant::now);
        let is_timed_out = self.patience.is_some_and(|patience| since.elapsed() >= patience);
        if is_timed_out || !(is_renewed || is_resumable(&error)) {
            return Err(error);
        }
        let asked_ms = if error.is_throttled() {
            error.problem().retry_after_ms
        } else {
            0
        };
        let asked = Duration::from_millis(asked_ms.into()).min(RETRY_AFTER_MAX);
        self.retry_at = Some(Instant::now() + asked + self.client.reopen_delay(RETRY_DELAY));
        let anew = self.token.is_empty();
        Ok(Event::Interrupted { why: error, anew })
    }
}

/// Returns true if the watch can resume after this error, on this node or another.
fn is_resumable(error: &Error) -> bool {
    // `future` means that this node is behind the previous one.
    error.retryable() || matches!(error.code(), "future" | "not_leader" | "resource_exhausted")
}

fn silence_max(interval: Option<&prost_types::Duration>) -> Duration {
    let interval = interval
        .and_then(|interval| Duration::try_from(*interval).ok())
        .unwrap_or(PROGRESS_INTERVAL);
    interval.min(PROGRESS_INTERVAL_MAX).saturating_mul(3).max(SILENCE_MIN)
}

macro_rules! watches {
    ($($(#[$doc:meta])* $marker:ident($name:literal): $request:ident -> $response:ident, $kind:ident, $read:ident;)*) => {
        $(
            $(#[$doc])*
            #[derive(Debug, Clone, Copy)]
            pub struct $marker;

            impl Method for $marker {
                type Request = v1::$request;
                type Response = v1::$response;
                const PATH: &'static str = concat!("/meshkit.v1.WatchService/", $name);
                const MUTATION: bool = false;
                fn key(_: &mut Self::Request) -> Option<&mut String> {
                    None
                }
                fn is_dry_run(_: &Self::Request) -> bool {
                    false
                }
            }

            impl WatchMethod for $marker {
                fn resume(request: &mut Self::Request, token: String) {
                    request.token = token;
                }
                fn progress_interval(request: &Self::Request) -> Option<&prost_types::Duration> {
                    request.progress_interval.as_ref()
                }
                fn announced_interval(message: &Self::Response) -> Option<&prost_types::Duration> {
                    let Some($kind::Message::Begun(begun)) = &message.message else { return None };
                    begun.progress_interval.as_ref()
                }
                fn read(message: &Self::Response) -> Option<(Part, &str, u64)> {
                    Some(($read(message)?, &message.token, message.revision))
                }
            }
        )*

        #[cfg(test)]
        pub(crate) const ALL: &[(&str, bool)] = &[$(($marker::PATH, $marker::MUTATION)),*];
    };
}

watches! {
    /// Records of all kinds.
    WatchMesh("Watch"): WatchRequest -> WatchMessage, watch_message, part_of;
    /// Peers.
    WatchPeers("WatchPeers"): WatchPeersRequest -> WatchMessage, watch_message, part_of;
    /// Operations.
    WatchOperations("WatchOperations"): WatchOperationsRequest -> WatchMessage, watch_message, part_of;
    /// Descriptors of clusters.
    WatchClusters("WatchClusters"): WatchClustersRequest -> WatchMessage, watch_message, part_of;
    /// Settings.
    WatchConfig("WatchConfig"): WatchConfigRequest -> WatchMessage, watch_message, part_of;
    /// Requests for approval.
    WatchApprovals("WatchApprovals"): WatchApprovalsRequest -> WatchMessage, watch_message, part_of;
    /// Namespaces.
    WatchNamespaces("WatchNamespaces"): WatchNamespacesRequest -> WatchMessage, watch_message, part_of;
    /// Shards.
    WatchShards("WatchShards"): WatchShardsRequest -> WatchMessage, watch_message, part_of;
    /// Rebalance plans, without their moves.
    WatchRebalancePlans("WatchRebalancePlans"): WatchRebalancePlansRequest -> WatchMessage, watch_message, part_of;
    /// The rebalancer's controller.
    WatchRebalancer("WatchRebalancer"): WatchRebalancerRequest -> WatchMessage, watch_message, part_of;
    /// The audit trail.
    WatchAudit("WatchAudit"): WatchAuditRequest -> WatchAuditMessage, watch_audit_message, part_of_audit;
}

fn part_of(message: &v1::WatchMessage) -> Option<Part> {
    Some(match message.message.as_ref()? {
        watch_message::Message::Begun(_) => Part::Begun,
        watch_message::Message::Snapshot(snapshot) => Part::Snapshot { last: snapshot.last },
        watch_message::Message::Unit(_) => Part::Revision,
        watch_message::Message::Progress(_) => Part::Progress,
    })
}

fn part_of_audit(message: &v1::WatchAuditMessage) -> Option<Part> {
    Some(match message.message.as_ref()? {
        watch_audit_message::Message::Begun(_) => Part::Begun,
        watch_audit_message::Message::Record(_) => Part::Revision,
        watch_audit_message::Message::Progress(_) => Part::Progress,
    })
}
