//! The messages of etcd's v3 API that the load needs, with their published field numbers. Unused fields are omitted,
//! because protobuf skips them.

proto::wire! {
    GrantRequest, Lease, LeaseRequest, PutRequest, PutResponse, RangeRequest, RangeResponse, StatusRequest,
    StatusResponse, TxnRequest, WatchRequest, WatchResponse
}

/// Sets a key.
#[derive(Clone, PartialEq, prost::Message)]
pub struct PutRequest {
    /// The key.
    #[prost(bytes = "bytes", tag = "1")]
    pub key: bytes::Bytes,
    /// Its value.
    #[prost(bytes = "bytes", tag = "2")]
    pub value: bytes::Bytes,
    /// The lease whose end deletes the key, or 0.
    #[prost(int64, tag = "3")]
    pub lease: i64,
}

/// The response to a put. A transaction and a revocation have the same header.
#[derive(Clone, PartialEq, prost::Message)]
pub struct PutResponse {
    /// The response header.
    #[prost(message, optional, tag = "1")]
    pub header: Option<ResponseHeader>,
}

/// Gets keys. The read is linearizable, because the field `serializable` is never set.
#[derive(Clone, PartialEq, prost::Message)]
pub struct RangeRequest {
    /// The key, or the first of several.
    #[prost(bytes = "bytes", tag = "1")]
    pub key: bytes::Bytes,
    /// The exclusive end of the range; empty for a single key.
    #[prost(bytes = "bytes", tag = "2")]
    pub range_end: bytes::Bytes,
}

/// The response to a range request.
#[derive(Clone, PartialEq, prost::Message)]
pub struct RangeResponse {
    /// The response header.
    #[prost(message, optional, tag = "1")]
    pub header: Option<ResponseHeader>,
    /// Keys with their values.
    #[prost(message, repeated, tag = "2")]
    pub kvs: Vec<KeyValue>,
}

/// A key and its value.
#[derive(Clone, PartialEq, prost::Message)]
pub struct KeyValue {
    /// The key.
    #[prost(bytes = "bytes", tag = "1")]
    pub key: bytes::Bytes,
    /// Its value.
    #[prost(bytes = "bytes", tag = "5")]
    pub value: bytes::Bytes,
}

/// The header of every response.
#[derive(Clone, PartialEq, prost::Message)]
pub struct ResponseHeader {
    /// The member that responded.
    #[prost(uint64, tag = "2")]
    pub member_id: u64,
    /// The store's revision.
    #[prost(int64, tag = "3")]
    pub revision: i64,
}

/// Requests a member's status.
#[derive(Clone, PartialEq, prost::Message)]
pub struct StatusRequest {}

/// A member's status.
#[derive(Clone, PartialEq, prost::Message)]
pub struct StatusResponse {
    /// The response header.
    #[prost(message, optional, tag = "1")]
    pub header: Option<ResponseHeader>,
    /// The program's version.
    #[prost(string, tag = "2")]
    pub version: String,
    /// The leader's member id, or 0 if there is no leader.
    #[prost(uint64, tag = "4")]
    pub leader: u64,
}

/// Starts a watch. The other variants of the `oneof` are omitted.
#[derive(Clone, PartialEq, prost::Message)]
pub struct WatchRequest {
    /// The watch to create.
    #[prost(message, optional, tag = "1")]
    pub create_request: Option<WatchCreateRequest>,
}

/// The parameters of a new watch.
#[derive(Clone, PartialEq, prost::Message)]
pub struct WatchCreateRequest {
    /// The key.
    #[prost(bytes = "bytes", tag = "1")]
    pub key: bytes::Bytes,
    /// The exclusive end of the range; empty for a single key.
    #[prost(bytes = "bytes", tag = "2")]
    pub range_end: bytes::Bytes,
    /// The first revision to send, or 0 for the next one.
    #[prost(int64, tag = "3")]
    pub start_revision: i64,
    /// Requests periodic progress notifications.
    #[prost(bool, tag = "4")]
    pub progress_notify: bool,
}

/// One message of a watch.
#[derive(Clone, PartialEq, prost::Message)]
pub struct WatchResponse {
    /// The response header.
    #[prost(message, optional, tag = "1")]
    pub header: Option<ResponseHeader>,
    /// True if this message confirms that the watch was created.
    #[prost(bool, tag = "3")]
    pub created: bool,
    /// The encoded [`Event`]s.
    #[prost(bytes = "bytes", repeated, tag = "11")]
    pub events: Vec<bytes::Bytes>,
}

/// A change of one key.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Event {
    /// True for the type `DELETE`, which is 1.
    #[prost(bool, tag = "1")]
    pub is_delete: bool,
    /// The key, and its new value.
    #[prost(message, required, tag = "2")]
    pub kv: KeyValue,
}

/// A transaction without conditions.
#[derive(Clone, PartialEq, prost::Message)]
pub struct TxnRequest {
    /// The operations; at most 128 by default.
    #[prost(message, repeated, tag = "2")]
    pub success: Vec<RequestOp>,
}

/// One operation of a transaction. The other variants of the `oneof` are omitted.
#[derive(Clone, PartialEq, prost::Message)]
pub struct RequestOp {
    /// The key to set.
    #[prost(message, optional, tag = "2")]
    pub request_put: Option<PutRequest>,
}

/// Requests a new lease.
#[derive(Clone, PartialEq, prost::Message)]
pub struct GrantRequest {
    /// Its time to live, in seconds.
    #[prost(int64, tag = "1")]
    pub ttl: i64,
}

/// Renews or revokes a lease.
#[derive(Clone, PartialEq, prost::Message)]
pub struct LeaseRequest {
    /// The lease's id.
    #[prost(int64, tag = "1")]
    pub id: i64,
}

/// The response to a grant or to a keep-alive.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Lease {
    /// The lease's id.
    #[prost(int64, tag = "2")]
    pub id: i64,
    /// Its time to live, in seconds; not positive if it has expired.
    #[prost(int64, tag = "3")]
    pub ttl: i64,
}
