//! The table of error codes, with the HTTP status, gRPC status and exit code of each.

macro_rules! codes {
    ($($(#[$doc:meta])* $variant:ident: $name:literal, $http:literal, $grpc:ident, $exit:literal, $retryable:literal;)*) => {
        /// The kind of a refusal. The codes themselves are [`Code::as_str`]. Broken rules (`peer_draining`,
        /// `last_active_cluster` and so on) are all of the kind [`Code::Rule`] and carry their own name.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
        pub enum Code {
            $($(#[$doc])* $variant,)*
        }

        impl Code {
            /// Every kind.
            pub const ALL: [Self; [$($name),*].len()] = [$(Self::$variant),*];

            /// Returns the code as it is written; `rule` for the kind whose members have names of their own.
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

            /// Returns the exit code of `mesh`: 0 taken, 1 denied or not found, 2 usage, 3 cannot connect or no leader,
            /// 4 authentication or scope, 5 conflict, 6 precondition, guardrail or limit, 7 timeout.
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
    /// A field or header is not of the right form.
    InvalidArgument: "invalid_argument", 400, InvalidArgument, 2, false;
    /// A cursor or resume token of another mesh, another filter, or not one of ours.
    TokenMismatch: "token_mismatch", 400, InvalidArgument, 2, false;
    /// The body is over the limit.
    TooLarge: "too_large", 413, InvalidArgument, 2, false;
    /// The body's type is none that is understood.
    UnsupportedMediaType: "unsupported_media_type", 415, InvalidArgument, 2, false;
    /// No credential, or one that proves nothing.
    Unauthenticated: "unauthenticated", 401, Unauthenticated, 4, false;
    /// The credential was good once.
    CredentialExpired: "credential_expired", 401, Unauthenticated, 4, false;
    /// The caller is known and may not do this.
    ScopeMissing: "scope_missing", 403, PermissionDenied, 4, false;
    /// There is no such record or path.
    NotFound: "not_found", 404, NotFound, 1, false;
    /// No namespace belongs to the service that a peer tries to join.
    ServiceUnknown: "service_unknown", 404, NotFound, 1, false;
    /// The path does not take this HTTP method.
    MethodNotAllowed: "method_not_allowed", 405, Unimplemented, 2, false;
    /// The caller takes no form that the answer has.
    NotAcceptable: "not_acceptable", 406, InvalidArgument, 2, false;
    /// The record exists already.
    AlreadyExists: "already_exists", 409, AlreadyExists, 5, false;
    /// The record is not as the caller last saw it.
    EtagMismatch: "etag_mismatch", 412, Aborted, 5, false;
    /// The mesh is not at the revision that the caller named.
    RevisionMismatch: "revision_mismatch", 412, Aborted, 5, false;
    /// The request waits for a second person. Not a failure: it was taken, and nothing of it has taken effect.
    PendingApproval: "pending_approval", 202, FailedPrecondition, 0, false;
    /// The request's effects have changed since it was staged.
    ApprovalStale: "approval_stale", 412, Aborted, 5, false;
    /// The key was used for another request.
    IdempotencyKeyReused: "idempotency_key_reused", 422, FailedPrecondition, 5, false;
    /// The key is older than what is remembered.
    IdempotencyKeyExpired: "idempotency_key_expired", 422, FailedPrecondition, 5, false;
    /// A rule of the domain, by its own name.
    Rule: "rule", 409, FailedPrecondition, 6, false;
    /// The action asks for the target's name again.
    ConfirmationRequired: "confirmation_required", 428, FailedPrecondition, 6, false;
    /// Replacing a record asks for its ETag.
    IfMatchRequired: "if_match_required", 428, FailedPrecondition, 6, false;
    /// Too many requests of one principal.
    RateLimited: "rate_limited", 429, ResourceExhausted, 6, true;
    /// A quota or a queue is full.
    ResourceExhausted: "resource_exhausted", 429, ResourceExhausted, 6, true;
    /// A watch that cannot keep up with what happens.
    WatchTooSlow: "watch_too_slow", 429, ResourceExhausted, 6, true;
    /// Another node leads.
    NotLeader: "not_leader", 307, Unavailable, 3, true;
    /// Not at the moment.
    Unavailable: "unavailable", 503, Unavailable, 3, true;
    /// This cluster is passive, fenced, or without its mesh lease.
    NotActive: "not_active", 503, Unavailable, 3, true;
    /// A planned failover has paused writes.
    HandingOver: "handing_over", 503, Unavailable, 3, true;
    /// The revision has not happened yet.
    Future: "future", 503, Unavailable, 3, true;
    /// No answer in time.
    DeadlineExceeded: "deadline_exceeded", 504, DeadlineExceeded, 7, true;
    /// The revision is older than what is kept.
    Compacted: "compacted", 410, OutOfRange, 6, false;
    /// The revision is on a timeline that was cut off.
    Diverged: "diverged", 410, OutOfRange, 6, false;
    /// The disk is nearly full.
    NoSpace: "no_space", 507, ResourceExhausted, 6, true;
    /// There is no such RPC.
    Unimplemented: "unimplemented", 501, Unimplemented, 2, false;
    /// A fault of the server.
    Internal: "internal", 500, Internal, 3, false;
}

impl Code {
    /// The kind of a code as it is written. A name that is none of the general codes is a rule's.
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
    fn names_lead_back_to_their_codes() {
        for code in Code::ALL {
            assert_eq!(Code::of(code.as_str()), code);
        }
        assert_eq!(Code::of("peer_draining"), Code::Rule);
    }
}
