use super::*;
use crate::record::{Outcome, Request, SkippedNemesis, Span, Violation};

const SECOND: u64 = 1_000_000;

fn span(lane: &str, from_us: u64, until_us: u64, label: &str) -> Span {
    Span {
        lane: lane.to_owned(),
        from_us,
        until_us,
        label: label.to_owned(),
        detail: label.to_owned(),
    }
}

fn request(ended_us: u64, latency_us: u64, outcome: Outcome) -> Request {
    Request {
        kind: "write",
        began_us: ended_us - latency_us,
        ended_us,
        outcome,
    }
}

/// Returns a record that has `text` in every field.
fn record_with(text: &'static str) -> Record {
    let spans = vec![span(text, 0, 9 * SECOND, text)];
    Record {
        title: text.into(),
        settings: vec![(text.into(), text.into())],
        faults: spans.clone(),
        leaders: spans.clone(),
        owners: spans.clone(),
        requests: vec![Request {
            kind: text,
            ..request(SECOND, 10, Outcome::Served)
        }],
        skipped: vec![SkippedNemesis {
            name: text.into(),
            reason: text.into(),
            allowed: true,
        }],
        checked: vec![text.into()],
        missing: vec![text.into()],
        violations: vec![Violation {
            history: spans,
            ..Violation::new(text, text)
        }],
        tolerates_reports: false,
        error: Some(text.into()),
    }
}

#[test]
fn text_of_a_run_never_becomes_markup() {
    let plain = page(&record_with("abcdefgh"));
    let marked = page(&record_with("\"><a>&é\u{1b}"));
    assert_eq!(marked, plain.replace("abcdefgh", "&quot;&gt;&lt;a&gt;&amp;é\u{fffd}"));
    for reference in ["<script", "href", "src=", "url(", "@import"] {
        assert!(!plain.contains(reference), "{reference}");
    }
}

#[test]
fn verdict_names_the_gravest_reason() {
    let mut record = record_with("x");
    assert!(page(&record).contains("bad\"><b>Failed: 1 violation</b>"));
    record.violations.clear();
    assert!(page(&record).contains("bad\"><b>Failed: the run was not completed</b>"));
    record.error = None;
    assert!(page(&record).contains("bad\"><b>Failed: 1 unmet requirement</b>"));
    record.missing.clear();
    assert!(
        page(&record).contains("good\"><b>Passed</b>1 request in 9.0 s, under 1 fault; 1 of the nemeses could not run")
    );
}

#[test]
fn violation_names_the_last_fault_before_it() {
    let fault = |name, at| span(name, at * SECOND, (at + 1) * SECOND, "node 1");
    let html = page(&Record {
        faults: vec![fault("pause", 1), fault("kill", 5), fault("partition", 10)],
        violations: vec![Violation {
            history: vec![fault("client", 8)],
            ..Violation::new("recency", "stale")
        }],
        ..Record::default()
    });
    assert!(html.contains("The last fault was kill (node 1), from 0:05.000 to 0:06.000."));
}

#[test]
fn violation_in_a_long_run_has_a_timeline_of_its_minute() {
    let owner = |at: u64, name| span("key", at * SECOND, (at + 100) * SECOND, name);
    let html = page(&Record {
        faults: vec![span("kill", 0, SECOND, "node 1")],
        owners: vec![owner(0, "early"), owner(1_900, "near"), owner(3_500, "late")],
        violations: vec![Violation {
            history: vec![owner(1_980, "step")],
            ..Violation::new("ownership", "two owners")
        }],
        ..Record::default()
    });
    let close_up = html.split_once("<h2>Timeline").unwrap().0;
    assert!(
        close_up.contains(">32:15<") && close_up.contains(">33:15<"),
        "{close_up}"
    );
    assert!(close_up.contains(">near, near<") && close_up.matches("<rect").count() == 1);
}

#[test]
fn run_that_failed_at_its_start_has_a_report() {
    let html = page(&Record {
        error: Some("cannot start node 1".into()),
        ..Record::default()
    });
    assert!(html.contains("<li>cannot start node 1</li>"));
    assert!(!html.contains("NaN"));
}

#[test]
fn table_has_the_percentiles_and_an_outage_that_lasts_until_the_end() {
    let mut requests: Vec<_> = (1..=100)
        .map(|n| request(n * 100_000, n * 1_000, Outcome::Served))
        .collect();
    requests.push(request(12 * SECOND, SECOND, Outcome::Failed));
    requests.push(request(17 * SECOND, SECOND, Outcome::Unknown));
    let html = page(&Record {
        requests,
        ..Record::default()
    });
    let row = [
        "write",
        "100 (98.0 %)",
        "1",
        "1",
        "50.0 ms",
        "99.0 ms",
        "100 ms",
        "7.0 s",
    ];
    assert!(html.contains(&row.join("</td><td>")), "{html}");
}

#[test]
fn overlapping_owners_get_two_rows_and_are_kept_among_too_many_keys() {
    let mut owners: Vec<_> = (0..100)
        .map(|key| span(&format!("key {key}"), 0, 9 * SECOND, "first"))
        .collect();
    owners.push(span("key 99", 5 * SECOND, u64::MAX, "second"));
    let html = page(&Record {
        owners,
        ..Record::default()
    });
    assert!(html.contains("Only 39 of 100 lanes are shown."));
    let lane = html.split_once(">key 99<").unwrap().1;
    assert!(lane.contains("x=\"170.0\" y=\"762\" width=\"1000.0\""), "{lane}");
    assert!(lane.contains("x=\"725.6\" y=\"782\" width=\"444.4\""), "{lane}");
}

#[test]
fn report_of_a_busy_hour_stays_small() {
    let every = |lanes: u64, period_us: u64| -> Vec<Span> {
        let one = |n: u64| {
            let from_us = n / lanes * period_us;
            span(
                &format!("lane {}", n % lanes),
                from_us,
                from_us + period_us,
                &format!("member {n}"),
            )
        };
        (0..3_600 * SECOND / period_us * lanes).map(one).collect()
    };
    let outcomes = [Outcome::Served, Outcome::Failed, Outcome::Unknown].into_iter().cycle();
    let requests = (1..=360_000).zip(outcomes);
    let violation = Violation {
        history: every(1, SECOND),
        ..Violation::new("recency", "x".repeat(100_000))
    };
    let html = page(&Record {
        faults: every(2, 10 * SECOND),
        leaders: every(5, SECOND),
        owners: every(64, 5 * SECOND),
        requests: requests
            .map(|(n, outcome)| request(n * 10_000, n % 9_000, outcome))
            .collect(),
        violations: vec![violation; 20],
        ..Record::default()
    });
    assert!(html.len() < 2_500_000, "{}", html.len());
    assert!(html.contains("Only 3 of 20 violations are shown."));
}
