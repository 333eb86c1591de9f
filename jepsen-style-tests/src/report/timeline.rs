//! Draws spans as bars, in one lane for each nemesis, node or key.

use std::{cmp::Reverse, collections::BTreeMap};

use super::{
    chart::{Frame, LEFT, WIDTH},
    markup::{clipped, clock, key, omitted},
};
use crate::record::{Record, Span};

/// Maximum number of rows in a timeline.
const ROWS_MAX: usize = 40;
/// Overlapping spans of a lane are stacked in at most this many rows.
const LANE_ROWS_MAX: usize = 4;
const ROW_HEIGHT: f64 = 20.0;
/// Spans that fit into this width together are drawn as one bar.
const MERGE_WIDTH: f64 = 4.0;
/// An upper estimate of the mean width of a character on a bar.
const CHAR_WIDTH: f64 = 6.4;
/// The number of classes `c0`, `c1`, … in the style sheet.
const COLOURS: usize = 10;

/// Returns the timelines of faults, leaders and owners that have spans in the frame, under their legend.
pub(super) fn draw(record: &Record, frame: &Frame) -> String {
    let deposed = "as each node reports it; a deposed leader may not know of its successor yet";
    let charts = [
        timeline(frame, "Faults", "from injection to healing", &record.faults, false),
        timeline(frame, "Leaders", deposed, &record.leaders, false),
        timeline(frame, "Owners", "of each key", &record.owners, true),
    ]
    .concat();
    let keys = [
        ("during-fault", "a fault is active", !record.faults.is_empty()),
        ("at-violation", "a violation", !record.violations.is_empty()),
        ("merged", "several short spans", charts.contains("class=\"merged\"")),
    ];
    let keys = keys.into_iter().filter(|(.., is_used)| *is_used);
    let keys: String = keys.map(|(class, meaning, _)| key(class, meaning)).collect();
    if charts.is_empty() {
        return charts;
    }
    format!("<p class=\"note\">Times are minutes and seconds. Point at a bar for its details.{keys}</p>\n{charts}")
}

/// Returns one timeline. Its bars are coloured by their label, or else by their lane.
fn timeline(frame: &Frame, name: &str, note: &str, spans: &[Span], by_label: bool) -> String {
    fn colour_key(span: &Span, by_label: bool) -> &str {
        if by_label { &span.label } else { &span.lane }
    }
    let mut lanes: BTreeMap<_, Vec<&Span>> = BTreeMap::new();
    let mut colours = BTreeMap::new();
    for span in spans {
        if frame.shows(span) {
            lanes.entry(natural_order(&span.lane)).or_default().push(span);
        }
        let next = colours.len() % COLOURS;
        colours.entry(colour_key(span, by_label)).or_insert(next);
    }
    if lanes.is_empty() {
        return String::new();
    }
    let mut heading = format!("<h3>{name}<span class=\"key\">{note}</span>");
    if by_label && colours.len() <= COLOURS {
        let keys = colours
            .iter()
            .map(|(label, colour)| key(&format!("c{colour}"), &clipped(label, 40)));
        heading.extend(keys);
    }
    let total = lanes.len();
    // If there are too many lanes, those with overlaps are kept.
    let mut lanes: Vec<_> = lanes.into_iter().map(|(key, spans)| (key, stack(spans))).collect();
    lanes.sort_by_key(|(_, rows)| Reverse(rows.len()));
    let mut used = 0;
    lanes.retain(|(_, rows)| {
        used += rows.len();
        used <= ROWS_MAX
    });
    lanes.sort_by_key(|(key, _)| *key);

    let (mut svg, mut y) = (String::new(), 0.0);
    for ((.., lane), rows) in &lanes {
        svg += &format!(
            "<path class=\"grid\" d=\"M{LEFT} {y}h{WIDTH}\"/><text class=\"lane\" x=\"{}\" y=\"{}\">{}</text>\n",
            LEFT - 8.0,
            y + 14.0,
            clipped(lane, 24)
        );
        for row in rows {
            let mut rest = &row[..];
            while let Some(first) = rest.first() {
                let limit = frame.x(first.from_us) + MERGE_WIDTH;
                let is_merged = |span: &&&Span| frame.x(span.until_us) < limit;
                let (group, later) = rest.split_at(rest.iter().take_while(is_merged).count().max(1));
                let next_x = later.first().map_or(LEFT + WIDTH, |next| frame.x(next.from_us));
                svg += &bar(frame, group, colours[colour_key(first, by_label)], y, next_x);
                rest = later;
            }
            y += ROW_HEIGHT;
        }
    }
    heading + "</h3>\n" + &frame.chart(name, y, &svg) + &omitted(total, lanes.len(), "lanes")
}

/// Returns a sort key that puts `node 2` before `node 10`.
fn natural_order(lane: &str) -> (&str, usize, &str) {
    let stem = lane.trim_end_matches(|character: char| character.is_ascii_digit());
    (stem, lane.len(), lane)
}

/// Distributes a lane's spans over rows in which they do not overlap. A span is left out if it overlaps every row.
fn stack(mut spans: Vec<&Span>) -> Vec<Vec<&Span>> {
    spans.sort_by_key(|span| (span.from_us, span.until_us));
    let mut rows: Vec<Vec<&Span>> = Vec::new();
    for span in spans {
        let is_free = |row: &Vec<&Span>| row.last().is_none_or(|last| last.until_us <= span.from_us);
        match rows.iter().position(is_free) {
            Some(row) => rows[row].push(span),
            None if rows.len() < LANE_ROWS_MAX => rows.push(vec![span]),
            None => {}
        }
    }
    rows
}

/// Returns the bar of one span, or of several short ones. A label that does not fit follows it, up to `next_x`.
fn bar(frame: &Frame, group: &[&Span], colour: usize, y: f64, next_x: f64) -> String {
    let (first, last) = (group[0], group[group.len() - 1]);
    let x = frame.x(first.from_us);
    let width = (frame.x(last.until_us) - x).max(2.0);
    let times = format!("{} to {}", clock(first.from_us, 3), clock(last.until_us, 3));
    let both = format!("{}, {}", first.label, first.detail);
    let full = if first.detail.is_empty() { &first.label } else { &both };
    let (class, title) = match group.len() {
        1 => (format!("c{colour}"), clipped(full, 160)),
        count => ("merged".to_owned(), format!("{count} short spans")),
    };
    let mut svg = format!(
        "<rect class=\"{class}\" x=\"{x:.1}\" y=\"{}\" width=\"{width:.1}\" height=\"16\"><title>{times}: {title}</title></rect>",
        y + 2.0
    );
    let room = |width: f64| ((width - 4.0) / CHAR_WIDTH) as usize;
    let (inside, after) = (room(width), room(next_x - x - width - 8.0));
    let length = first.label.chars().count();
    let label = match group.len() {
        2.. => None,
        _ if full.chars().count() <= inside => Some((x, full, inside)),
        _ if length <= inside => Some((x, &first.label, inside)),
        _ if length <= after => Some((x + width, &first.label, after)),
        _ => (inside >= 10).then_some((x, &first.label, inside)),
    };
    if let Some((x, label, room)) = label {
        svg += &format!(
            "<text x=\"{:.1}\" y=\"{}\">{}</text>",
            x + 3.0,
            y + 14.0,
            clipped(label, room)
        );
    }
    svg + "\n"
}
