//! A rebalance plan, in a list and in full.

use proto::v1::{
    RebalancePlan,
    rebalance_plan::{Move, State, r#move},
};

use super::{ROWS_MAX, guardrails, loads, moves, progress, sections};
use crate::output::{
    DisplayOptions, Show, clean, list,
    table::{self, Text},
    time::shown,
    word,
};

impl Show for RebalancePlan {
    fn name(&self) -> String {
        format!("rebalance-plan/{}", self.id)
    }

    fn header(wide: bool) -> Vec<&'static str> {
        let mut header = vec![
            "id",
            "state",
            "purpose",
            "namespace",
            "done",
            "actor",
            "created",
            "ticket",
            "reason",
        ];
        if wide {
            header.extend(["approved by", "finished", "detail"]);
        }
        header
    }

    fn row(&self, look: DisplayOptions) -> Vec<Text> {
        let moves = self.progress.unwrap_or_default();
        let mut row = vec![
            Text::new(&self.id),
            progress::state(self),
            word(self.purpose().as_str_name()).into(),
            Text::new(&self.namespace),
            format!("{}/{}", moves.done, moves.total).into(),
            Text::new(&self.actor),
            shown(self.created_at.as_ref(), look).into(),
            Text::new(&self.ticket),
            Text::new(&self.reason),
        ];
        if look.wide {
            row.extend([
                list(&self.approved_by, ",").into(),
                shown(self.finished_at.as_ref(), look).into(),
                progress::summary(self, look).into(),
            ]);
        }
        row
    }

    fn details(&self, look: DisplayOptions) -> Vec<(&'static str, Text)> {
        let time = |time: Option<prost_types::Timestamp>| Text::from(shown(time.as_ref(), look));
        let mut lines = vec![
            ("plan", Text::new(&self.id)),
            ("state", progress::state(self)),
            ("purpose", progress::purpose(self).into()),
            ("namespace", Text::new(&self.namespace)),
        ];
        match self.state() {
            State::Pending => lines.extend([
                ("moves", self.progress.unwrap_or_default().total.into()),
                ("needs approval by", Text::new(progress::approvers(self))),
                ("expires", time(self.expires_at)),
            ]),
            State::Executing | State::Unspecified => lines.push(("progress", progress::tally(self).into())),
            State::Completed | State::Failed | State::Cancelled | State::Rejected | State::Stale => {
                lines.push(("outcome", Text::new(&self.outcome)));
            }
        }
        lines.extend([
            ("actor", Text::new(&self.actor)),
            ("reason", Text::new(&self.reason)),
            ("ticket", Text::new(&self.ticket)),
            ("approved by", list(&self.approved_by, ", ").into()),
            ("created", time(self.created_at)),
            ("started", time(self.started_at)),
            ("finished", time(self.finished_at)),
        ]);
        if look.wide {
            lines.extend([("version", self.version.into()), ("etag", Text::new(&self.etag))]);
        }
        lines
    }
}

/// Returns the plan's details, followed by its [`body`].
pub fn full(plan: &RebalancePlan, look: DisplayOptions) -> String {
    let throttled = guardrails::section("no new move begins because of", plan.throttled.as_slice(), look);
    // Repeating `plan` with `-o wide` would make another plan, so the command is spelled out.
    let whole = match !look.wide && plan.moves.len().max(plan.before.len()) > ROWS_MAX {
        true => format!(
            "see the whole plan with `mesh shards rebalance get {} -o wide`\n",
            clean(&plan.id)
        ),
        false => String::new(),
    };
    sections([
        table::record(plan.details(look), look),
        throttled,
        body(plan, look),
        whole,
    ])
}

/// Returns the plan's moves, their effect on the peers, and the guardrails that limited it.
pub fn body(plan: &RebalancePlan, look: DisplayOptions) -> String {
    sections([
        moves::table(plan, |_| true, look),
        loads::predicted(&plan.before, &plan.after, look),
        guardrails::section("not moved", &plan.not_moved, look),
    ])
}

/// Lists the moves that failed, and those that a completed plan skipped. Empty if there are none.
pub fn exceptions(plan: &RebalancePlan, look: DisplayOptions) -> String {
    let is_exception = |planned: &Move| {
        planned.state() == r#move::State::Failed
            || (planned.state() == r#move::State::Skipped && plan.state() == State::Completed)
    };
    moves::table(plan, is_exception, look)
}
