"""Failed attempts, and their meaning for the mutation that they carried."""

import re
from collections.abc import Mapping
from enum import Enum, auto

from google.protobuf.message import DecodeError
from grpc import StatusCode

from meshkit import v1
from meshkit._errors import MeshError
from meshkit._generated.private_pb2 import Status
from meshkit._transport.rpc import M

Headers = Mapping[str, str | bytes]

# The codes with which a limit refuses a request. It may succeed after its retry time.
THROTTLED = ("rate_limited", "resource_exhausted")
# Statuses that a proxy returns before it forwards a request.
_UNFORWARDED = {
    StatusCode.INVALID_ARGUMENT: "invalid_argument",
    StatusCode.NOT_FOUND: "not_found",
    StatusCode.PERMISSION_DENIED: "scope_missing",
    StatusCode.UNAUTHENTICATED: "unauthenticated",
    StatusCode.UNIMPLEMENTED: "unimplemented",
}
_CODES = _UNFORWARDED | {
    StatusCode.OUT_OF_RANGE: "invalid_argument",
    StatusCode.ALREADY_EXISTS: "already_exists",
    StatusCode.ABORTED: "etag_mismatch",
    StatusCode.FAILED_PRECONDITION: "failed_precondition",
    StatusCode.RESOURCE_EXHAUSTED: "resource_exhausted",
}
# Refusals that the state machine stores under the idempotency key, besides violated rules.
_STORED = ("not_found", "service_unknown", "already_exists", "etag_mismatch", "revision_mismatch")
# Refusals that have the status of a violated rule, but are made before the key is looked up.
_NOT_STORED = ("idempotency_key_expired", "confirmation_required", "if_match_required")
# gRPC reports the cause of a failed connection only as text. A refused client certificate looks like an early close.
_TLS_MISCONFIGURED = re.compile("(?i)certificate.verify|verification|create security handshaker|WRONG_VERSION")
_CLOSED_EARLY = re.compile("Unwrap failed|read failed|Socket closed|empty address list")


class Outcome(Enum):
    UNSENT = auto()
    """There was no connection."""
    UNKNOWN = auto()
    """This attempt may have been applied."""
    REFUSED = auto()
    """This attempt was not applied, but an earlier one may have been."""
    SETTLED = auto()
    """No attempt under this idempotency key was applied, and none will be."""


class Failure(Exception):
    """A failed attempt. `broke` is true if the request was sent and no trustworthy response came."""

    def __init__(self, error: MeshError, outcome: Outcome, broke: bool = False) -> None:
        super().__init__(error)
        self.error = error
        self.outcome = outcome
        self.broke = broke
        self.authorization: str | None = None
        """The header that the request carried."""

    @property
    def is_refused_credential(self) -> bool:
        return self.error.code in ("unauthenticated", "credential_expired")

    @property
    def is_from_other_mesh(self) -> bool:
        problem = self.error.problem
        return problem is not None and problem.code == "not_active" and problem.field == "mesh-root-timeline"


def unconfirmed(detail: str, code: str = "unavailable") -> Failure:
    return Failure(MeshError(code, detail, retryable=True), Outcome.UNKNOWN, broke=True)


def unsent(endpoint: str, reason: str) -> Failure:
    """Returns a failure to connect. It is final if certificates are the cause."""
    reason = reason.rpartition("last error: ")[2]
    is_final = bool(_TLS_MISCONFIGURED.search(reason))
    if is_final:
        hint = "check `ca` in the context, and that `key` belongs to `cert`"
    elif _CLOSED_EARLY.search(reason):
        hint = "check that the endpoint is a node's https API, and that `cert`, if set, is valid and from the mesh's CA"
    else:
        hint = "check the endpoints, and that the mesh runs"
    error = MeshError("unavailable", f"cannot connect to {endpoint}: {reason}", hint, retryable=not is_final)
    return Failure(error, Outcome.UNSENT)


def parse_binary(kind: type[M], value: str | bytes | None) -> M | None:
    """Parses a binary header. Returns None if it is absent or malformed."""
    try:
        return kind.FromString(value) if isinstance(value, bytes) else None
    except DecodeError:
        return None


def from_status(endpoint: str, status: StatusCode, message: str, headers: Headers) -> Failure:
    for detail in (parse_binary(Status, headers.get("grpc-status-details-bin")) or Status()).details:
        if detail.type_url.endswith("/meshkit.v1.Problem") and (problem := parse_binary(v1.Problem, detail.value)):
            error = MeshError(problem.code, problem.detail or message, problem.hint, problem.retryable)
            error.problem = problem
            is_replayed = headers.get("mesh-replayed") == "true"
            return Failure(error, Outcome.SETTLED if is_replayed else _outcome(problem, status))
    if status is StatusCode.DEADLINE_EXCEEDED:
        return unconfirmed(f"{endpoint} did not respond in time", "deadline_exceeded")
    if status in (StatusCode.UNAVAILABLE, StatusCode.CANCELLED) or re.search("RST_STREAM|Stream removed", message):
        return unconfirmed(f"the connection to {endpoint} broke: {message}")
    error = MeshError(_CODES.get(status, "internal"), f"{endpoint} returned {status.name}: {message}")
    return Failure(error, Outcome.REFUSED if status in _UNFORWARDED else Outcome.UNKNOWN)


def _outcome(problem: v1.Problem, status: StatusCode) -> Outcome:
    if problem.code in ("unavailable", "deadline_exceeded", "internal"):
        return Outcome.REFUSED if problem.unchanged else Outcome.UNKNOWN
    is_rule = status is StatusCode.FAILED_PRECONDITION and problem.code not in _NOT_STORED
    return Outcome.SETTLED if is_rule or problem.code in _STORED else Outcome.REFUSED
