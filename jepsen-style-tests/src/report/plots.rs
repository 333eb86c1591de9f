//! Plots of availability and latency. Requests are counted in a fixed number of intervals, by the time at which they end.

use std::collections::BTreeMap;

use super::{
    chart::{Frame, LEFT, WIDTH},
    markup::{duration, key, table, text},
};
use crate::record::{Outcome, Request};

/// Maximum number of intervals.
const INTERVALS_MAX: u64 = 250;
/// Minimum length of an interval.
const INTERVAL_MIN_US: u64 = 250_000;
const HEIGHT: f64 = 110.0;

/// The requests of one kind that ended in one interval.
#[derive(Clone, Default)]
struct Interval {
    /// The latencies of the served requests, in ascending order.
    served_us: Vec<u64>,
    failed: usize,
    unknown: usize,
}

/// Returns a table of all kinds of request, and two plots for each.
pub(super) fn draw(frame: &Frame, requests: &[Request]) -> String {
    let mut kinds: BTreeMap<&str, Vec<&Request>> = BTreeMap::new();
    for request in requests {
        kinds.entry(request.kind).or_default().push(request);
    }
    let head = [
        "request",
        "served",
        "failed",
        "unknown outcome",
        "median",
        "p99",
        "slowest",
        "longest time with none served",
    ];
    let rows = kinds.iter().map(|(kind, requests)| summary(kind, requests));
    let mut html = table(head, rows, kinds.len());
    let count = (frame.end_us / INTERVAL_MIN_US).min(INTERVALS_MAX);
    let interval_us = frame.end_us.div_ceil(count);
    html += &format!(
        "<p class=\"note\">Each step of a plot has the requests that ended within {}. Latencies are those of served requests.</p>\n",
        duration(interval_us)
    );
    for (kind, requests) in &kinds {
        let mut groups = vec![Vec::new(); count as usize];
        for request in requests {
            groups[(request.ended_us / interval_us).min(count - 1) as usize].push(*request);
        }
        let intervals: Vec<_> = groups.iter().map(|group| Interval::of(group)).collect();
        let name = format!("{}: availability", text(kind));
        html += &heading(
            &name,
            [
                ("served", "served"),
                ("failed", "failed"),
                ("unknown", "unknown outcome"),
            ],
        );
        html += &frame.chart(&name, HEIGHT, &availability(&intervals, interval_us));
        let name = format!("{}: latency", text(kind));
        html += &heading(&name, [("median", "median"), ("p99", "p99"), ("slowest", "slowest")]);
        html += &frame.chart(&name, HEIGHT, &latency(&intervals));
    }
    html
}

impl Interval {
    fn of(requests: &[&Request]) -> Self {
        let mut interval = Self::default();
        for request in requests {
            match request.outcome {
                Outcome::Served => interval
                    .served_us
                    .push(request.ended_us.saturating_sub(request.began_us)),
                Outcome::Failed => interval.failed += 1,
                Outcome::Unknown => interval.unknown += 1,
            }
        }
        interval.served_us.sort_unstable();
        interval
    }

    /// Returns a percentile of the latencies, by nearest rank.
    fn percentile(&self, percent: usize) -> Option<u64> {
        let rank = (self.served_us.len() * percent).div_ceil(100);
        self.served_us.get(rank.saturating_sub(1)).copied()
    }
}

fn summary(kind: &str, requests: &[&Request]) -> [String; 8] {
    let all = Interval::of(requests);
    let latency = |percent| all.percentile(percent).map_or_else(|| "none".to_owned(), duration);
    let served = requests.iter().filter(|request| request.outcome == Outcome::Served);
    let mut times: Vec<u64> = served.map(|request| request.ended_us).collect();
    // An outage may begin with the first request, or last until the end.
    times.extend(requests.iter().map(|request| request.began_us).min());
    times.extend(requests.iter().map(|request| request.ended_us).max());
    times.sort_unstable();
    let outage_us = times.windows(2).map(|pair| pair[1] - pair[0]).max();
    // Rounding down keeps a few failures from showing as 100 %.
    let share = (all.served_us.len() * 1_000 / requests.len()) as f64 / 10.0;
    [
        text(kind),
        format!("{} ({share:.1} %)", all.served_us.len()),
        all.failed.to_string(),
        all.unknown.to_string(),
        latency(50),
        latency(99),
        latency(100),
        duration(outage_us.unwrap_or(0)),
    ]
}

fn heading(name: &str, legend: [(&str, &str); 3]) -> String {
    let keys = legend.map(|(class, label)| key(class, label));
    format!("<h3>{name}{}</h3>\n", keys.concat())
}

/// Returns a horizontal grid line with its label.
fn level(y: f64, label: &str) -> String {
    let (x, baseline) = (LEFT - 8.0, y + 4.0);
    format!(
        "<path class=\"grid\" d=\"M{LEFT} {y:.1}h{WIDTH}\"/><text class=\"lane\" x=\"{x}\" y=\"{baseline:.1}\">{label}</text>\n"
    )
}

/// Draws the rates of the three outcomes, stacked.
fn availability(intervals: &[Interval], interval_us: u64) -> String {
    let stacks: Vec<[f64; 3]> = intervals
        .iter()
        .map(|interval| {
            let served = interval.served_us.len();
            [
                served + interval.failed + interval.unknown,
                served + interval.failed,
                served,
            ]
            .map(|count| count as f64 * 1e6 / interval_us as f64)
        })
        .collect();
    let peak = stacks.iter().map(|stack| stack[0]).fold(2.0, f64::max);
    let unit = 2.0 * 10_f64.powf((peak / 2.0).log10().floor());
    let top = (peak / unit).ceil() * unit;
    let y = |rate: f64| HEIGHT * (1.0 - rate / top);
    let mut svg = [0.0, top / 2.0, top]
        .map(|rate| level(y(rate), &format!("{rate}/s")))
        .concat();
    let width = WIDTH / intervals.len() as f64;
    for (layer, class) in ["unknown", "failed", "served"].into_iter().enumerate() {
        svg += &format!("<path class=\"{class}\" d=\"");
        for (number, stack) in stacks.iter().enumerate() {
            let (upper, lower) = (stack[layer], stack.get(layer + 1).copied().unwrap_or(0.0));
            if upper > lower {
                // A single failure among thousands of requests stays visible.
                let height = (y(lower) - y(upper)).max(1.5);
                let x = LEFT + width * number as f64;
                svg += &format!("M{x:.1} {:.1}v-{height:.1}h{width:.2}v{height:.1}z", y(lower));
            }
        }
        svg += "\"/>\n";
    }
    svg
}

/// Draws percentiles on a logarithmic scale. The lines break at intervals without a served request.
fn latency(intervals: &[Interval]) -> String {
    let decade = |us: u64| (us.max(100) as f64).log10();
    let shown = intervals
        .iter()
        .flat_map(|interval| [50, 100].map(|percent| interval.percentile(percent)));
    let (low, high) = shown.flatten().map(decade).fold((3.0_f64, 5.0_f64), |(low, high), at| {
        (low.min(at.floor()), high.max(at.ceil()))
    });
    let y = |decade: f64| HEIGHT * (high - decade) / (high - low);
    let mut svg = String::new();
    for power in low as i32..=high as i32 {
        let label = match power {
            ..6 => format!("{} ms", 10_f64.powi(power) / 1e3),
            _ => format!("{} s", 10_f64.powi(power - 6)),
        };
        svg += &level(y(power.into()), &label);
    }
    let width = WIDTH / intervals.len() as f64;
    for (class, percent) in [("slowest", 100), ("p99", 99), ("median", 50)] {
        svg += &format!("<path class=\"line {class}\" d=\"");
        let mut pen = 'M';
        for (number, interval) in intervals.iter().enumerate() {
            let point = interval.percentile(percent);
            if let Some(us) = point {
                svg += &format!(
                    "{pen}{:.1} {:.1}h{width:.2}",
                    LEFT + width * number as f64,
                    y(decade(us))
                );
            }
            pen = if point.is_some() { 'L' } else { 'M' };
        }
        svg += "\"/>\n";
    }
    svg
}
