//! The table of a plan's moves.

use std::collections::BTreeMap;

use proto::v1::{
    RebalancePlan,
    rebalance_plan::{self, Move, r#move::State},
};

use super::truncate_rows;
use crate::output::{
    DisplayOptions, enum_label, style,
    table::{self, Text},
};

/// Lists the selected moves in order of execution. If not all fit, it keeps those that need attention.
pub fn table(plan: &RebalancePlan, select: impl Fn(&Move) -> bool, display: DisplayOptions) -> String {
    let mut moves: Vec<(usize, &Move)> = (1..).zip(&plan.moves).filter(|(_, planned)| select(planned)).collect();
    if moves.is_empty() {
        return String::new();
    }
    moves.sort_by_key(|(_, planned)| priority(plan.state(), planned.state()));
    let hidden = truncate_rows(&mut moves, display);
    moves.sort_by_key(|(number, _)| *number);
    let header = ["move", "shard", "from", "to", "load", "state", "why"];
    let rows = moves.into_iter().map(|(number, planned)| row(number, planned, display));
    let mut text = table::rows(&header, rows, display);
    if !hidden.is_empty() {
        let mut states = BTreeMap::<State, usize>::new();
        for (_, planned) in &hidden {
            *states.entry(planned.state()).or_default() += 1;
        }
        let states = states
            .iter()
            .map(|(state, count)| format!("{count} {}", enum_label(state.as_str_name())));
        let states = states.collect::<Vec<_>>().join(", ");
        text.push_str(&format!("and {} more ({states}): -o wide shows all\n", hidden.len()));
    }
    text
}

/// Ranks a move for a truncated table. Moves with a lower rank are kept first.
fn priority(plan: rebalance_plan::State, state: State) -> u8 {
    let stopped = matches!(plan, rebalance_plan::State::Cancelled | rebalance_plan::State::Failed);
    match state {
        State::Failed => 0,
        State::Moving => 1,
        // A stopped plan skips all of its remaining moves, so the moves that ran are more informative.
        State::Skipped if stopped => 5,
        State::Skipped => 2,
        State::Pending | State::Unspecified => 3,
        State::Done => 4,
    }
}

fn row(number: usize, planned: &Move, display: DisplayOptions) -> Vec<Text> {
    let state = Text::from(enum_label(planned.state().as_str_name()));
    vec![
        number.into(),
        format!("{}/{}", planned.namespace, planned.shard).into(),
        Text::new(&planned.from),
        Text::new(&planned.to),
        planned.load.into(),
        match planned.state() {
            State::Moving => state.styled(style::CYAN),
            State::Done => state.styled(style::GREEN),
            State::Skipped => state.styled(style::YELLOW),
            State::Failed => state.styled(style::RED),
            State::Pending | State::Unspecified => state,
        },
        match planned.detail.as_str() {
            "" => Text::new(&planned.why),
            detail if display.wide => format!("{detail} (planned for {})", planned.why).into(),
            detail => Text::new(detail),
        },
    ]
}
