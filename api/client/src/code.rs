//! Exit codes of errors. Those of the contract's codes come from the table in [`proto::codes`].

use proto::codes;
use tonic::Code;

/// Returns the exit code of `mesh` for an error code of the contract.
///
/// - 0: accepted, and waiting for approval
/// - 1: differs, denied, not found, unhealthy
/// - 2: usage
/// - 3: cannot connect, or no leader
/// - 4: authentication or scope
/// - 5: conflict
/// - 6: precondition, guardrail, limit
/// - 7: timeout
/// - 130: interrupted
///
/// Rule names (`peer_draining`, …) are an open set, so a code that is not in the table maps by its gRPC status.
pub fn exit_code(code: &str, status: Code) -> u8 {
    match code {
        // Only the SDK and the command line produce these codes.
        "unhealthy"
        | "denied"
        | "declined"
        | "differs"
        | "operation_failed"
        | "operation_cancelled"
        | "audit_broken"
        | "backup_damaged" => 1,
        "interrupted" => 130,
        _ => match codes::Code::of(code) {
            codes::Code::Rule => exit_code_of_status(status),
            // For compatibility, these codes also map by status. The result differs from the table only for a local
            // error.
            codes::Code::RevisionMismatch
            | codes::Code::MethodNotAllowed
            | codes::Code::NotAcceptable
            | codes::Code::WatchTooSlow
            | codes::Code::Unimplemented => exit_code_of_status(status),
            general => general.exit(),
        },
    }
}

fn exit_code_of_status(status: Code) -> u8 {
    match status {
        Code::Ok => 0,
        Code::InvalidArgument | Code::Unimplemented => 2,
        Code::Unauthenticated | Code::PermissionDenied => 4,
        Code::NotFound => 1,
        Code::AlreadyExists | Code::Aborted => 5,
        Code::FailedPrecondition | Code::ResourceExhausted | Code::OutOfRange => 6,
        Code::DeadlineExceeded => 7,
        Code::Cancelled => 130,
        Code::Unavailable | Code::Internal | Code::Unknown | Code::DataLoss => 3,
    }
}

/// Returns the error code for a gRPC status without a problem document, such as one from a proxy or from gRPC itself.
pub(crate) fn code_for_status(status: Code) -> &'static str {
    match status {
        Code::Ok | Code::Internal | Code::Unknown | Code::DataLoss => "internal",
        Code::InvalidArgument | Code::OutOfRange => "invalid_argument",
        Code::Unimplemented => "unimplemented",
        Code::Unauthenticated => "unauthenticated",
        Code::PermissionDenied => "scope_missing",
        Code::NotFound => "not_found",
        Code::AlreadyExists => "already_exists",
        Code::Aborted => "etag_mismatch",
        Code::FailedPrecondition => "failed_precondition",
        Code::ResourceExhausted => "resource_exhausted",
        Code::DeadlineExceeded => "deadline_exceeded",
        Code::Cancelled => "interrupted",
        Code::Unavailable => "unavailable",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_code_of_the_contract_has_its_exit_code() {
        let table: &[(&str, Code, u8)] = &[
            ("invalid_argument", Code::InvalidArgument, 2),
            ("token_mismatch", Code::InvalidArgument, 2),
            ("too_large", Code::InvalidArgument, 2),
            ("unsupported_media_type", Code::InvalidArgument, 2),
            ("unauthenticated", Code::Unauthenticated, 4),
            ("credential_expired", Code::Unauthenticated, 4),
            ("scope_missing", Code::PermissionDenied, 4),
            ("not_found", Code::NotFound, 1),
            ("already_exists", Code::AlreadyExists, 5),
            ("etag_mismatch", Code::Aborted, 5),
            ("approval_stale", Code::Aborted, 5),
            ("idempotency_key_reused", Code::FailedPrecondition, 5),
            ("idempotency_key_expired", Code::FailedPrecondition, 5),
            ("peer_draining", Code::FailedPrecondition, 6),
            ("last_active_cluster", Code::FailedPrecondition, 6),
            ("confirmation_required", Code::FailedPrecondition, 6),
            ("if_match_required", Code::FailedPrecondition, 6),
            ("rate_limited", Code::ResourceExhausted, 6),
            ("resource_exhausted", Code::ResourceExhausted, 6),
            ("not_leader", Code::Unavailable, 3),
            ("unavailable", Code::Unavailable, 3),
            ("not_active", Code::Unavailable, 3),
            ("future", Code::Unavailable, 3),
            ("deadline_exceeded", Code::DeadlineExceeded, 7),
            ("compacted", Code::OutOfRange, 6),
            ("diverged", Code::OutOfRange, 6),
            ("no_space", Code::ResourceExhausted, 6),
            ("internal", Code::Internal, 3),
            ("unimplemented", Code::Unimplemented, 2),
            ("unimplemented", Code::Unknown, 3),
            ("interrupted", Code::Cancelled, 130),
            ("pending_approval", Code::FailedPrecondition, 0),
        ];
        for (code, status, exit) in table {
            assert_eq!(exit_code(code, *status), *exit, "{code}");
        }
    }

    #[test]
    fn a_status_without_a_problem_maps_to_the_same_exit_code() {
        for status in [
            Code::Unauthenticated,
            Code::PermissionDenied,
            Code::NotFound,
            Code::Unavailable,
            Code::Aborted,
        ] {
            assert_eq!(exit_code(code_for_status(status), status), exit_code_of_status(status));
        }
    }
}
