//! The frame that all charts share: one time axis, with the faults and the violations marked on it.

use std::ops::Range;

use super::markup::clock;
use crate::record::Record;

/// The width of the labels, left of the plot area.
pub(super) const LEFT: f64 = 170.0;
/// The width of the plot area.
pub(super) const WIDTH: f64 = 1_000.0;

/// The time axis of a run.
pub(super) struct Frame {
    /// The time of the last event, and at least one second.
    pub length_us: u64,
    /// The pixel columns in which a fault was active.
    faults: Vec<Range<usize>>,
    /// The pixel columns in which the history of a violation ends.
    violations: Vec<Range<usize>>,
}

impl Frame {
    pub fn of(record: &Record) -> Self {
        let ends = record.violations.iter().map(|violation| &violation.history);
        let ends: Vec<u64> = ends
            .filter_map(|history| history.iter().map(|step| step.until_us).max())
            .collect();
        let spans = record.faults.iter().chain(&record.leaders).chain(&record.owners);
        // An interval that is still open may end at `u64::MAX`.
        let times = spans.flat_map(|span| [span.from_us, span.until_us]);
        let times = times.chain(record.requests.iter().map(|request| request.ended_us));
        let times = times.chain(ends.iter().copied()).filter(|us| *us != u64::MAX);
        let length_us = times.fold(1_000_000, u64::max);
        Self {
            length_us,
            faults: columns(
                length_us,
                record.faults.iter().map(|fault| (fault.from_us, fault.until_us)),
            ),
            violations: columns(length_us, ends.iter().map(|us| (*us, *us))),
        }
    }

    /// Returns the horizontal position of a time.
    pub fn x(&self, us: u64) -> f64 {
        LEFT + WIDTH * us.min(self.length_us) as f64 / self.length_us as f64
    }

    /// Returns a chart whose plot area has this height and content. `name` is HTML.
    pub fn chart(&self, name: &str, height: f64, content: &str) -> String {
        let mut svg = format!(
            "<svg role=\"img\" aria-label=\"{name}\" viewBox=\"0 -8 {} {}\">\n",
            LEFT + WIDTH + 24.0,
            height + 30.0
        );
        let bands = |class: &str, ranges: &[Range<usize>], top: f64| {
            let band = |range: &Range<usize>| {
                let (x, width) = (LEFT + range.start as f64, range.len());
                format!("M{x} {top}h{width}V{height}h-{width}z")
            };
            let path: String = ranges.iter().map(band).collect();
            format!("<path class=\"{class}\" d=\"{path}\"/>\n")
        };
        svg += &bands("during-fault", &self.faults, 0.0);
        let step = self.tick_us();
        for us in (0..=self.length_us / step).map(|tick| tick * step) {
            let (x, y, label) = (self.x(us), height + 16.0, clock(us, 0));
            svg += &format!("<path class=\"grid\" d=\"M{x:.1} 0V{}\"/>", height + 4.0);
            svg += &format!("<text class=\"tick\" x=\"{x:.1}\" y=\"{y}\">{label}</text>\n");
        }
        svg + content + &bands("at-violation", &self.violations, -6.0) + "</svg>\n"
    }

    /// Returns a round interval that divides the axis into at most 15 parts.
    fn tick_us(&self) -> u64 {
        let least = self.length_us.div_ceil(15_000_000);
        let round = [1, 2, 5, 10, 15, 30, 60, 120, 300, 600, 900, 1_800];
        let seconds = round.into_iter().find(|seconds| *seconds >= least);
        seconds.unwrap_or(least.next_multiple_of(3_600)) * 1_000_000
    }
}

/// Returns the runs of pixel columns that the intervals touch.
fn columns(length_us: u64, intervals: impl Iterator<Item = (u64, u64)>) -> Vec<Range<usize>> {
    let mut touched = [false; WIDTH as usize];
    let column = |us: u64| (WIDTH * us as f64 / length_us as f64).min(WIDTH - 1.0) as usize;
    for (from, until) in intervals {
        touched[column(from)..=column(until.max(from))].fill(true);
    }
    let mut start = 0;
    let runs = touched.chunk_by(|left, right| left == right).filter_map(|run| {
        start += run.len();
        run[0].then_some(start - run.len()..start)
    });
    runs.collect()
}
