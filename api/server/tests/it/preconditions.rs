//! Every failed precondition reports its rule, the measured value, the limit and a hint.

#[path = "../../../../statemachine/tests/it/rejection_samples.rs"]
mod rejection_samples;

use std::collections::BTreeSet;

use meshkit_api_server::{Error, error};
use proto::codes::Code;
use raft::MembershipRefusal;

fn memberships() -> Vec<Error> {
    use MembershipRefusal as Refusal;
    let all = [
        Refusal::NotAMember,
        Refusal::NodeRemoved,
        Refusal::MemberExists,
        Refusal::NotAVoter,
        Refusal::ReadOnly,
        Refusal::NoOtherVoter,
        Refusal::LastVoter,
        Refusal::QuorumAtRisk,
        Refusal::ChangeUnderWay,
        Refusal::Other,
    ];
    let refused = |refusal| raft::Error::Membership {
        refusal,
        reason: "why".into(),
        measured: "1 voter answers".into(),
        limit: "at least 2 of 3".into(),
    };
    all.map(|refusal| Error::from(refused(refusal))).into()
}

#[test]
fn rejections_and_the_table_of_codes_agree_on_retryable() {
    for rejection in rejection_samples::all() {
        let code = rejection.code();
        assert_eq!(rejection.is_retryable(), Code::of(code).is_retryable(), "{code}");
    }
}

#[test]
fn every_failed_precondition_has_measured_value_limit_and_hint() {
    let memberships = memberships();
    let names: BTreeSet<_> = memberships.iter().map(Error::name).collect();
    // The services build these two themselves, with `Error::rule`.
    let made = ["learner_lagging", "upgrade_incomplete"];
    for rule in error::RULES {
        assert!(names.contains(rule) || made.contains(rule), "{rule} without a sample");
    }
    let found = Error::from(rejection_samples::all()[2].clone()).if_match_required();
    for refused in rejection_samples::all()
        .into_iter()
        .map(Error::from)
        .chain(memberships)
        .chain([found])
    {
        let problem = refused.problem();
        assert!(!problem.detail.is_empty() && !problem.hint.is_empty(), "{refused}");
        let precondition =
            matches!(refused.code(), Code::Rule) || refused.code().grpc() == tonic::Code::FailedPrecondition;
        if precondition || refused.code().grpc() == tonic::Code::Aborted {
            assert!(
                !problem.measured.is_empty() && !problem.limit.is_empty(),
                "{refused}: {problem:?}"
            );
            let document = refused.document("r1");
            for member in ["code", "measured", "limit", "hint"] {
                assert!(
                    document[member].as_str().is_some_and(|text| !text.is_empty()),
                    "{document}"
                );
            }
        }
    }
}
