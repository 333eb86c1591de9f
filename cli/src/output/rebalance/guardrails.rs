//! Rules that keep shards from moving.

use std::collections::BTreeSet;

use proto::v1::Guardrail;

use crate::output::{
    DisplayOptions, style, table,
    time::{relative, time_of_day},
};

/// Maximum number of hits listed per rule, unless the format is `wide`. Every rule is listed.
const HITS_MAX: usize = 3;
/// Rules whose limit the measured value has to reach.
const MINIMUM_RULES: [&str; 13] = [
    "approval",
    "fitness",
    "gain",
    "healthy_copies_min",
    "hold",
    "incident_rest",
    "namespace_trigger",
    "no_target",
    "ramp",
    "rest",
    "shard_rest",
    "trigger",
    "warm_up",
];

/// Returns the rule, its cause, its figures and its retry time on one line.
pub fn line(guardrail: &Guardrail, display: DisplayOptions) -> String {
    format!(
        "{}: {} ({})",
        guardrail.rule,
        guardrail.detail,
        figures(guardrail, display)
    )
}

fn figures(guardrail: &Guardrail, display: DisplayOptions) -> String {
    let peer = match guardrail.detail.contains(&guardrail.peer) {
        true => String::new(),
        false => format!("peer {}, ", guardrail.peer),
    };
    let bound = match guardrail.rule.as_str() {
        _ if guardrail.limit.starts_with(char::is_alphabetic) => "needs",
        rule if MINIMUM_RULES.contains(&rule) => "minimum",
        _ => "limit",
    };
    let figures = format!("{peer}measured {}, {bound} {}", guardrail.measured, guardrail.limit);
    match guardrail.retry_at.as_ref() {
        None => figures,
        at => format!(
            "{figures}, until {}, {}",
            time_of_day(at, display.now),
            relative(at, display.now)
        ),
    }
}

/// Returns true if both have the same rule, peer and namespace. The figures may differ.
pub fn is_same_hit(one: &Guardrail, other: &Guardrail) -> bool {
    (&one.rule, &one.peer, &one.namespace) == (&other.rule, &other.peer, &other.namespace)
}

/// Lists guardrails under a title, grouped by rule, with their hints. Empty if there are none.
pub fn section(title: &str, guardrails: &[Guardrail], display: DisplayOptions) -> String {
    if guardrails.is_empty() {
        return String::new();
    }
    let mut text = format!("{title}:\n");
    let mut rules = BTreeSet::new();
    for first in guardrails.iter().filter(|hit| rules.insert(hit.rule.clone())) {
        let mut hits: Vec<&Guardrail> = guardrails.iter().filter(|hit| hit.rule == first.rule).collect();
        let total = hits.len();
        if !display.wide {
            hits.truncate(HITS_MAX);
        }
        let item = |rest: String| table::item(&first.rule, style::YELLOW, &rest, display);
        for hit in &hits {
            text.push_str(&item(format!(": {}", hit.detail)));
            text.push_str(&table::indented(4, &figures(hit, display), display));
        }
        if total > hits.len() {
            text.push_str(&item(format!(": {} more: -o wide shows all", total - hits.len())));
        }
        let hints: BTreeSet<&str> = hits.iter().map(|hit| hit.hint.as_str()).collect();
        for hint in hints.into_iter().filter(|hint| !hint.is_empty()) {
            text.push_str(&table::indented(4, &format!("hint: {hint}"), display));
        }
    }
    text
}
