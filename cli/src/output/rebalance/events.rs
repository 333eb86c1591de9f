//! Lines of `mesh shards rebalance watch`: state changes, milestones of plans, and guardrail hits.

use prost_types::Timestamp;
use proto::v1::{
    RebalancePlan, Rebalancer, WatchMessage,
    audit_record::{self, record::Record},
    watch_message::Message,
};

use super::{guardrails, progress};
use crate::output::{
    DisplayOptions, format_count, sanitize,
    time::{rfc3339, time_of_day},
};

/// Maximum number of peers, and of guardrail hits, listed per change, unless the format is `wide`.
const LISTED_MAX: usize = 5;

fn line(at: Option<&Timestamp>, text: &str, display: DisplayOptions) -> String {
    let at = match at {
        None => "initially".to_owned(),
        Some(_) if display.wide => rfc3339(at),
        Some(_) => time_of_day(at, display.now),
    };
    format!("{at:<9}  {}\n", sanitize(text))
}

/// Returns the line for a new version of a plan. Empty if it is no milestone and the format is not `wide`.
pub fn plan_line(before: Option<&RebalancePlan>, after: &RebalancePlan, display: DisplayOptions) -> String {
    if !display.wide && before.is_some_and(|before| !progress::is_milestone(before, after)) {
        return String::new();
    }
    let text = format!("plan {} {}", after.id, progress::summary(after, display));
    line(after.changed_at.as_ref(), &text, display)
}

/// Lays out the messages of one watch.
#[derive(Debug, Default)]
pub struct EventLog {
    has_lines: bool,
}

impl EventLog {
    /// Returns the lines for the next message.
    pub fn lines(&mut self, message: &WatchMessage, display: DisplayOptions) -> String {
        let lines = message_lines(message, display);
        self.has_lines |= !lines.is_empty();
        match &message.message {
            // The controller has no record until its first change.
            Some(Message::Snapshot(snapshot)) if snapshot.last && !self.has_lines => {
                line(None, "state steady", display)
            }
            _ => lines,
        }
    }
}

/// Returns the lines for a message of a watch. Plans that ended before the watch began are left out.
fn message_lines(message: &WatchMessage, display: DisplayOptions) -> String {
    match &message.message {
        Some(Message::Snapshot(snapshot)) => {
            let lines = snapshot.items.iter().map(|item| match &item.record {
                Some(Record::RebalancePlan(open)) if !progress::is_settled(open) => plan_line(None, open, display),
                Some(Record::Rebalancer(now)) => controller_lines(None, None, now, display),
                _ => String::new(),
            });
            lines.collect()
        }
        Some(Message::Unit(unit)) => {
            let at = unit.proposed_at.as_ref();
            let lines =
                unit.changes.iter().map(
                    |change| match (inner_record(&change.before), inner_record(&change.after)) {
                        (Some(Record::RebalancePlan(before)), Some(Record::RebalancePlan(after))) => {
                            plan_line(Some(before), after, display)
                        }
                        (_, Some(Record::RebalancePlan(after))) => plan_line(None, after, display),
                        (Some(Record::Rebalancer(before)), Some(Record::Rebalancer(after))) => {
                            controller_lines(at, Some(before), after, display)
                        }
                        (_, Some(Record::Rebalancer(after))) => controller_lines(at, None, after, display),
                        _ => String::new(),
                    },
                );
            lines.collect()
        }
        Some(Message::Begun(_) | Message::Progress(_)) | None => String::new(),
    }
}

fn inner_record(record: &Option<audit_record::Record>) -> Option<&Record> {
    record.as_ref()?.record.as_ref()
}

fn controller_lines(
    at: Option<&Timestamp>,
    before: Option<&Rebalancer>,
    after: &Rebalancer,
    display: DisplayOptions,
) -> String {
    let changes = controller_changes(before, after, display);
    changes.iter().map(|change| line(at, change, display)).collect()
}

/// Describes a change of the controller's record: its state, the peers outside the target range, and guardrail hits.
pub fn controller_changes(before: Option<&Rebalancer>, after: &Rebalancer, display: DisplayOptions) -> Vec<String> {
    let mut changes = match before {
        None => vec![format!("state {}", after.state)],
        Some(before) if before.state != after.state => vec![format!("state {} -> {}", before.state, after.state)],
        Some(_) => Vec::new(),
    };
    let empty = Rebalancer::default();
    let before = before.unwrap_or(&empty);
    let listed_max = if display.wide { usize::MAX } else { LISTED_MAX };
    if outliers(before, listed_max) != outliers(after, listed_max) {
        changes.push(outliers(after, listed_max));
    }
    let is_new = |hit: &&_| !before.guardrails.iter().any(|old| guardrails::is_same_hit(old, hit));
    let mut hits = after.guardrails.iter().filter(is_new);
    let listed = hits.by_ref().take(listed_max);
    changes.extend(listed.map(|hit| format!("guardrail {}", guardrails::line(hit, display))));
    if let more @ 1.. = hits.count() {
        changes.push(format!(
            "and {more} more: `mesh shards rebalance status` shows the guardrails"
        ));
    }
    if after.guardrails.is_empty() && !before.guardrails.is_empty() {
        changes.push("no guardrail applies".to_owned());
    }
    changes
}

fn outliers(rebalancer: &Rebalancer, listed_max: usize) -> String {
    if rebalancer.outside_count == 0 {
        return "no peer is outside the target range".to_owned();
    }
    let peers = rebalancer.outside.iter().take(listed_max).map(|outlier| {
        let due = if outlier.due { " (long enough to act)" } else { "" };
        format!("{} {}%{due}", outlier.peer, outlier.percent)
    });
    let mut peers: Vec<String> = peers.collect();
    if let more @ 1.. = (rebalancer.outside_count as usize).saturating_sub(peers.len()) {
        peers.push(format!("and {more} more"));
    }
    let count = format_count(rebalancer.outside_count.into(), "peer");
    format!("{count} outside the target range: {}", peers.join(", "))
}
