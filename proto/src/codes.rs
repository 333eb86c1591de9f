//! The table of error codes, with the HTTP status, gRPC status and exit code of each.

macro_rules! codes {
    ($($(#[$doc:meta])* $variant:ident: $name:literal, $http:literal, $grpc:ident, $exit:literal, $retryable:literal;)*) => {
        /// The kind of an error. [`Code::as_str`] returns the code. Rule violations (`peer_draining`,
        /// `last_active_cluster` and so on) all have the kind [`Code::Rule`] and carry their own name.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
        pub enum Code {
            $($(#[$doc])* $variant,)*
        }

        impl Code {
            /// Every kind.
            pub const ALL: [Self; [$($name),*].len()] = [$(Self::$variant),*];

            /// Returns the error code; `rule` for rule violations, which have their own names.
            #[must_use]
            pub const fn as_str(self) -> &'static str {
                match self {
                    $(Self::$variant => $name,)*
                }
            }

            /// Returns the HTTP status.
            #[must_use]
            pub const fn http(self) -> u16 {
                match self {
                    $(Self::$variant => $http,)*
                }
            }

            /// Returns the gRPC status code.
            #[must_use]
            pub const fn grpc(self) -> tonic::Code {
                match self {
                    $(Self::$variant => tonic::Code::$grpc,)*
                }
            }

            /// Returns the exit code of `mesh`.
            ///
            /// - 0: accepted
            /// - 1: denied or not found
            /// - 2: usage
            /// - 3: cannot connect or no leader
            /// - 4: authentication or scope
            /// - 5: conflict
            /// - 6: precondition, guardrail or limit
            /// - 7: timeout
            #[must_use]
            pub const fn exit(self) -> u8 {
                match self {
                    $(Self::$variant => $exit,)*
                }
            }

            /// Returns true if the unchanged request may succeed later.
            #[must_use]
            pub const fn is_retryable(self) -> bool {
                match self {
                    $(Self::$variant => $retryable,)*
                }
            }
        }
    };
}

// Columns: code, HTTP status, gRPC status, exit code, retryable.
codes! {
    /// A field or header is malformed.
    InvalidArgument: "invalid_argument", 400, InvalidArgument, 2, false;
    /// A cursor or resume token is malformed, or belongs to another mesh or filter.
    TokenMismatch: "token_mismatch", 400, InvalidArgument, 2, false;
    /// The body is over the limit.
    TooLarge: "too_large", 413, InvalidArgument, 2, false;
    /// The body's media type is not supported.
    UnsupportedMediaType: "unsupported_media_type", 415, InvalidArgument, 2, false;
    /// The credential is missing or invalid.
    Unauthenticated: "unauthenticated", 401, Unauthenticated, 4, false;
    /// The credential has expired.
    CredentialExpired: "credential_expired", 401, Unauthenticated, 4, false;
    /// The caller is authenticated but lacks the required scope.
    ScopeMissing: "scope_missing", 403, PermissionDenied, 4, false;
    /// There is no such record or path.
    NotFound: "not_found", 404, NotFound, 1, false;
    /// No namespace belongs to the service that a peer tries to join.
    ServiceUnknown: "service_unknown", 404, NotFound, 1, false;
    /// The path does not support this HTTP method.
    MethodNotAllowed: "method_not_allowed", 405, Unimplemented, 2, false;
    /// The client accepts none of the response's media types.
    NotAcceptable: "not_acceptable", 406, InvalidArgument, 2, false;
    /// The record exists already.
    AlreadyExists: "already_exists", 409, AlreadyExists, 5, false;
    /// The record has changed since the client read it.
    EtagMismatch: "etag_mismatch", 412, Aborted, 5, false;
    /// The mesh is not at the revision that the caller named.
    RevisionMismatch: "revision_mismatch", 412, Aborted, 5, false;
    /// The request was accepted and waits for approval. This is not a failure, and nothing has taken effect yet.
    PendingApproval: "pending_approval", 202, FailedPrecondition, 0, false;
    /// The request's effects have changed since it was staged.
    ApprovalStale: "approval_stale", 412, Aborted, 5, false;
    /// The idempotency key was used for a different request.
    IdempotencyKeyReused: "idempotency_key_reused", 422, FailedPrecondition, 5, false;
    /// The idempotency key is older than the retention window.
    IdempotencyKeyExpired: "idempotency_key_expired", 422, FailedPrecondition, 5, false;
    /// A domain rule was violated. The error carries the rule's name as its code.
    Rule: "rule", 409, FailedPrecondition, 6, false;
    /// The action requires the target's name as confirmation.
    ConfirmationRequired: "confirmation_required", 428, FailedPrecondition, 6, false;
    /// Replacing a record requires its ETag.
    IfMatchRequired: "if_match_required", 428, FailedPrecondition, 6, false;
    /// The principal exceeded its rate limit.
    RateLimited: "rate_limited", 429, ResourceExhausted, 6, true;
    /// A quota or a queue is full.
    ResourceExhausted: "resource_exhausted", 429, ResourceExhausted, 6, true;
    /// The client reads a watch too slowly.
    WatchTooSlow: "watch_too_slow", 429, ResourceExhausted, 6, true;
    /// Another node is the leader.
    NotLeader: "not_leader", 307, Unavailable, 3, true;
    /// The request cannot be served at the moment.
    Unavailable: "unavailable", 503, Unavailable, 3, true;
    /// This cluster is passive, fenced, or without its mesh lease.
    NotActive: "not_active", 503, Unavailable, 3, true;
    /// A planned failover has paused writes.
    HandingOver: "handing_over", 503, Unavailable, 3, true;
    /// The revision has not happened yet.
    Future: "future", 503, Unavailable, 3, true;
    /// The request timed out.
    DeadlineExceeded: "deadline_exceeded", 504, DeadlineExceeded, 7, true;
    /// The revision is older than the retained history.
    Compacted: "compacted", 410, OutOfRange, 6, false;
    /// The revision is on a timeline that was cut off.
    Diverged: "diverged", 410, OutOfRange, 6, false;
    /// The disk is nearly full.
    NoSpace: "no_space", 507, ResourceExhausted, 6, true;
    /// There is no such RPC.
    Unimplemented: "unimplemented", 501, Unimplemented, 2, false;
    /// An internal server error.
    Internal: "internal", 500, Internal, 3, false;
}

impl Code {
    /// Returns the kind of an error code. Any name that is not a general code is a rule's.
    #[must_use]
    pub fn of(name: &str) -> Self {
        let general = Self::ALL
            .into_iter()
            .find(|code| *code != Self::Rule && code.as_str() == name);
        general.unwrap_or(Self::Rule)
    }
}

#[cfg(test)]
mod tests {
    use super::Code;

    #[test]
    fn codes_round_trip_through_their_names() {
        for code in Code::ALL {
            assert_eq!(Code::of(code.as_str()), code);
        }
        assert_eq!(Code::of("peer_draining"), Code::Rule);
    }
}
