//! A key's timeline: first its state and outages, then its owners.

use std::time::Duration;

use prost_types::Timestamp;
use proto::v1::{
    KeyTimeline, Serving,
    key_timeline::{Change, Outage, UnwatchedPeriod},
    serving::State,
};

use super::{
    DisplayOptions, enum_label, format_count, keys,
    serving::colour,
    shards, style,
    table::{self, Text},
    time::{relative, rfc3339, time_of_day},
};

/// The number of unwatched periods in the summary.
const UNWATCHED_SHOWN: usize = 3;

/// Lays out a timeline. Both lists start with their latest entry.
pub fn timeline(key: &str, timeline: &KeyTimeline, mut display: DisplayOptions) -> String {
    // This machine read its clock before the node did, and may be behind.
    let to = timeline
        .to
        .and_then(|to| jiff::Timestamp::new(to.seconds, to.nanos).ok());
    display.now = display.now.max(to.unwrap_or(display.now));
    let mut text = table::fields(&summary(key, timeline, display), display);
    if !timeline.outages.is_empty() {
        text += "\nOutages, latest first:\n";
        text.extend(
            timeline
                .outages
                .iter()
                .rev()
                .map(|outage| outage_lines(outage, display)),
        );
    }
    if !timeline.changes.is_empty() {
        text += "\nOwners, latest first:\n";
        text.extend(
            timeline
                .changes
                .iter()
                .rev()
                .map(|change| change_lines(change, display)),
        );
    }
    text
}

fn summary(key: &str, timeline: &KeyTimeline, display: DisplayOptions) -> Vec<(&'static str, Text)> {
    let (from, to) = (timeline.from.as_ref(), timeline.to.as_ref());
    let when = format!("at {} ({})", time(to, display), relative(to, display.now));
    let owner = timeline.changes.last().map_or("", |change| &change.owner);
    let state = match &timeline.serving {
        None => Text::from(format!("unknown {when}")).styled(style::YELLOW),
        Some(serving) if serving.state() == State::Served => {
            Text::from(format!("served by {owner} {when}")).styled(style::GREEN)
        }
        Some(serving) => Text::from(format!("{} {when}: {}", label(serving), serving.detail)).styled(colour(serving)),
    };
    let mut lines = vec![("state", state)];
    lines.extend(timeline.failure.iter().flat_map(keys::failure_lines));
    let last = timeline.outages.last();
    let longest = timeline.outages.iter().max_by_key(|outage| length_ms(outage, display));
    let describe = |outage: &Outage| {
        let cause = main_cause(outage, display);
        Text::from(format!("{} {}: {}", label(&cause), span(outage, display), cause.detail))
    };
    lines.push((
        "last outage",
        last.map_or_else(|| "none is recorded in this period".into(), describe),
    ));
    lines.extend(
        longest
            .filter(|_| longest != last)
            .map(|outage| ("longest", describe(outage))),
    );
    lines.extend(
        timeline
            .unknown
            .iter()
            .map(|sentence| ("unknown", Text::new(sentence).styled(style::YELLOW))),
    );
    let unwatched = unwatched_lines(&timeline.unwatched, display);
    lines.extend(unwatched.into_iter().map(|line| ("unwatched", line.into())));
    let count = format_count(timeline.outages.len() as u64, "outage");
    lines.push((
        "period",
        format!("{} to {}, with {count}", time(from, display), time(to, display)).into(),
    ));
    lines.push((
        "key",
        format!("{key} in {}, hash {}", timeline.namespace, timeline.key_hash).into(),
    ));
    lines
}

/// Describes the latest periods, latest first. The wide form has all of them.
fn unwatched_lines(periods: &[UnwatchedPeriod], display: DisplayOptions) -> Vec<String> {
    let shown = if display.wide { periods.len() } else { UNWATCHED_SHOWN };
    let latest = periods.iter().rev().take(shown);
    let mut lines = Vec::from_iter(latest.map(|period| describe_unwatched(period, display)));
    if periods.len() > shown {
        let earlier = format_count((periods.len() - shown) as u64, "earlier time");
        lines.push(format!("`-o wide` also lists {earlier}."));
    }
    lines
}

fn describe_unwatched(period: &UnwatchedPeriod, display: DisplayOptions) -> String {
    let since = time(period.since.as_ref(), display);
    match &period.until {
        Some(until) => format!(
            "The leader changed or stalled between {since} and {}. Outages in that time may be missing or incomplete.",
            time(Some(until), display)
        ),
        None => {
            format!("The leader changed or stalled after {since}. Outages since then may be missing or incomplete.")
        }
    }
}

fn causes(outage: &Outage) -> impl Iterator<Item = &Serving> {
    outage.serving.iter().chain(&outage.later_causes)
}

/// Returns the cause that lasted longest. A certain cause wins over an uncertain one.
fn main_cause(outage: &Outage, display: DisplayOptions) -> Serving {
    let ends = outage.later_causes.iter().map(|next| next.since).chain([outage.until]);
    let longest = causes(outage).zip(ends).max_by_key(|(cause, until)| {
        (
            cause.state() != State::Uncertain,
            between_ms(cause.since, *until, display),
        )
    });
    longest.map(|(cause, _)| cause.clone()).unwrap_or_default()
}

fn outage_lines(outage: &Outage, display: DisplayOptions) -> String {
    let main = main_cause(outage, display);
    let mut text = table::item(
        &label(&main),
        colour(&main),
        &format!(" {}", span(outage, display)),
        display,
    );
    for cause in causes(outage) {
        let line = format!(
            "{} {}: {}",
            time(cause.since.as_ref(), display),
            cause.cause,
            cause.detail
        );
        text += &table::indented(4, &line, display);
    }
    text
}

fn change_lines(change: &Change, display: DisplayOptions) -> String {
    let mut head = time(change.at.as_ref(), display);
    if change.token.is_some() {
        let owner = if change.owner.is_empty() {
            "no owner"
        } else {
            &change.owner
        };
        head += &format!(
            " {owner}, shard {}, token {}",
            change.shard,
            shards::token(change.token.as_ref())
        );
    }
    let revision = if display.wide {
        change.revision.to_string()
    } else {
        String::new()
    };
    let parts = [
        ("", &change.detail),
        ("ordered by ", &change.asked_by),
        ("ticket ", &change.ticket),
        ("operation ", &change.operation),
        ("plan ", &change.plan),
        ("revision ", &revision),
        ("reason: ", &change.reason),
    ];
    let parts = parts.iter().filter(|(_, value)| !value.is_empty());
    let parts: Vec<String> = parts.map(|(name, value)| format!("{name}{value}")).collect();
    table::indented(2, &head, display) + &table::indented(4, &parts.join("; "), display)
}

/// Formats an outage's length and times: `for 12s, 03:12:01Z to 03:12:13Z`.
fn span(outage: &Outage, display: DisplayOptions) -> String {
    let length = api_client::duration::format(match length_ms(outage, display) {
        ms @ ..1_000 => Duration::from_millis(ms),
        ms => Duration::from_secs(ms.saturating_add(500) / 1_000),
    });
    let since = time(start(outage).as_ref(), display);
    match &outage.until {
        Some(until) => format!("for {length}, {since} to {}", time(Some(until), display)),
        None => format!("for {length} so far, since {since}"),
    }
}

fn start(outage: &Outage) -> Option<Timestamp> {
    outage.serving.as_ref()?.since
}

fn length_ms(outage: &Outage, display: DisplayOptions) -> u64 {
    between_ms(start(outage), outage.until, display)
}

/// Returns the ms between two times. An absent time is the present.
fn between_ms(since: Option<Timestamp>, until: Option<Timestamp>, display: DisplayOptions) -> u64 {
    let [since_ms, until_ms] = [since, until].map(|time| {
        let time = time.and_then(|time| jiff::Timestamp::new(time.seconds, time.nanos).ok());
        time.unwrap_or(display.now).as_millisecond()
    });
    u64::try_from(until_ms - since_ms).unwrap_or(0)
}

fn time(time: Option<&Timestamp>, display: DisplayOptions) -> String {
    match display.wide {
        true => rfc3339(time),
        false => time_of_day(time, display.now),
    }
}

fn label(serving: &Serving) -> String {
    enum_label(serving.state().as_str_name())
}
