//! The reference tables of `docs/reference/api/rebalancer.md` are complete and current.

use std::{collections::BTreeSet, fs, path::Path};

use api_records::setting_text;
use proto::v1;
use statemachine::record::{DEFINITIONS, EXTRA_WEIGHT, GuardrailRule, RebalancerState};

/// Asserts that the first `columns` cells of the table rows under a heading are exactly the expected ones.
#[track_caller]
fn assert_rows(heading: &str, columns: usize, expected: impl IntoIterator<Item = impl Into<String>>) {
    let page = fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/reference/api/rebalancer.md"))
        .unwrap();
    let section = page
        .split("\n## ")
        .find(|section| section.starts_with(heading))
        .unwrap();
    let bodies = section.split("\n\n").filter(|block| block.starts_with('|'));
    let rows = bodies.flat_map(|table| table.lines().skip(2));
    let cells = |row: &str| {
        Vec::from_iter(row[2..].split(" | ").take(columns))
            .join(" | ")
            .replace('`', "")
    };
    let found: BTreeSet<String> = rows.map(cells).collect();
    let expected: BTreeSet<String> = expected.into_iter().map(Into::into).collect();
    let (missing, outdated) = (&expected - &found, &found - &expected);
    assert!(
        found == expected,
        "{heading}: missing {missing:#?}, outdated {outdated:#?}"
    );
}

#[test]
fn every_setting_is_listed_with_its_default_and_range() {
    let settings = DEFINITIONS.iter().chain([&EXTRA_WEIGHT]);
    let rows = settings
        .filter(|setting| setting.name.contains("rebalance."))
        .map(|setting| {
            let [default, min, max] =
                [setting.default, setting.min, setting.max].map(|value| setting_text(setting, value));
            let range = match setting.unit.choices() {
                [] => format!("{min} to {max}"),
                words => words.join(", "),
            };
            format!("{} | {default} | {range}", setting.name)
        });
    assert_rows("Settings", 3, rows);
}

#[test]
fn every_guardrail_state_and_namespace_rule_is_listed() {
    assert_rows("Guardrails", 1, GuardrailRule::ALL.iter().map(|rule| rule.name()));
    assert_rows(
        "Controller states",
        1,
        RebalancerState::ALL.map(RebalancerState::as_str),
    );
    let policy = proto::descriptor::<v1::namespace::RebalancePolicy>();
    assert_rows(
        "Namespace rules",
        1,
        policy.fields().map(|field| field.json_name().to_owned()),
    );
}
