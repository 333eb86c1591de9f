//! A rebalance plan, in a list and in full.

use proto::v1::{
    RebalancePlan,
    rebalance_plan::{Move, State, r#move},
};

use super::{ROWS_MAX, guardrails, join_sections, loads, moves, progress};
use crate::output::{
    DisplayOptions, Show, enum_label, join_quoted, sanitize,
    table::{self, Text},
    time::format_time,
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

    fn row(&self, display: DisplayOptions) -> Vec<Text> {
        let moves = self.progress.unwrap_or_default();
        let mut row = vec![
            Text::new(&self.id),
            progress::state(self),
            enum_label(self.purpose().as_str_name()).into(),
            Text::new(&self.namespace),
            format!("{}/{}", moves.done, moves.total).into(),
            Text::new(&self.actor),
            format_time(self.created_at.as_ref(), display).into(),
            Text::new(&self.ticket),
            Text::new(&self.reason),
        ];
        if display.wide {
            row.extend([
                join_quoted(&self.approved_by, ",").into(),
                format_time(self.finished_at.as_ref(), display).into(),
                progress::summary(self, display).into(),
            ]);
        }
        row
    }

    fn details(&self, display: DisplayOptions) -> Vec<(&'static str, Text)> {
        let time = |time: Option<prost_types::Timestamp>| Text::from(format_time(time.as_ref(), display));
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
            State::Executing | State::Unspecified => lines.push(("progress", progress::format_counts(self).into())),
            State::Completed | State::Failed | State::Cancelled | State::Rejected | State::Stale => {
                lines.push(("outcome", Text::new(&self.outcome)));
            }
        }
        lines.extend([
            ("actor", Text::new(&self.actor)),
            ("reason", Text::new(&self.reason)),
            ("ticket", Text::new(&self.ticket)),
            ("approved by", join_quoted(&self.approved_by, ", ").into()),
            ("created", time(self.created_at)),
            ("started", time(self.started_at)),
            ("finished", time(self.finished_at)),
        ]);
        if display.wide {
            lines.extend([("version", self.version.into()), ("etag", Text::new(&self.etag))]);
        }
        lines
    }
}

/// Returns the plan's details, followed by its [`body`].
pub fn render(plan: &RebalancePlan, display: DisplayOptions) -> String {
    let throttled = guardrails::section("no new move begins because of", plan.throttled.as_slice(), display);
    // Repeating `plan` with `-o wide` would make another plan, so the command is spelled out.
    let whole = match !display.wide && plan.moves.len().max(plan.before.len()) > ROWS_MAX {
        true => format!(
            "see the whole plan with `mesh shards rebalance get {} -o wide`\n",
            sanitize(&plan.id)
        ),
        false => String::new(),
    };
    join_sections([
        table::record(plan.details(display), display),
        throttled,
        body(plan, display),
        whole,
    ])
}

/// Returns the plan's moves, their effect on the peers, and the guardrails that limited it.
pub fn body(plan: &RebalancePlan, display: DisplayOptions) -> String {
    join_sections([
        moves::table(plan, |_| true, display),
        loads::render_predicted(&plan.before, &plan.after, display),
        guardrails::section("not moved", &plan.not_moved, display),
    ])
}

/// Lists the moves that failed, and those that a completed plan skipped. Empty if there are none.
pub fn render_exceptions(plan: &RebalancePlan, display: DisplayOptions) -> String {
    let is_exception = |planned: &Move| {
        planned.state() == r#move::State::Failed
            || (planned.state() == r#move::State::Skipped && plan.state() == State::Completed)
    };
    moves::table(plan, is_exception, display)
}
