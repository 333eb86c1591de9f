//! Decides whether a failed mutation may have been applied. No other module decides this.

use proto::codes;
use tonic::Code;

use super::attempt::FATAL_ALERT;
use crate::Error;

/// The outcome of a mutation, as far as one failed attempt shows it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Verdict {
    /// This attempt may have been applied.
    Open,
    /// This attempt was not applied. Earlier ones may have been: the rejection came before the key lookup, or the key
    /// has expired.
    Refused,
    /// No attempt with this key was or will be applied. The state machine looked the key up and stored this response
    /// under it.
    Settled,
}

/// Classifies a failure. `broke` is true if the connection ended before the response.
pub(super) fn verdict(error: &Error, broke: bool) -> Verdict {
    if broke && !is_refused_certificate(error) {
        return Verdict::Open;
    }
    if !error.is_remote() {
        return of_status(error.status());
    }
    if error.replayed() {
        return Verdict::Settled;
    }
    match codes::Code::of(error.code()) {
        // For example, the response of a cluster without a leader.
        codes::Code::Unavailable if error.problem().unchanged => Verdict::Refused,
        codes::Code::Unavailable | codes::Code::DeadlineExceeded | codes::Code::Internal => Verdict::Open,
        codes::Code::NotFound
        | codes::Code::ServiceUnknown
        | codes::Code::AlreadyExists
        | codes::Code::EtagMismatch
        | codes::Code::RevisionMismatch
        | codes::Code::PendingApproval
        | codes::Code::IdempotencyKeyReused => Verdict::Settled,
        // An unknown code is a rule's name only if it has the status that rules have.
        codes::Code::Rule if error.status() == Code::FailedPrecondition => Verdict::Settled,
        codes::Code::Rule
        // Both the state machine and the layers before it return these two, and the client cannot tell which did.
        | codes::Code::InvalidArgument
        | codes::Code::ResourceExhausted
        // An earlier attempt may have been applied, although its key or its stored response is gone.
        | codes::Code::IdempotencyKeyExpired
        | codes::Code::Compacted
        | codes::Code::TokenMismatch
        | codes::Code::TooLarge
        | codes::Code::UnsupportedMediaType
        | codes::Code::Unauthenticated
        | codes::Code::CredentialExpired
        | codes::Code::ScopeMissing
        | codes::Code::MethodNotAllowed
        | codes::Code::NotAcceptable
        | codes::Code::ApprovalStale
        | codes::Code::ConfirmationRequired
        | codes::Code::IfMatchRequired
        | codes::Code::RateLimited
        | codes::Code::WatchTooSlow
        | codes::Code::NotLeader
        | codes::Code::NotActive
        | codes::Code::HandingOver
        | codes::Code::Future
        | codes::Code::Diverged
        | codes::Code::NoSpace
        | codes::Code::Unimplemented => Verdict::Refused,
    }
}

/// Returns true if the server refused the client certificate. It does so in the handshake, before it reads any request.
fn is_refused_certificate(error: &Error) -> bool {
    let alert = error.detail().split_once(FATAL_ALERT).map_or("", |(_, alert)| alert);
    let names = [
        "Certificate",
        "BadCertificate",
        "UnsupportedCertificate",
        "UnknownCA",
        "DecryptError",
    ];
    names.iter().any(|name| alert.starts_with(name))
}

/// Classifies a status from a proxy or from the client itself. Only statuses that are returned before forwarding rule
/// out a change.
fn of_status(status: Code) -> Verdict {
    match status {
        Code::InvalidArgument
        | Code::NotFound
        | Code::PermissionDenied
        | Code::Unauthenticated
        | Code::Unimplemented => Verdict::Refused,
        Code::Ok
        | Code::Cancelled
        | Code::Unknown
        | Code::DeadlineExceeded
        | Code::AlreadyExists
        | Code::ResourceExhausted
        | Code::FailedPrecondition
        | Code::Aborted
        | Code::OutOfRange
        | Code::Internal
        | Code::Unavailable
        | Code::DataLoss => Verdict::Open,
    }
}

#[cfg(test)]
mod tests {
    use proto::v1::Problem;

    use super::*;

    fn answer(code: &str, status: Code, replayed: bool) -> Error {
        answer_of(code, status, Problem::default(), replayed)
    }

    fn answer_of(code: &str, status: Code, problem: Problem, replayed: bool) -> Error {
        let problem = Problem {
            code: code.into(),
            ..problem
        };
        let any = prost_types::Any {
            type_url: "type.googleapis.com/meshkit.v1.Problem".into(),
            value: prost::Message::encode_to_vec(&problem),
        };
        let rich = tonic_types::pb::Status {
            code: status.into(),
            message: String::new(),
            details: vec![any],
        };
        let bytes = prost::Message::encode_to_vec(&rich);
        let mut status = tonic::Status::with_details(status, "", bytes.into());
        if replayed {
            status
                .metadata_mut()
                .insert("mesh-replayed", tonic::metadata::MetadataValue::from_static("true"));
        }
        Error::from_status(&status)
    }

    /// Only codes that the state machine stores under the key settle the outcome. All others leave earlier attempts
    /// open.
    #[test]
    fn only_state_machine_codes_settle_the_outcome() {
        let settled: Vec<&str> = codes::Code::ALL
            .into_iter()
            .filter(|code| verdict(&answer(code.as_str(), code.grpc(), false), false) == Verdict::Settled)
            .map(codes::Code::as_str)
            .collect();
        assert_eq!(
            settled,
            [
                "not_found",
                "service_unknown",
                "already_exists",
                "etag_mismatch",
                "revision_mismatch",
                "pending_approval",
                "idempotency_key_reused",
                "rule"
            ]
        );
        for rule in ["peer_draining", "peer_owns_shards", "operation_finished"] {
            assert_eq!(
                verdict(&answer(rule, Code::FailedPrecondition, false), false),
                Verdict::Settled
            );
        }
        assert_eq!(
            verdict(&answer("not_known_yet", Code::PermissionDenied, false), false),
            Verdict::Refused
        );
    }

    #[test]
    fn replay_settles_the_outcome_and_broken_connection_does_not() {
        for code in codes::Code::ALL {
            let replayed = answer(code.as_str(), code.grpc(), true);
            assert_eq!(verdict(&replayed, false), Verdict::Settled, "{code:?}");
            assert_eq!(verdict(&replayed, true), Verdict::Open, "{code:?}");
        }
    }

    /// A caller that retries retryable errors gets through an outage of the cluster.
    #[test]
    fn an_outage_leaves_a_change_open_only_if_a_node_does_not_rule_it_out() {
        let unavailable = |unchanged| {
            let problem = Problem {
                unchanged,
                ..Problem::default()
            };
            verdict(&answer_of("unavailable", Code::Unavailable, problem, false), false)
        };
        assert_eq!(
            (unavailable(true), unavailable(false)),
            (Verdict::Refused, Verdict::Open)
        );
    }

    #[test]
    fn refused_client_certificate_means_not_applied_but_a_later_alert_does_not() {
        use rustls::AlertDescription::{BadRecordMac, CertificateExpired, UnknownCA};
        let verdicts = [CertificateExpired, UnknownCA, BadRecordMac].map(|alert| {
            let detail = rustls::Error::AlertReceived(alert).to_string();
            verdict(
                &Error::local("unauthenticated", Code::Unauthenticated, detail, ""),
                true,
            )
        });
        assert_eq!(verdicts, [Verdict::Refused, Verdict::Refused, Verdict::Open]);
    }

    /// A proxy between the client and the mesh does not know the mutation's outcome.
    #[test]
    fn proxy_status_never_settles_the_outcome() {
        for status in (0..=16).map(Code::from_i32) {
            let error = Error::from_status(&tonic::Status::new(status, "a proxy"));
            assert_ne!(verdict(&error, false), Verdict::Settled, "{status:?}");
        }
        let proxy = |status| verdict(&Error::from_status(&tonic::Status::new(status, "a proxy")), false);
        assert_eq!(proxy(Code::Unavailable), Verdict::Open);
        assert_eq!(proxy(Code::PermissionDenied), Verdict::Refused);
    }
}
