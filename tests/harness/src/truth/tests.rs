//! The checker accepts a truthful account, and rejects each falsified one.

use prost_types::Timestamp;
use proto::v1::{
    Serving,
    key_timeline::{Outage, UnwatchedPeriod},
    serving::State,
};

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

/// Returns the rules that are violated after a change. Before it, a key is down from 20 s to 50 s, and all is true.
fn violated(change: impl FnOnce(&mut Accounts)) -> Vec<&'static str> {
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

/// Adds a fault of the nodes. The first fault is in effect from 20 s to 55 s, and each for 10 s beyond its end.
fn disturb_leader(accounts: &mut Accounts, during: Period) {
    accounts.faults.push(Injection {
        class: FaultClass::ControlPlane,
        during,
        ..accounts.faults[0].clone()
    });
}

fn list_unwatched(timeline: &mut KeyTimeline, from: i64, until: i64) {
    let [since, until] = [from, until].map(|seconds| Some(Timestamp { seconds, nanos: 0 }));
    timeline.unwatched.push(UnwatchedPeriod { since, until });
}

#[test]
fn status_has_fifteen_seconds_only_if_two_faults_act_at_once() {
    for (second_fault, healthy_at, holds) in [
        (period(30, 31), 34, true),
        (period(30, 31), 35, false),
        (period(5, 10), 34, true),
        (period(5, 9), 34, false),
        (period(52, 60), 34, false),
    ] {
        let rules = violated(|accounts| {
            disturb_leader(accounts, second_fault.clone());
            accounts.statuses.push(sample(healthy_at, "notice", "shop"));
        });
        assert_eq!(
            rules,
            Vec::from_iter((!holds).then_some("outage-reported")),
            "{second_fault:?}"
        );
    }
}

#[test]
fn neither_a_second_victim_nor_a_fault_of_another_service_is_an_overlap() {
    for (service, during) in [(None, period(20, 45)), (Some("other".to_owned()), period(30, 31))] {
        let rules = violated(|accounts| {
            let first = accounts.faults[0].clone();
            accounts.faults.push(Injection {
                service,
                during,
                ..first
            });
            accounts.statuses.push(sample(34, "notice", "shop"));
        });
        assert_eq!(rules, ["outage-reported"]);
    }
}

#[test]
fn under_overlapping_faults_a_long_hole_must_be_listed_as_unwatched_and_any_cause_will_do() {
    for (from, until, unwatched_until, holds) in [
        (34, 50, None, true),
        (35, 50, None, false),
        (45, 50, Some(31), true),
        (45, 50, Some(30), false),
        (20, 64, None, true),
        (20, 65, None, false),
    ] {
        let rules = violated(|accounts| {
            disturb_leader(accounts, period(22, 44));
            let timeline = explain(accounts, from, until, "disabled");
            unwatched_until.inspect(|until| list_unwatched(timeline, 2, *until));
        });
        assert_eq!(
            rules,
            Vec::from_iter((!holds).then_some("outage-explained")),
            "{from} {until}"
        );
    }
}

#[test]
fn unwatched_period_needs_a_disturbed_leader_and_ends_soon_after_the_recovery() {
    for (from, until, holds) in [(80, 110, true), (80, 134, true), (80, 135, false), (60, 99, false)] {
        let rules = violated(|accounts| {
            disturb_leader(accounts, period(100, 105));
            list_unwatched(explain(accounts, 19, 49, "owner_crashed"), from, until);
        });
        assert_eq!(
            rules,
            Vec::from_iter((!holds).then_some("uncertainty-ends")),
            "{from} {until}"
        );
    }
}
