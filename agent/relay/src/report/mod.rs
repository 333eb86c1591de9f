//! Turns the one [`Record`] of each request into metrics, log lines and counts for the mesh.
//!
//! Nothing here changes the way of a request. The mesh gets no key and no path.

mod access_log;
mod body;
mod hot_keys;
mod metrics;
mod proxy;
mod record;

use std::{
    path::Path,
    sync::{Arc, OnceLock},
    thread,
    time::Duration,
};

use api_client::{
    Error, Result, Route,
    peer::{Lease, RequestEnd, Serving, ShardKey},
    shards::key_hash,
};
use http::{Response, StatusCode, request::Parts};
use parking_lot::Mutex;
use proto::v1::RequestCounts;
use tokio::time::Instant;

use self::{access_log::AccessLog, body::RecordedBody, hot_keys::HotKeys, metrics::Readings, record::Texts};
pub(crate) use self::{
    body::is_stalled,
    record::{Disposition, Record, Source, Stage},
};
pub use self::{
    metrics::Metrics,
    record::{Cause, Fault},
};
use crate::{
    custody::Custody,
    http::{
        boxed,
        headers::{self, Origin},
        replay::Upload,
        reply::Body,
    },
    key::Secrecy,
    throttle::Throttle,
};

/// A client that leaves sooner, and has not sent its whole body, has broken its upload off.
const UPLOAD_WAIT_MIN: Duration = Duration::from_millis(500);
const PATH_CHARS_MAX: usize = 512;

/// The metrics and the logs of one relay.
pub struct Reporter {
    /// The metrics.
    pub metrics: Metrics,
    namespace: String,
    /// A proxy learns it from the mesh.
    pub service: OnceLock<String>,
    /// Set once the peer has joined.
    peer: OnceLock<OwnPeer>,
    /// The counts that a proxy has not yet sent to the mesh.
    unreported: Mutex<RequestCounts>,
    access_log: Option<AccessLog>,
    hot_keys: Option<Mutex<HotKeys>>,
    /// One for each kind of line, so that a frequent kind hides no other.
    failures: [Throttle; Cause::ALL.len()],
    abandoned: [Throttle; Stage::ALL.len()],
}

struct OwnPeer {
    id: String,
    serving: Serving,
    custody: Arc<Custody>,
}

impl Reporter {
    /// Opens the access log, if there is one. A proxy names no service.
    pub fn new(
        service: Option<&str>,
        namespace: &str,
        access_log: Option<&Path>,
        has_hot_keys: bool,
    ) -> Result<Arc<Self>> {
        let metrics = Metrics::new();
        let open = |path: &Path| {
            AccessLog::open(path, metrics.dropped_lines.clone()).map_err(|error| {
                let detail = format!("cannot open the access log {}: {error}", path.display());
                Error::invalid(detail, "name a file in a writable folder, or - for standard output")
            })
        };
        Ok(Arc::new(Self {
            access_log: access_log.map(open).transpose()?,
            metrics,
            namespace: namespace.to_owned(),
            service: service.map(|name| name.to_owned().into()).unwrap_or_default(),
            peer: OnceLock::new(),
            unreported: Mutex::default(),
            hot_keys: has_hot_keys.then(|| Mutex::new(HotKeys::new(Instant::now()))),
            failures: Default::default(),
            abandoned: Default::default(),
        }))
    }

    /// Makes the reports name the peer, and reach the mesh in its heartbeats.
    pub fn on_join(&self, id: &str, serving: Serving, custody: Arc<Custody>) {
        let id = id.to_owned();
        self.peer.set(OwnPeer { id, serving, custody }).ok();
    }

    /// Returns the handle for reports to the mesh. A proxy has none.
    pub(crate) fn serving(&self) -> Option<&Serving> {
        self.peer.get().map(|peer| &peer.serving)
    }

    /// Counts a request for the mesh. It must be one that no service has seen, because the SDK counts those.
    pub(crate) fn count_for_mesh(&self, end: RequestEnd) {
        match self.serving() {
            Some(serving) => serving.count_end(end),
            None => end.add_to(&mut self.unreported.lock()),
        }
    }

    /// Returns the metrics in the OpenMetrics format.
    pub fn encode_metrics(&self) -> String {
        let mut now = Readings::default();
        if let Some(peer) = self.peer.get() {
            (now.requests, now.streams) = peer.custody.count_work();
            now.blocker_age = peer.custody.blocker_age();
            match peer.serving.lease() {
                Lease::Held { left } => now.lease_left = left,
                Lease::Lost { age, .. } => now.lease_lost = age,
                Lease::Pending | Lease::Ended => {}
            }
        }
        self.metrics
            .encode(self.service.get().unwrap_or(&self.namespace), &self.namespace, &now)
    }

    /// Returns a table of the keys with the most requests, if they are counted.
    pub fn hot_keys(&self) -> Option<String> {
        Some(self.hot_keys.as_ref()?.lock().table(Instant::now()))
    }

    /// Waits up to a second for the access log's queued lines.
    pub async fn flush(&self) {
        if let Some(log) = &self.access_log {
            log.flush().await;
        }
    }

    /// Opens a request's record. With an access log, a request without an id gets one.
    pub(crate) fn begin<'a>(
        self: &'a Arc<Self>,
        head: &mut Parts,
        upload: &'a Upload,
        origin: Option<&Origin>,
        secrecy: Secrecy<'_>,
    ) -> OpenRecord<'a> {
        let mut record = Record::new(Instant::now());
        record.id = head
            .headers
            .get(headers::REQUEST_ID)
            .filter(|id| !id.is_empty())
            .cloned();
        if self.access_log.is_some() {
            if record.id.is_none() {
                record.id = access_log::new_request_id();
                head.headers
                    .extend(record.id.clone().map(|id| (headers::REQUEST_ID, id)));
            }
            record.texts = Some(Box::new(Texts {
                method: format!("{:.32}", head.method.as_str()),
                path: logged_path(head, secrecy, None),
                client: origin.map(|origin| origin.address.clone()),
                is_from_peer: false,
                key: None,
            }));
        } else if self.hot_keys.is_some() {
            record.texts = Some(Box::default());
        }
        OpenRecord {
            reporter: self,
            upload,
            record,
            is_open: true,
        }
    }

    /// Adds a request's key to its record. Of a secret key, the record gets only the hash.
    pub(crate) fn note_key(&self, record: &mut Record, head: &Parts, secrecy: Secrecy<'_>, key: &[u8]) {
        record.hash = Some(key_hash(key));
        let Some(texts) = &mut record.texts else { return };

        if !secrecy.is_secret(key) {
            texts.key = Some(key.to_vec());
        } else if self.access_log.is_some() {
            texts.path = logged_path(head, secrecy, Some(key));
        }
    }

    /// Counts a request whose response begins, or whose client has left.
    fn count(&self, record: &mut Record) {
        record.waited = record.began.elapsed();
        if record.stage == Stage::Hold && record.disposition != Disposition::Invalid {
            record.held = record.waited;
        }
        self.metrics.requests(record.disposition).inc();
        if let Some((source, status)) = record.response {
            self.metrics.responses(source, status).inc();
            self.metrics.duration.observe(record.waited.as_secs_f64());
        } else {
            self.metrics.abandoned(record.stage).inc();
        }
        if let (Some(keys), Some(hash), Some(texts)) = (&self.hot_keys, record.hash, &record.texts)
            && record.disposition != Disposition::Redirected
        {
            keys.lock()
                .add(record.began + record.waited, hash, texts.key.as_deref());
        }
    }

    /// Reports a request that has ended, with the length of its response's body.
    fn finish(&self, record: &Record, bytes: u64) {
        // Its sender goes on with it.
        if record.disposition == Disposition::Redirected {
            return;
        }
        if let Some(cause) = record.own_failure() {
            self.metrics.failures(cause).inc();
            if cause != Cause::ServiceError {
                self.warn(&self.failures[cause as usize], "request failed", record);
            }
        } else if record.lacks_key {
            self.warn(&self.failures[Cause::Client as usize], "request has no key", record);
        } else if record.response.is_none() && !matches!(record.stage, Stage::Upload | Stage::Stream) {
            self.warn(&self.abandoned[record.stage as usize], "request abandoned", record);
        }

        if let Some(((shard, hash), serving)) = record.failed_key().zip(self.serving()) {
            let namespace = self.namespace.as_str().into();
            serving.count_key_failure(&ShardKey { namespace, shard }, hash, record.began);
        } else if let Some(end) = record.end_without_service() {
            self.count_for_mesh(end);
        }
        if let (Some(log), Some(texts)) = (&self.access_log, &record.texts) {
            log.write(record, texts, self.peer_of(record), bytes);
        }
    }

    /// Returns the peer that has served a request, or should have.
    fn peer_of<'a>(&'a self, record: &'a Record) -> Option<&'a str> {
        let is_here = record.shard.is_some() || record.stage == Stage::Service;
        let own = self.peer.get().filter(|_| is_here).map(|peer| peer.id.as_str());
        record.route.as_ref().map(Route::peer).or(own)
    }

    fn warn(&self, throttle: &Throttle, event: &str, record: &Record) {
        let Some(skipped) = throttle.admit() else { return };
        let fault = record.fault.as_ref();
        tracing::warn!(
            status = record.response.map(|(_, status)| status.as_u16()),
            stage = record.response.is_none().then(|| record.stage.name()),
            cause = fault.map(|fault| fault.cause.name()),
            detail = fault.map(|fault| &*fault.detail),
            waited_ms = record.waited.as_millis(),
            shard = record.shard,
            peer = self.peer_of(record),
            key_hash = record.hash_text(),
            request_id = record.id_text().as_deref(),
            skipped,
            "{event}"
        );
    }
}

fn logged_path(head: &Parts, secrecy: Secrecy<'_>, key: Option<&[u8]>) -> String {
    let parts = secrecy.without_keys(head.uri.path(), key);
    parts.flat_map(str::chars).take(PATH_CHARS_MAX).collect()
}

/// The record of a request that has no response yet. If it is dropped, the client has left.
pub(crate) struct OpenRecord<'a> {
    reporter: &'a Arc<Reporter>,
    upload: &'a Upload,
    pub record: Record,
    is_open: bool,
}

impl OpenRecord<'_> {
    /// Forgets a request that no client has sent.
    pub fn discard(&mut self) {
        self.is_open = false;
    }

    /// Reports the request, at once or at the end of its response's body.
    pub fn close(&mut self, response: &mut Response<Body>) {
        let (record, body, mut bytes) = (&mut self.record, response.body_mut(), 0);
        body.arrived
            .iter()
            .for_each(|piece| body::note_piece(record, &mut bytes, piece));
        // An error that follows a broken upload is the client's.
        if record.fault.is_some() && self.upload.has_failed() {
            return;
        }
        self.is_open = false;
        self.reporter.count(record);
        let Some(source) = body.rest.take() else {
            return self.reporter.finish(record, bytes);
        };
        // The header shares its connection's read buffer, which a long stream should not keep.
        record.id = record.id.take().and_then(|id| id.as_bytes().try_into().ok());
        body.rest = Some(boxed(RecordedBody {
            source,
            reporter: Arc::clone(self.reporter),
            record: std::mem::replace(record, Record::new(record.began)),
            bytes,
            is_ended: false,
            asked: None,
        }));
    }
}

impl Drop for OpenRecord<'_> {
    fn drop(&mut self) {
        if !self.is_open {
            return;
        }
        let record = &mut self.record;
        (record.disposition, record.response) = (Disposition::Abandoned, None);
        if thread::panicking() {
            (record.disposition, record.response) =
                (Disposition::Failed, Some((Source::Agent, StatusCode::BAD_GATEWAY)));
            record.fault = Some(Cause::Broken.with("the handler has panicked"));
        } else if self.upload.waits_for_client() || (self.upload.is_open() && record.began.elapsed() < UPLOAD_WAIT_MIN)
        {
            (record.stage, record.fault) = (Stage::Upload, None);
        } else if !matches!(record.stage, Stage::Hold | Stage::Connect) {
            record.fault = None;
        }
        self.reporter.count(record);
        self.reporter.finish(record, 0);
    }
}
