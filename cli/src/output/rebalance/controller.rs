//! The controller's state, and its explanation of why shards move or stay.

use proto::v1::{RebalancePlan, Rebalancer, RebalancerExplanation, rebalancer::Outlier};

use super::{guardrails, join_sections, loads, progress, truncate_rows};
use crate::output::{
    DisplayOptions, format_count, sanitize, style,
    table::{self, Text},
    time::format_time,
};

/// The name of the controller's record.
pub const NAME: &str = "rebalancer/mesh";

fn state(state: &str) -> Text {
    Text::new(state).styled(match state {
        "steady" | "completed" => style::GREEN,
        "executing" => style::CYAN,
        "failed" => style::RED,
        _ => style::YELLOW,
    })
}

/// Returns the controller's state, the progress of its `plan`, the peers outside the target range, and the guardrails.
pub fn status(rebalancer: &Rebalancer, plan: Option<&RebalancePlan>, display: DisplayOptions) -> String {
    let plan = match plan {
        Some(plan) => format!("{} {}", plan.id, progress::summary(plan, display)),
        None => rebalancer.plan.clone(),
    };
    let details = vec![
        ("state", state(&rebalancer.state)),
        ("since", format_time(rebalancer.since.as_ref(), display).into()),
        ("plan", plan.into()),
        ("mode", Text::new(&rebalancer.mode)),
        ("moves to new peers", Text::new(&rebalancer.newcomers)),
        (
            "outside target range",
            format_count(rebalancer.outside_count.into(), "peer").into(),
        ),
    ];
    // The record is written when the set of peers or rules changes, and not for new figures.
    let note = match rebalancer.outside.is_empty() && rebalancer.guardrails.is_empty() {
        true => "",
        false => {
            "these figures date from the rebalancer's last change; `mesh shards rebalance explain` has the latest\n"
        }
    };
    join_sections([
        table::record(details, display),
        outliers(rebalancer, display),
        guardrails::section("shards stay because of", &rebalancer.guardrails, display),
        note.to_owned(),
    ])
}

fn outliers(rebalancer: &Rebalancer, display: DisplayOptions) -> String {
    let mut outliers: Vec<&Outlier> = rebalancer.outside.iter().collect();
    if outliers.is_empty() {
        return String::new();
    }
    outliers.sort_by_key(|outlier| std::cmp::Reverse(outlier.percent.abs_diff(100)));
    let hidden = truncate_rows(&mut outliers, display).len();
    let yes_or_no = |is: bool| Text::new(if is { "yes" } else { "no" });
    let rows = outliers.iter().map(|outlier| {
        vec![
            Text::new(&outlier.peer),
            format!("{}%", outlier.percent).into(),
            format_time(outlier.since.as_ref(), display).into(),
            yes_or_no(outlier.due),
            yes_or_no(outlier.newcomer),
        ]
    });
    let table = table::rows(
        &["peer", "of share", "since", "long enough to act", "new peer"],
        rows,
        display,
    );
    match (rebalancer.outside_count as usize).saturating_sub(outliers.len()) {
        0 => table,
        more if hidden > 0 => format!("{table}and {more} more: -o wide shows {hidden} of them\n"),
        more => format!("{table}and {more} more: `mesh presence list` shows the load of every peer\n"),
    }
}

/// Returns the explanation: the summary and the guardrails first, then the figures behind them.
pub fn explanation(explanation: &RebalancerExplanation, display: DisplayOptions) -> String {
    let scorers = explanation
        .scorers
        .iter()
        .map(|(name, weight)| format!("{name}={weight}"));
    let details = vec![
        ("state", state(&explanation.state)),
        ("plan", Text::new(&explanation.plan)),
        ("a plan made now", format_count(explanation.moves.into(), "move").into()),
        (
            "target range (band)",
            format!("within {}% of the fair share", explanation.band_percent).into(),
        ),
        (
            "threshold (trigger)",
            format!("{}% from the fair share", explanation.trigger_percent).into(),
        ),
        ("scorers", scorers.collect::<Vec<_>>().join(", ").into()),
    ];
    join_sections([
        format!("{}\n", sanitize(&explanation.summary)),
        guardrails::section("shards stay because of", &explanation.guardrails, display),
        loads::render_current(&explanation.peers, display),
        table::record(details, display),
    ])
}
