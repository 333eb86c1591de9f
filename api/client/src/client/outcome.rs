//! Decides whether a failed mutation may have been applied. No other module decides this.

use proto::codes;
use tonic::Code;

use super::attempt::FATAL_ALERT;
use crate::Error;

/// The outcome of a mutation, as far as one failed attempt shows it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Verdict {
    /// This attempt may have been applied.
    Unknown,
    /// This attempt was not applied. Earlier ones may have been: the rejection came before the key lookup, or the key
    /// has expired.
    AttemptNotApplied,
    /// No attempt with this key was or will be applied. The state machine looked the key up and stored this response
    /// under it.
    NeverApplied,
}

/// Classifies a failure. `no_response` is true if no usable response arrived.
pub(super) fn classify_outcome(error: &Error, no_response: bool) -> Verdict {
    if no_response && !is_refused_certificate(error) {
        return Verdict::Unknown;
    }
    if !error.is_remote() {
        return classify_status(error.status());
    }
    if error.replayed() {
        return Verdict::NeverApplied;
    }
    match codes::Code::of(error.code()) {
        // For example, the response of a cluster without a leader.
        codes::Code::Unavailable if error.problem().unchanged => Verdict::AttemptNotApplied,
        codes::Code::Unavailable | codes::Code::DeadlineExceeded | codes::Code::Internal => Verdict::Unknown,
        codes::Code::NotFound
        | codes::Code::ServiceUnknown
        | codes::Code::AlreadyExists
        | codes::Code::EtagMismatch
        | codes::Code::RevisionMismatch
        | codes::Code::PendingApproval
        | codes::Code::IdempotencyKeyReused => Verdict::NeverApplied,
        // An unknown code counts as a rule violation only if its status is `FailedPrecondition`.
        codes::Code::Rule if error.status() == Code::FailedPrecondition => Verdict::NeverApplied,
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
        | codes::Code::Unimplemented => Verdict::AttemptNotApplied,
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
fn classify_status(status: Code) -> Verdict {
    match status {
        Code::InvalidArgument
        | Code::NotFound
        | Code::PermissionDenied
        | Code::Unauthenticated
        | Code::Unimplemented => Verdict::AttemptNotApplied,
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
        | Code::DataLoss => Verdict::Unknown,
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

    #[test]
    fn outcomes_match_the_shared_vectors() {
        let vectors: serde_json::Value = serde_json::from_str(include_str!("../../../vectors/outcomes.json")).unwrap();
        let cases = vectors["cases"].as_array().unwrap();
        for code in codes::Code::ALL {
            assert!(
                cases.iter().any(|case| case["problem"]["code"] == code.as_str()),
                "no vector for {code:?}"
            );
        }
        for case in cases {
            let status = Code::from_i32(case["status"].as_i64().unwrap().try_into().unwrap());
            let problem = Problem {
                unchanged: case["problem"]["unchanged"] == true,
                ..Problem::default()
            };
            let error = match case["problem"]["code"].as_str() {
                Some(code) => answer_of(code, status, problem, case["replayed"] == true),
                None => Error::from_status(&tonic::Status::new(status, "a proxy")),
            };
            let outcome = match classify_outcome(&error, false) {
                Verdict::Unknown => "unknown",
                Verdict::AttemptNotApplied => "refused",
                Verdict::NeverApplied => "settled",
            };
            assert_eq!(case["outcome"], outcome, "{case}");
        }
    }

    /// Only codes that the state machine stores under the key settle the outcome. All others leave earlier attempts
    /// open.
    #[test]
    fn only_state_machine_codes_settle_the_outcome() {
        let settled: Vec<&str> = codes::Code::ALL
            .into_iter()
            .filter(|code| classify_outcome(&answer(code.as_str(), code.grpc(), false), false) == Verdict::NeverApplied)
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
                classify_outcome(&answer(rule, Code::FailedPrecondition, false), false),
                Verdict::NeverApplied
            );
        }
        assert_eq!(
            classify_outcome(&answer("not_known_yet", Code::PermissionDenied, false), false),
            Verdict::AttemptNotApplied
        );
    }

    #[test]
    fn replay_settles_the_outcome_and_broken_connection_does_not() {
        for code in codes::Code::ALL {
            let replayed = answer(code.as_str(), code.grpc(), true);
            assert_eq!(classify_outcome(&replayed, false), Verdict::NeverApplied, "{code:?}");
            assert_eq!(classify_outcome(&replayed, true), Verdict::Unknown, "{code:?}");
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
            classify_outcome(&answer_of("unavailable", Code::Unavailable, problem, false), false)
        };
        assert_eq!(
            (unavailable(true), unavailable(false)),
            (Verdict::AttemptNotApplied, Verdict::Unknown)
        );
    }

    #[test]
    fn refused_client_certificate_means_not_applied_but_a_later_alert_does_not() {
        use rustls::AlertDescription::{BadRecordMac, CertificateExpired, UnknownCA};
        let verdicts = [CertificateExpired, UnknownCA, BadRecordMac].map(|alert| {
            let detail = rustls::Error::AlertReceived(alert).to_string();
            classify_outcome(
                &Error::local("unauthenticated", Code::Unauthenticated, detail, ""),
                true,
            )
        });
        assert_eq!(
            verdicts,
            [Verdict::AttemptNotApplied, Verdict::AttemptNotApplied, Verdict::Unknown]
        );
    }

    /// A proxy between the client and the mesh does not know the mutation's outcome.
    #[test]
    fn proxy_status_never_settles_the_outcome() {
        for status in (0..=16).map(Code::from_i32) {
            let error = Error::from_status(&tonic::Status::new(status, "a proxy"));
            assert_ne!(classify_outcome(&error, false), Verdict::NeverApplied, "{status:?}");
        }
        let proxy = |status| classify_outcome(&Error::from_status(&tonic::Status::new(status, "a proxy")), false);
        assert_eq!(proxy(Code::Unavailable), Verdict::Unknown);
        assert_eq!(proxy(Code::PermissionDenied), Verdict::AttemptNotApplied);
    }
}
