//! The response to a call: its message and metadata.

use std::time::Duration;

use prost::Message as _;
use tonic::metadata::MetadataMap;

use crate::Downgrade;

/// A response from the mesh.
#[derive(Debug, Clone, PartialEq)]
pub struct Answer<T> {
    /// The RPC's response, as the server sent it.
    pub message: T,
    /// The response's metadata.
    pub meta: Meta,
}

impl<T> Answer<T> {
    /// Maps the message and keeps the metadata.
    pub fn map<U>(self, f: impl FnOnce(T) -> U) -> Answer<U> {
        Answer {
            message: f(self.message),
            meta: self.meta,
        }
    }
}

/// The metadata of a response. A field is absent if the server did not send it or sent an unreadable value.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Meta {
    /// `etag`: the record's ETag after this call.
    pub etag: Option<String>,
    /// `mesh-revision`: the revision that the response reflects.
    pub revision: Option<u64>,
    /// `mesh-epoch`: the mesh's fencing number.
    pub epoch: Option<u64>,
    /// `mesh-request-id`: the request's id in the mesh's logs, traces and audit trail.
    pub request_id: Option<String>,
    /// `mesh-replayed`: true if this is the stored response to an earlier attempt with the same idempotency key.
    pub replayed: bool,
    /// `mesh-dry-run`: true if nothing was changed.
    pub dry_run: bool,
    /// `mesh-approval-needed`: for a dry run, the approvers that the real change would need besides the caller.
    pub approval_needed: Option<String>,
    /// `mesh-preview-bin`: for a dry run, every check and the changes. Changes that do not fit into metadata are
    /// omitted, and `truncated` is set.
    pub preview: Option<Box<proto::v1::Preview>>,
    /// The endpoint that responded.
    pub endpoint: String,
    /// The cluster of that endpoint; absent if the mesh has one cluster.
    pub cluster: Option<String>,
    /// `mesh-staleness-ms`: the age of a local read from a cluster that is not active.
    pub staleness: Option<Duration>,
    /// The transport used: `h3` or `h2`.
    pub transport: &'static str,
    /// The reason for falling back to `h2`, if HTTP/3 was tried.
    pub downgrade: Option<Downgrade>,
    /// The call's idempotency key. Empty for reads, and for changes that have none.
    pub idempotency_key: String,
    /// The number of requests, including redirects and retries.
    pub attempts: u32,
}

impl Meta {
    pub(crate) fn read(metadata: &MetadataMap) -> Self {
        let text = |name: &str| {
            metadata
                .get(name)
                .and_then(|value| value.to_str().ok())
                .map(str::to_owned)
        };
        let number = |name: &str| text(name).and_then(|value| value.parse().ok());
        let flag = |name: &str| text(name).is_some_and(|value| value == "true");
        Self {
            etag: text("etag"),
            revision: number("mesh-revision"),
            epoch: number("mesh-epoch"),
            staleness: number(proto::names::STALENESS_MS).map(Duration::from_millis),
            request_id: text("mesh-request-id"),
            approval_needed: text("mesh-approval-needed"),
            replayed: flag("mesh-replayed"),
            dry_run: flag("mesh-dry-run"),
            preview: metadata
                .get_bin("mesh-preview-bin")
                .and_then(|value| proto::v1::Preview::decode(value.to_bytes().ok()?).ok())
                .map(Box::new),
            ..Self::default()
        }
    }
}
