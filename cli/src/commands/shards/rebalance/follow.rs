//! Follows a plan to its end. The watch moves to another node by itself, so leader changes do not end it.

use std::time::Duration;

use api_client::watch::{Event, WatchRebalancePlans};
use proto::v1::{
    RebalancePlan, WatchMessage, WatchRebalancePlansRequest, audit_record::record::Record, rebalance_plan::State,
    watch_message::Message,
};
use tokio::time::{Instant, timeout_at};

use super::next_step::next_step;
use crate::{
    app::App,
    failure::Failure,
    listing,
    output::{
        rebalance::{self, events, progress},
        sanitize,
    },
    progress::Spinner,
    values,
};

/// Flags of commands that start a plan.
#[derive(Debug, clap::Args)]
#[command(next_help_heading = "Waiting")]
pub struct WaitArgs {
    /// Follow the plan to its end; exit code 1 if it does not complete
    #[arg(long)]
    wait: bool,
    /// Maximum time to wait, such as 20m; the plan continues after that (exit code 7)
    #[arg(long, value_name = "DURATION", default_value = "24h", value_parser = values::duration, allow_hyphen_values = true, requires = "wait")]
    timeout: Duration,
}

impl WaitArgs {
    /// Returns the longest wait; none without `--wait`.
    pub fn limit(&self) -> Option<Duration> {
        self.wait.then_some(self.timeout)
    }
}

/// Prints a version of a plan. Takes the previous version, if any, and the new one.
pub type PlanPrinter = fn(&mut App<'_>, Option<&RebalancePlan>, &RebalancePlan) -> Result<(), Failure>;

/// Follows a plan until its last move has ended, or `limit` has passed. Returns its latest version.
pub async fn wait_until_settled(
    app: &mut App<'_>,
    mut plan: RebalancePlan,
    limit: Duration,
    print: PlanPrinter,
) -> Result<RebalancePlan, Failure> {
    let deadline = Instant::now() + limit;
    let resume = format!("follow it with `mesh shards rebalance watch {}`", plan.id);
    app.set_interrupt_message(
        "detached; the plan continues",
        format!("{resume}, or stop it with `cancel`"),
    );
    print(app, None, &plan)?;
    let request = WatchRebalancePlansRequest {
        id: plan.id.clone(),
        snapshot: true,
        ..Default::default()
    };
    let mut watch = app.client()?.watch::<WatchRebalancePlans>(request);
    let spinner = Spinner::new(app);
    while !progress::is_settled(&plan) {
        let Ok(event) = timeout_at(deadline, watch.next()).await else {
            break;
        };
        match event.map_err(|error| error.with_detail(&format!(" (the plan continues; {resume})")))? {
            Event::Interrupted { why, .. } => spinner.show(&format!("reconnecting: {why}")),
            Event::Message { message, .. } => {
                app.streams.now = jiff::Timestamp::now();
                // A follower's snapshot may be older than the leader's response.
                if let Some(newer) = plan_in(message).filter(|newer| newer.version > plan.version) {
                    spinner.suspend(|| print(app, Some(&plan), &newer))?;
                    plan = newer;
                }
                spinner.show(&progress::summary(&plan, app.display_options()));
            }
        }
    }
    Ok(plan)
}

fn plan_in(message: WatchMessage) -> Option<RebalancePlan> {
    let record = match message.message? {
        Message::Snapshot(mut snapshot) => snapshot.items.pop()?,
        Message::Unit(mut unit) => unit.changes.pop()?.after?,
        Message::Begun(_) | Message::Progress(_) => return None,
    };
    match record.record? {
        Record::RebalancePlan(plan) => Some(plan),
        _ => None,
    }
}

/// Prints a progress line in table formats. The other formats print only the result.
pub fn print_milestone(
    app: &mut App<'_>,
    before: Option<&RebalancePlan>,
    after: &RebalancePlan,
) -> Result<(), Failure> {
    if app.format().is_table() {
        app.print(&events::plan_line(before, after, app.display_options()))?;
    }
    Ok(app.streams.flush()?)
}

/// Prints the result. Table formats list only skipped and failed moves; other formats print the whole plan.
pub async fn print_result(app: &mut App<'_>, last: &RebalancePlan) -> Result<(), Failure> {
    let moves = last.progress.unwrap_or_default();
    if app.format().is_table() && moves.skipped == 0 && moves.failed == 0 {
        return Ok(());
    }
    // Watches leave out the moves.
    let plan = super::fetch(&app.client()?, &last.id).await?;
    if !app.format().is_table() {
        return listing::show_record(app, &plan);
    }
    match rebalance::plan::render_exceptions(&plan, app.display_options()).as_str() {
        "" => Ok(()),
        table => Ok(app.print(&format!("\n{table}"))?),
    }
}

/// Fails unless the plan has completed. `limit` is the time for which it was followed.
pub fn require_completed(app: &App<'_>, plan: &RebalancePlan, limit: Duration) -> Result<(), Failure> {
    let (id, summary) = (sanitize(&plan.id), progress::summary(plan, app.display_options()));
    let code = match plan.state() {
        State::Completed => return Ok(()),
        State::Pending | State::Executing => {
            let waited = api_client::duration::format(limit);
            return Err(Failure::new(
                "deadline_exceeded",
                format!("after {waited}, plan {id} is still {summary}"),
                format!("only the wait has ended; {}", next_step(app, plan).unwrap_or_default()),
            ));
        }
        State::Cancelled | State::Rejected => "operation_cancelled",
        State::Failed | State::Stale | State::Unspecified => "operation_failed",
    };
    let hint = match plan.progress.unwrap_or_default().done {
        0 => "no shard moved; make a new plan with `mesh shards rebalance plan`".to_owned(),
        _ => format!("make a new plan, or undo this one with `mesh shards rebalance rollback {id}`"),
    };
    Err(Failure::new(code, format!("plan {id} {summary}"), hint))
}
