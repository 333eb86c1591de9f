//! Rejections of any command: invalid fields, preconditions, idempotency keys and quotas.
//!
//! This section is released: do not add, remove or reorder entries or fields.

macro_rules! general {
    ($($earlier:tt)*) => { rejections! { $($earlier)*
        /// A field is invalid.
        InvalidArgument {
            /// The field.
            field: String,
            /// The reason why it is invalid.
            why: String,
        } => {
            code: "invalid_argument",
            detail: format!("{field}: {why}"),
            hint: "correct the field and send the request again",
            measure: ("", ""),
        }

        /// There is no such record.
        NotFound {
            /// `peer`, `operation` …
            kind: String,
            /// Its id.
            id: String,
        } => {
            code: "not_found",
            detail: format!("there is no {kind} `{id}`"),
            hint: match kind.as_str() {
                "operation" => "check the id with `mesh operations list`".to_owned(),
                "revocation" => "check the subject with `mesh auth revocations`".to_owned(),
                "rebalance-plan" => "`mesh shards rebalance list` shows the plans that are kept".to_owned(),
                _ => format!("check the id with `mesh {kind}s list`"),
            },
            measure: ("absent", "present"),
        }

        /// The record exists already.
        AlreadyExists {
            /// `peer`, `operation` …
            kind: String,
            /// Its id.
            id: String,
            /// Its ETag.
            current: Etag,
        } => {
            code: "already_exists",
            detail: format!("{kind} `{id}` exists; its ETag is {current}"),
            hint: match kind.as_str() {
                "peer" => format!(
                    "choose another id, or change the existing peer: `mesh peers set {id}`, `mesh peers label {id}`; \
                     to change its cluster, run `mesh peers drain {id} --wait` and `mesh peers deregister {id}`, \
                     then register it again"
                ),
                _ => "choose another id, or change the existing record".to_owned(),
            },
            measure: ("present", "absent"),
        }

        /// The record has changed since the caller read it.
        EtagMismatch {
            /// The ETag that the caller sent.
            given: String,
            /// The record's current ETag, if the record exists.
            current: Option<Etag>,
        } => {
            code: "etag_mismatch",
            detail: match current {
                Some(current) => format!("the record has changed: its ETag is {current}, not `{given}`"),
                None => format!("there is no such record, so no ETag matches `{given}`"),
            },
            hint: match current {
                Some(_) => {
                    "read the record again, check that the change still makes sense, and send its new ETag".to_owned()
                }
                None => "send the request without If-Match".to_owned(),
            },
            measure: (
                current.map_or_else(|| String::from("no record"), |etag| etag.to_string()),
                given,
            ),
        }

        /// The mesh's revision has changed since the preview.
        RevisionMismatch {
            /// The revision that the caller sent.
            given: Revision,
            /// The mesh's revision now.
            current: Revision,
        } => {
            code: "revision_mismatch",
            detail: format!("the mesh is at revision {current}, not {given}"),
            hint: "preview again with --dry-run and use the revision it names",
            measure: (current, given),
        }

        /// The key was used for another request.
        IdempotencyKeyReused {
            /// The revision of the other request.
            revision: Revision,
        } => {
            code: "idempotency_key_reused",
            detail: format!("the idempotency key was used for a different request at revision {revision}"),
            hint: "use a new key for a new request",
            measure: (format!("used at revision {revision}"), "one request"),
        }

        /// The key is older than the retention of keys.
        IdempotencyKeyExpired {
            /// The key's age, in ms of mesh time.
            age_ms: u64,
            /// The retention of keys, in ms of mesh time.
            ttl_ms: u64,
        } => {
            code: "idempotency_key_expired",
            detail: format!("the idempotency key is {age_ms} ms old; keys of this form are kept for {ttl_ms} ms"),
            hint: "check if the first attempt took effect (`mesh audit list`), then use a new key",
            measure: (format!("{age_ms} ms"), format!("{ttl_ms} ms")),
        }

        /// A quota is used up.
        ResourceExhausted {
            /// The resource.
            what: String,
            /// The amount in use.
            measured: u64,
            /// The quota.
            limit: u64,
        } => {
            code: "resource_exhausted",
            retryable: true,
            detail: format!("{what}: {measured} of at most {limit} are in use"),
            hint: match what.as_str() {
                "pending rebalance plans" => "reject or cancel one of those in `mesh shards rebalance list`",
                _ => "remove what is not needed, wait, or have the limit raised",
            },
            measure: (measured, limit),
        }
    } };
}
