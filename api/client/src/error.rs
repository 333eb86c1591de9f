//! The SDK's error type. It wraps a problem of the contract, whether the mesh or the client raised it.

use std::fmt;

use prost::Message as _;
use proto::v1::Problem;
use tonic::Code;

use crate::code;

const PROBLEM_TYPE: &str = "meshkit.v1.Problem";
const ERROR_DOMAIN: &str = "meshkit";

/// The failure of a call: an error from the mesh, or one that the SDK detected.
///
/// Both have a documented [`code`](Self::code), a [`detail`](Self::detail) with names and values, and a
/// [`hint`](Self::hint) with the next step. An error never contains a token.
#[derive(Clone)]
pub struct Error(Box<Inner>);

#[derive(Clone)]
struct Inner {
    problem: Problem,
    status: Code,
    attempts: Vec<Attempt>,
    remote: bool,
    replayed: bool,
    outcome_unknown: bool,
    idempotency_key: String,
}

/// A failed attempt to reach one endpoint.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Attempt {
    /// The endpoint, as `https://host:port`.
    pub endpoint: String,
    /// The reason for the failure.
    pub why: String,
}

impl Inner {
    fn new(problem: Problem, status: Code, remote: bool) -> Self {
        Self {
            problem,
            status,
            attempts: Vec::new(),
            remote,
            replayed: false,
            outcome_unknown: false,
            idempotency_key: String::new(),
        }
    }
}

impl Error {
    /// Creates a client-side error. `code` is from the contract's table, and `status` is the matching gRPC status.
    pub fn local(code: &str, status: Code, detail: impl Into<String>, hint: impl Into<String>) -> Self {
        let problem = Problem {
            code: code.to_owned(),
            detail: detail.into(),
            hint: hint.into(),
            ..Problem::default()
        };
        Self(Box::new(Inner::new(problem, status, false)))
    }

    /// Creates an `invalid_argument` error.
    pub fn invalid(detail: impl Into<String>, hint: impl Into<String>) -> Self {
        Self::local("invalid_argument", Code::InvalidArgument, detail, hint)
    }

    /// Creates a client-side `deadline_exceeded` error.
    pub fn deadline(detail: impl Into<String>, hint: impl Into<String>) -> Self {
        let mut error = Self::local("deadline_exceeded", Code::DeadlineExceeded, detail, hint);
        error.0.problem.retryable = true;
        error
    }

    /// Creates an `unavailable` error that lists each endpoint tried and why it failed.
    pub fn cannot_connect(attempts: Vec<Attempt>) -> Self {
        let tried: Vec<String> = attempts.iter().map(|a| format!("{}: {}", a.endpoint, a.why)).collect();
        let detail = format!("cannot connect: {}", tried.join("; "));
        let hint = "check that a node runs there, and the `endpoints` and `ca` of the context (`mesh context show --show-origin`)";
        let mut error = Self::local("unavailable", Code::Unavailable, detail, hint);
        error.0.problem.retryable = true;
        error.0.attempts = attempts;
        error
    }

    /// Converts a server's status. Prefers the `meshkit.v1.Problem` in its details, then MeshKit's `ErrorInfo`, then
    /// the gRPC status itself.
    pub fn from_status(status: &tonic::Status) -> Self {
        let (problem, info) = decode_details(status.details());
        let remote = problem.is_some() || info.is_some();
        let mut problem = problem.unwrap_or_default();
        if problem.code.is_empty() {
            problem.retryable = status.code() == Code::Unavailable;
            problem.code = info.unwrap_or_else(|| code::code_for_status(status.code()).to_owned());
        }
        if problem.detail.is_empty() {
            problem.detail = match status.message() {
                "" => format!("the server returned {:?} without a message", status.code()),
                message => message.to_owned(),
            };
        }
        let mut inner = Inner::new(problem, status.code(), remote);
        inner.replayed = status
            .metadata()
            .get("mesh-replayed")
            .is_some_and(|value| value == "true");
        Self(Box::new(inner))
    }

    /// Returns the stable code: `etag_mismatch`, `peer_draining`, `unavailable` …
    pub fn code(&self) -> &str {
        &self.0.problem.code
    }

    /// Returns the description, with names and values.
    pub fn detail(&self) -> &str {
        &self.0.problem.detail
    }

    /// Returns the suggested next step, which may be empty.
    pub fn hint(&self) -> &str {
        &self.0.problem.hint
    }

    /// Returns true if repeating the request is safe and may succeed later. False for a change that may have been
    /// applied, unless the caller gave it an idempotency key.
    pub fn retryable(&self) -> bool {
        self.0.problem.retryable
    }

    /// Returns the whole problem document, including the fields that only some codes have.
    pub fn problem(&self) -> &Problem {
        &self.0.problem
    }

    /// Returns the approval request of a `pending_approval` error, which is not a failure. The change is stored under
    /// its idempotency key, and takes effect once all required approvers agree.
    pub fn approval(&self) -> Option<&proto::v1::Approval> {
        let is_pending = self.code() == "pending_approval";
        self.0.problem.approval.as_ref().filter(|_| is_pending)
    }

    /// Returns the gRPC status that came with the problem, or that matches it.
    pub fn status(&self) -> Code {
        self.0.status
    }

    /// Returns the endpoints that could not be reached. Empty if one responded.
    pub fn attempts(&self) -> &[Attempt] {
        &self.0.attempts
    }

    /// Returns true if a node of the mesh sent this error, and false if the client or a proxy did.
    pub fn is_remote(&self) -> bool {
        self.0.remote
    }

    /// Returns true if this is the stored response to an earlier attempt with the same idempotency key.
    pub fn replayed(&self) -> bool {
        self.0.replayed
    }

    /// Returns true if a mutation was sent and may or may not have been applied. To find out, repeat it with the same
    /// [`idempotency_key`](Self::idempotency_key). If there is no key, read the current state.
    ///
    /// This covers all attempts of the call. An early rejection, such as `unauthenticated` or `rate_limited`, does not
    /// settle an earlier attempt whose response was lost.
    pub fn outcome_unknown(&self) -> bool {
        self.0.outcome_unknown
    }

    /// Returns the idempotency key of the failed mutation. Empty for reads, and for changes that have none.
    pub fn idempotency_key(&self) -> &str {
        &self.0.idempotency_key
    }

    /// Returns the exit code of `mesh` for this error; see [`crate::exit_code`].
    pub fn exit_code(&self) -> u8 {
        code::exit_code(self.code(), self.0.status)
    }

    /// Returns the leader's API endpoint, if a `not_leader` error names one.
    pub fn leader(&self) -> Option<&str> {
        self.0
            .problem
            .leader
            .as_ref()
            .map(|leader| leader.api.as_str())
            .filter(|api| !api.is_empty())
    }

    /// Removes the checks that came with a refusal, and returns them.
    pub fn take_preview(&mut self) -> Option<proto::v1::Preview> {
        self.0.problem.preview.take()
    }

    /// Returns true if a node refused the request because its mesh is not that of the client's routing table.
    pub(crate) fn is_from_other_mesh(&self) -> bool {
        self.code() == "not_active" && self.0.problem.field == proto::names::ROOT_TIMELINE
    }

    /// Returns true if a limit refused the request, which may succeed after its retry time.
    pub(crate) fn is_throttled(&self) -> bool {
        matches!(self.code(), "rate_limited" | "resource_exhausted")
    }

    /// Marks the error as [retryable](Self::retryable).
    #[must_use]
    pub fn into_retryable(mut self) -> Self {
        self.0.problem.retryable = true;
        self
    }

    /// Records whether the mutation's outcome is unknown, and if so adds a hint. `is_cause` is true if this error, and
    /// not an earlier one, left the outcome unknown. A hint from the server then already covers that. `key_given` is
    /// true if the caller chose the key.
    pub(crate) fn with_outcome(mut self, unknown: bool, is_cause: bool, key: &str, key_given: bool) -> Self {
        key.clone_into(&mut self.0.idempotency_key);
        self.0.outcome_unknown = unknown;
        if !unknown {
            return self;
        }
        self.0.problem.retryable &= key_given;
        let next_step = if key.is_empty() {
            "check the leader and the members with `mesh status` before you retry".to_owned()
        } else {
            format!("repeat it with --idempotency-key {key} to find out, within 60s")
        };
        let hint = &mut self.0.problem.hint;
        if hint.is_empty() {
            *hint = format!("it may have been applied: {next_step}");
        } else if !is_cause {
            hint.push_str(&format!("; an earlier attempt may have been applied: {next_step}"));
        }
        self
    }

    /// Replaces the hint.
    #[must_use]
    pub fn with_hint(mut self, hint: &str) -> Self {
        hint.clone_into(&mut self.0.problem.hint);
        self
    }

    /// Sets the hint if there is none.
    #[must_use]
    pub fn or_hint(mut self, hint: impl Into<String>) -> Self {
        if self.0.problem.hint.is_empty() {
            self.0.problem.hint = hint.into();
        }
        self
    }

    /// Appends `more` to the detail.
    #[must_use]
    pub fn with_detail(mut self, more: &str) -> Self {
        self.0.problem.detail.push_str(more);
        self
    }
}

/// Returns the problem and the `ErrorInfo` reason of a `google.rpc.Status`, if they are present and decode.
fn decode_details(bytes: &[u8]) -> (Option<Problem>, Option<String>) {
    let mut problem = None;
    let mut info = None;
    if bytes.is_empty() {
        return (problem, info);
    }
    let Ok(status) = tonic_types::pb::Status::decode(bytes) else {
        return (problem, info);
    };
    for any in status.details {
        match any.type_url.rsplit('/').next() {
            Some(PROBLEM_TYPE) => problem = Problem::decode(any.value.as_slice()).ok().or(problem),
            Some("google.rpc.ErrorInfo") => {
                info = tonic_types::pb::ErrorInfo::decode(any.value.as_slice())
                    .ok()
                    .filter(|info| info.domain == ERROR_DOMAIN && !info.reason.is_empty())
                    .map(|info| info.reason)
                    .or(info);
            }
            _ => {}
        }
    }
    (problem, info)
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.code(), self.detail())?;
        if !self.hint().is_empty() {
            write!(f, " ({})", self.hint())?;
        }
        Ok(())
    }
}

impl fmt::Debug for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Error")
            .field("code", &self.code())
            .field("detail", &self.detail())
            .field("hint", &self.hint())
            .field("retryable", &self.retryable())
            .field("status", &self.0.status)
            .finish()
    }
}

impl std::error::Error for Error {}
