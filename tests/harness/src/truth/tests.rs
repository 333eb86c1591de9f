//! The checker accepts a truthful account, and rejects each falsified one.

use prost_types::Timestamp;
use proto::v1::{Serving, key_timeline::Outage, serving::State};

use super::*;

fn period(from: u64, until: u64) -> Period {
    Duration::from_secs(from)..Duration::from_secs(until)
}

fn sample(at: u64, severity: &str, service: &str) -> StatusSample {
    let status = Status {
        health: if severity == "notice" { "healthy" } else { "unhealthy" }.to_owned(),
        findings: vec![Finding {
            severity: severity.to_owned(),
            service: service.to_owned(),
            ..Finding::default()
        }],
        ..Status::default()
    };
    StatusSample::new(period(at, at), status)
}

fn explain<'a>(accounts: &'a mut Accounts, from: i64, until: i64, cause: &str) -> &'a mut KeyTimeline {
    let [since, until] = [from, until].map(|seconds| Some(Timestamp { seconds, nanos: 0 }));
    let timeline = accounts
        .timelines
        .entry(("orders".to_owned(), "k".to_owned()))
        .or_default();
    timeline.outages = vec![Outage {
        serving: Some(Serving {
            state: State::Unserved.into(),
            since,
            cause: cause.to_owned(),
            ..Serving::default()
        }),
        until,
        ..Outage::default()
    }];
    timeline
}

/// Returns accounts in which a key is down from 20 s to 50 s, and all is true.
fn truthful() -> Accounts {
    let mut accounts = Accounts {
        services: [("orders".to_owned(), "shop".to_owned())].into(),
        gaps: vec![Gap {
            namespace: "orders".to_owned(),
            key: "k".to_owned(),
            during: period(20, 50),
            must_be_reported: true,
        }],
        faults: vec![Injection {
            name: "kill".to_owned(),
            class: FaultClass::Death,
            service: None,
            during: period(20, 45),
        }],
        deploys: vec![period(0, 10)],
        lost: vec![period(15, 30)],
        statuses: vec![
            sample(5, "notice", "shop"),
            sample(29, "notice", "shop"),
            sample(30, "critical", "shop"),
        ],
        ..Accounts::default()
    };
    explain(&mut accounts, 19, 49, "owner_crashed");
    accounts
}

/// Returns the rules that are violated after a change to the truthful accounts.
fn violated(change: impl FnOnce(&mut Accounts)) -> Vec<&'static str> {
    let mut accounts = truthful();
    change(&mut accounts);
    let rules = accounts
        .check()
        .into_iter()
        .filter(|(_, checks)| checks.iter().any(Result::is_err));
    rules.map(|(name, _)| name).collect()
}

#[test]
fn status_must_warn_during_an_outage_and_alarm_at_no_other_time() {
    for (at, severity, service, rule) in [
        (30, "notice", "shop", Some("outage-reported")),
        (49, "critical", "other", Some("outage-reported")),
        (49, "critical", "", None),
        (19, "critical", "shop", Some("no-false-alarm")),
        (65, "critical", "shop", None),
        (66, "critical", "shop", Some("no-false-alarm")),
        (66, "warning", "shop", None),
        (6, "warning", "shop", Some("no-false-alarm")),
    ] {
        let rules = violated(|accounts| accounts.statuses.push(sample(at, severity, service)));
        assert_eq!(rules, Vec::from_iter(rule), "{at} {severity} {service}");
    }
}

#[test]
fn timeline_must_match_the_outage_and_its_fault_unless_it_admits_a_real_loss() {
    for (from, until, cause, admits_loss, holds) in [
        (20, 44, "owner_crashed", true, false),
        (20, 60, "owner_crashed", false, false),
        (20, 50, "control_plane_down", false, false),
        (30, 50, "owner_crashed", false, false),
        (30, 50, "owner_crashed", true, true),
    ] {
        let rules = violated(|accounts| {
            explain(accounts, from, until, cause)
                .unknown
                .extend(admits_loss.then(String::new));
        });
        assert_eq!(
            rules,
            Vec::from_iter((!holds).then_some("outage-explained")),
            "{from} {until} {cause}"
        );
    }
    assert_eq!(violated(|accounts| accounts.timelines.clear()), ["outage-explained"]);
}

#[test]
fn fault_explains_an_outage_that_has_continued_it_without_a_break() {
    for (until, rules) in [(20, &[][..]), (19, &["outage-explained"])] {
        let violated = violated(|accounts| {
            accounts.faults.push(Injection {
                class: FaultClass::ControlPlane,
                during: period(1, 2),
                ..accounts.faults[0].clone()
            });
            for during in [period(1, 15), period(15, until)] {
                accounts.gaps.push(Gap {
                    during,
                    must_be_reported: false,
                    ..accounts.gaps[0].clone()
                });
            }
            explain(accounts, 19, 49, "control_plane_down");
        });
        assert_eq!(violated, rules);
    }
}

#[test]
fn miss_has_overlapping_faults_only_if_two_act_at_once_during_its_outage() {
    // The first fault is in effect from 20 s to 55 s, and each fault for 10 s beyond its end.
    for (second_fault, expected) in [
        (None, false),
        (Some(period(30, 31)), true),
        (Some(period(5, 10)), true),
        (Some(period(5, 9)), false),
        (Some(period(52, 60)), false),
    ] {
        let mut accounts = truthful();
        if let Some(during) = second_fault.clone() {
            let first = accounts.faults[0].clone();
            accounts.faults.push(Injection { during, ..first });
        }
        accounts.statuses.push(sample(35, "notice", "shop"));
        explain(&mut accounts, 45, 50, "owner_crashed");

        let checks = accounts.check().into_iter().flat_map(|(_, checks)| checks);
        let overlaps = checks.filter_map(Result::err).map(|miss| miss.has_overlapping_faults);
        assert_eq!(Vec::from_iter(overlaps), [expected; 2], "{second_fault:?}");
    }
}
