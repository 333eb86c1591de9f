//! API errors, and their conversion to gRPC statuses and problem documents.

mod membership;
mod wire;

use proto::{
    codes::Code,
    methods::Scope,
    v1::{self, Problem, problem},
};
use statemachine::{Rejection, ServiceId};

pub use self::membership::{RULES, node_removed_error};

/// The domain of `google.rpc.ErrorInfo`.
pub const DOMAIN: &str = "meshkit";

/// Header that marks a response as the replay of an earlier one.
pub const REPLAYED: &str = "mesh-replayed";
/// Header with the error code, for clients that do not decode status details.
pub const CODE: &str = "mesh-code";
/// Header of an `unavailable` response whose request changed nothing, nor will. A node may then forward it again.
pub const UNCHANGED: &str = "mesh-unchanged";

/// The hint for a failure after which the outcome of a change is unknown.
const MAYBE_APPLIED: &str = "the request may have taken effect: a retry with the same Idempotency-Key is \
                             safe, a retry without one may apply it twice";

/// The reason why a request was rejected: a problem document, independent of the transport.
#[derive(Debug, Clone, PartialEq)]
pub struct Error {
    code: Code,
    problem: Box<Problem>,
    replayed: bool,
    /// True if the failed change may have been applied, or may still be.
    uncertain: bool,
    /// Set if the error refuses a service's genuine credential, which has expired or is revoked. It is not sent.
    pub(crate) former_credential: Option<Box<FormerCredential>>,
}

/// The holder of a credential whose signature is valid, but which no longer lets it join its service.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct FormerCredential {
    pub(crate) subject: String,
    pub(crate) service: ServiceId,
}

impl Error {
    /// Creates an error with one of the general codes.
    #[must_use]
    pub fn new(code: Code, detail: impl Into<String>) -> Self {
        Self::with_name(code, code.as_str(), detail)
    }

    fn with_name(code: Code, name: &str, detail: impl Into<String>) -> Self {
        let problem = Problem {
            code: name.to_owned(),
            detail: detail.into(),
            retryable: code.is_retryable(),
            ..Problem::default()
        };
        Self {
            code,
            problem: Box::new(problem),
            replayed: false,
            uncertain: false,
            former_credential: None,
        }
    }

    /// Creates an error after which the outcome of the request is unknown.
    #[must_use]
    pub fn uncertain(code: Code, detail: impl Into<String>) -> Self {
        let mut error = Self::new(code, detail).hint(MAYBE_APPLIED);
        error.uncertain = true;
        error
    }

    /// Returns true if the failed change may have been applied, or may still be.
    #[must_use]
    pub fn is_uncertain(&self) -> bool {
        self.uncertain
    }

    /// Adds retry advice to the error of a mutation. If the mutation may have been applied, it is retryable only with
    /// an idempotency key (`has_key`). Without one, a retry may apply it twice.
    #[must_use]
    pub fn with_retry_advice(mut self, has_key: bool) -> Self {
        if !self.uncertain {
            return self;
        }
        let problem = &mut self.problem;
        if !problem.hint.contains(MAYBE_APPLIED) {
            problem.hint = format!("{}; {MAYBE_APPLIED}", problem.hint);
        }
        if !has_key {
            (problem.retryable, problem.retry_after_ms) = (false, 0);
        }
        self
    }

    /// Creates a rule violation with the measured value and the limit. `name` must be in `docs/reference/errors`.
    #[must_use]
    pub fn rule(
        name: &'static str,
        detail: impl Into<String>,
        (measured, limit): (impl Into<String>, impl Into<String>),
    ) -> Self {
        Self::with_name(Code::Rule, name, detail).measured(measured, limit)
    }

    /// Sets the measured value and the limit.
    #[must_use]
    pub fn measured(self, measured: impl Into<String>, limit: impl Into<String>) -> Self {
        self.with(|problem| (problem.measured, problem.limit) = (measured.into(), limit.into()))
    }

    /// `pending_approval`: the request was accepted and waits for approval.
    #[must_use]
    pub fn pending_approval(approval: v1::Approval) -> Self {
        let v1::Approval {
            id,
            action,
            target,
            hint,
            ..
        } = &approval;
        let detail = format!("{action} {target} waits for approval as `{id}`; nothing has been changed");
        let hint = hint.clone();
        Self::new(Code::PendingApproval, detail)
            .hint(hint)
            .with(|problem| problem.approval = Some(approval))
    }

    /// Converts the error to `if_match_required`, for an attempt to replace a record without its ETag.
    #[must_use]
    pub fn if_match_required(self) -> Self {
        let current = self.problem.current_etag;
        let detail = format!("the record exists; replacing it requires its ETag, which is {current}");
        Self::new(Code::IfMatchRequired, detail)
            .measured("no If-Match", format!("If-Match: \"{current}\""))
            .with(|problem| problem.current_etag = current)
            .hint("read the record, check that the change makes sense, and send its ETag as If-Match (`--if-match`)")
    }

    /// `invalid_argument` about one field.
    #[must_use]
    pub fn invalid(field: &str, detail: impl Into<String>) -> Self {
        Self::new(Code::InvalidArgument, detail).with(|problem| {
            problem.field = field.to_owned();
            problem.hint = "correct the field and send the request again".to_owned();
        })
    }

    /// `not_found` for a record.
    #[must_use]
    pub fn not_found(kind: &str, id: &str) -> Self {
        Rejection::NotFound {
            kind: kind.to_owned(),
            id: id.to_owned(),
        }
        .into()
    }

    /// `scope_missing`, naming the scope.
    #[must_use]
    pub fn scope_missing(scope: Scope, held: &str) -> Self {
        let detail = format!("this call needs the scope {scope}, and {held}");
        Self::new(Code::ScopeMissing, detail).with(|problem| {
            problem.missing_scope = scope.as_str().to_owned();
            problem.hint =
                "use a credential that has the scope; `mesh auth can-i` shows what this one may do".to_owned();
        })
    }

    /// `not_leader` with the leader's endpoint, or `unavailable` if no leader is known.
    #[must_use]
    pub fn not_leader(leader: Option<&raft::error::Leader>) -> Self {
        let Some(leader) = leader else {
            return Self::new(Code::Unavailable, "the cluster has no leader at the moment").with(|problem| {
                problem.hint =
                    "try again in a moment; if it persists, run `mesh status` to find unreachable nodes".to_owned();
                problem.retry_after_ms = 500;
                problem.unchanged = true;
            });
        };
        let detail = format!(
            "only the leader accepts changes, and the leader is node {}",
            leader.node
        );
        Self::new(Code::NotLeader, detail).with(|problem| {
            problem.hint = "send the request to the leader's endpoint. Most HTTP clients drop `Authorization` when they \
                            follow a redirect to another host or port: send it again, or send `Mesh-Route: forward` and \
                            this node forwards the request"
                .to_owned();
            problem.leader = Some(problem::Leader { id: leader.node.0, api: endpoint(&leader.api) });
        })
    }

    /// An internal error. The client sees the detail, so it must not contain secrets.
    #[must_use]
    pub fn internal(detail: impl Into<String>) -> Self {
        Self::new(Code::Internal, detail)
            .with(|problem| problem.hint = "look for the request id in the node's log".to_owned())
    }

    /// Modifies the problem document.
    #[must_use]
    pub fn with(mut self, change: impl FnOnce(&mut Problem)) -> Self {
        change(&mut self.problem);
        self
    }

    /// Sets the hint.
    #[must_use]
    pub fn hint(self, hint: impl Into<String>) -> Self {
        self.with(|problem| problem.hint = hint.into())
    }

    /// Marks the error as the replay of an earlier one.
    #[must_use]
    pub fn replayed(mut self) -> Self {
        self.replayed = true;
        self
    }

    /// Returns the kind of error.
    #[must_use]
    pub fn code(&self) -> Code {
        self.code
    }

    /// Returns the error code, which for a rule violation is the rule's name.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.problem.code
    }

    /// Returns the problem document.
    #[must_use]
    pub fn problem(&self) -> &Problem {
        &self.problem
    }

    /// Returns true if the same request may succeed later.
    #[must_use]
    pub fn is_retryable(&self) -> bool {
        self.problem.retryable
    }
}

impl std::fmt::Display for Error {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}: {}", self.problem.code, self.problem.detail)
    }
}

impl std::error::Error for Error {}

/// Converts an API address from `host:port` to `https://host:port`.
#[must_use]
pub fn endpoint(address: &str) -> String {
    // The address is empty if this node has no membership yet.
    if address.is_empty() || address.contains("://") {
        address.to_owned()
    } else {
        format!("https://{address}")
    }
}

impl From<Rejection> for Error {
    fn from(rejection: Rejection) -> Self {
        let name = rejection.code();
        let detail = api_input::milliseconds::humanize_durations(&rejection.detail());
        let mut error = Self::with_name(Code::of(name), name, detail);
        let problem = &mut error.problem;
        problem.hint = rejection.hint();
        problem.retryable = rejection.is_retryable();
        (problem.measured, problem.limit) = rejection.measure();
        match rejection {
            Rejection::InvalidArgument { field, why } => {
                // `why` is stored by apply, so released feature levels cannot reword it.
                if why.contains("has no valid host") {
                    "write an IPv6 address in brackets, such as [fd00::1]:7000, and leave out a scheme"
                        .clone_into(&mut problem.hint);
                }
                problem.field = field;
            }
            Rejection::AlreadyExists { current, .. } => problem.current_etag = current.to_string(),
            Rejection::EtagMismatch { current, .. } => {
                problem.current_etag = current.map(|etag| etag.to_string()).unwrap_or_default();
            }
            Rejection::RevisionMismatch { current, .. } => problem.revision = current.0,
            Rejection::IdempotencyKeyReused { revision } => problem.revision = revision.0,
            Rejection::ResourceExhausted { .. } => problem.retry_after_ms = 1_000,
            Rejection::ScopeMissing { needed, .. } => problem.missing_scope = needed.as_str().to_owned(),
            Rejection::NotActive {
                active,
                endpoints,
                epoch,
                ..
            } => {
                problem.active_cluster = active.map(|id| id.to_string()).unwrap_or_default();
                problem.endpoints = endpoints.iter().map(|address| endpoint(address)).collect();
                (problem.epoch, problem.unchanged) = (epoch.0, true);
            }
            Rejection::HandingOver { .. } => (problem.retry_after_ms, problem.unchanged) = (100, true),
            // The other rejections need no fields beyond detail, measure and hint.
            _ => {}
        }
        error
    }
}

impl From<raft::error::Error> for Error {
    fn from(error: raft::error::Error) -> Self {
        use raft::error::Error as Raft;
        let uncertain = error.maybe_applied();
        let hint = if uncertain {
            MAYBE_APPLIED
        } else {
            "nothing was changed; try again. If it keeps failing, `mesh status` shows whether the nodes have a quorum"
        };
        let text = error.to_string();
        let mut error = match error {
            Raft::NotLeader { leader } => Self::not_leader(leader.as_ref()),
            Raft::Unavailable { .. } => Self::new(Code::Unavailable, text).hint(hint).with(|problem| {
                problem.retry_after_ms = 200;
                problem.unchanged = !uncertain;
            }),
            Raft::DeadlineExceeded { .. } => Self::new(Code::DeadlineExceeded, text).hint(hint),
            Raft::Overloaded { .. } => Self::new(Code::ResourceExhausted, text)
                .hint(hint)
                .with(|problem| problem.retry_after_ms = 100),
            Raft::TooLarge { bytes, limit } => Self::new(Code::TooLarge, text).with(|problem| {
                problem.hint = "send less in one request".to_owned();
                (problem.measured, problem.limit) = (format!("{bytes} B"), format!("{limit} B"));
            }),
            Raft::Membership {
                refusal,
                reason,
                measured,
                limit,
            } => membership::refusal_error(refusal, reason, (measured, limit)),
            Raft::Compacted { oldest } => Self::new(Code::Compacted, text)
                .with(|problem| problem.revision = oldest.0)
                .hint(format!(
                    "ask for revision {oldest} or a newer one; `mesh history show` shows the retained range"
                )),
            Raft::History(_) => Self::internal(text),
            Raft::Fatal(fatal) => Self::new(
                Code::Unavailable,
                format!("this node has stopped itself ({})", fatal.kind),
            )
            .hint("use another node; see this node's log for the cause and the repair"),
        };
        error.uncertain = uncertain;
        error
    }
}

#[cfg(test)]
mod tests {
    use http::header;
    use tonic::Status;

    use super::*;

    #[test]
    fn a_status_carries_the_whole_document() {
        let leader = raft::error::Leader {
            node: statemachine::NodeId(2),
            api: "127.0.0.1:7402".into(),
        };
        let error = Error::not_leader(Some(&leader));
        let status = error.clone().into_status("r1");
        assert_eq!(status.code(), tonic::Code::Unavailable);
        let back = Error::from_status(&status);
        assert_eq!(back.code(), Code::NotLeader);
        assert_eq!(
            back.problem().leader.as_ref().map(|leader| leader.api.as_str()),
            Some("https://127.0.0.1:7402")
        );
        let response = back.into_response("r1", "/meshkit/peers?x=1");
        assert_eq!(response.status(), 307);
        assert_eq!(
            response.headers()[header::LOCATION],
            "https://127.0.0.1:7402/meshkit/peers?x=1"
        );
        use tonic_types::StatusExt;
        let info = status.get_details_error_info().unwrap();
        assert_eq!((info.reason.as_str(), info.domain.as_str()), ("not_leader", "meshkit"));
    }

    #[test]
    fn a_change_that_may_have_been_applied_is_retryable_only_with_a_key() {
        use raft::error::{Error as Raft, Fatal, FatalKind};
        let unavailable = |maybe_applied| Raft::Unavailable {
            reason: "electing".into(),
            maybe_applied,
        };
        for (error, retryable) in [
            (unavailable(false), true),
            (unavailable(true), false),
            (Raft::DeadlineExceeded { maybe_applied: false }, true),
            (Raft::DeadlineExceeded { maybe_applied: true }, false),
            (Raft::Fatal(Fatal::new(FatalKind::Disk, "full")), false),
            (Raft::NotLeader { leader: None }, true),
        ] {
            let error = Error::from(error);
            assert!(error.is_retryable(), "a failed read is retryable: {error}");
            assert!(error.clone().with_retry_advice(true).is_retryable(), "{error}");
            let change = error.with_retry_advice(false);
            let problem = change.problem();
            assert_eq!(problem.retryable, retryable, "{change}");
            assert_eq!(problem.hint.contains("may apply it twice"), !retryable, "{change}");
            assert!(retryable || problem.retry_after_ms == 0, "{change}");
            let status = change.into_status("r");
            assert_eq!(status.metadata().get(wire::PUSHBACK).is_some(), !retryable, "{status}");
        }
    }

    #[test]
    fn rules_keep_their_names() {
        let peer = statemachine::PeerId::new("p1").unwrap();
        let error = Error::from(Rejection::PeerDraining { peer, operation: None });
        assert_eq!((error.code(), error.name()), (Code::Rule, "peer_draining"));
        let document = error.document("r");
        assert_eq!(document["status"], 409);
        assert!(document["hint"].as_str().unwrap().contains("undrain"));
        assert!(document.get("currentEtag").is_none());
    }

    #[test]
    fn a_foreign_status_becomes_the_nearest_code() {
        assert_eq!(Error::from_status(&Status::not_found("x")).code(), Code::NotFound);
        assert_eq!(Error::from_status(&Status::unknown("x")).code(), Code::Internal);
    }
}
