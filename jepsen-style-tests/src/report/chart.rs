//! The frame that all charts share: one time axis, with the faults and the violations marked on it.

use std::ops::Range;

use super::markup::clock;
use crate::record::{Record, Span, Violation};

/// The width of the labels, left of the plot area.
pub(super) const LEFT: f64 = 170.0;
/// The width of the plot area.
pub(super) const WIDTH: f64 = 1_000.0;

/// The time axis of a run, or of a part of it.
pub(super) struct Frame {
    pub start_us: u64,
    pub end_us: u64,
    /// The pixel columns in which a fault was active.
    faults: Vec<Range<usize>>,
    /// The pixel columns in which a violation showed.
    violations: Vec<Range<usize>>,
}

impl Frame {
    /// Returns the frame of a whole run, of at least one second.
    pub fn of(record: &Record) -> Self {
        let spans = record.faults.iter().chain(&record.leaders).chain(&record.owners);
        let times = spans.flat_map(|span| [span.from_us, span.until_us]);
        let times = times.chain(record.requests.iter().map(|request| request.ended_us));
        let times = times.chain(record.violations.iter().filter_map(time_of));
        // An interval that is still open may end at `u64::MAX`.
        Self::between(record, 0, times.filter(|us| *us != u64::MAX).fold(1_000_000, u64::max))
    }

    pub fn between(record: &Record, start_us: u64, end_us: u64) -> Self {
        let mut frame = Self {
            start_us,
            end_us,
            faults: Vec::new(),
            violations: Vec::new(),
        };
        frame.faults = frame.columns(record.faults.iter().map(|fault| (fault.from_us, fault.until_us)));
        frame.violations = frame.columns(record.violations.iter().filter_map(time_of).map(|us| (us, us)));
        frame
    }

    /// Returns true if a part of the span is within the frame.
    pub fn shows(&self, span: &Span) -> bool {
        span.from_us <= self.end_us && span.until_us >= self.start_us
    }

    /// Returns the horizontal position of a time, or of the nearest edge.
    pub fn x(&self, us: u64) -> f64 {
        let offset_us = us.clamp(self.start_us, self.end_us) - self.start_us;
        LEFT + WIDTH * offset_us as f64 / (self.end_us - self.start_us) as f64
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
        for us in (self.start_us.div_ceil(step)..=self.end_us / step).map(|tick| tick * step) {
            let (x, y, label) = (self.x(us), height + 16.0, clock(us, 0));
            svg += &format!("<path class=\"grid\" d=\"M{x:.1} 0V{}\"/>", height + 4.0);
            svg += &format!("<text class=\"tick\" x=\"{x:.1}\" y=\"{y}\">{label}</text>\n");
        }
        svg + content + &bands("at-violation", &self.violations, -6.0) + "</svg>\n"
    }

    /// Returns a round interval that divides the axis into at most 15 parts.
    fn tick_us(&self) -> u64 {
        let least = (self.end_us - self.start_us).div_ceil(15_000_000);
        let round = [1, 2, 5, 10, 15, 30, 60, 120, 300, 600, 900, 1_800];
        let seconds = round.into_iter().find(|seconds| *seconds >= least);
        seconds.unwrap_or(least.next_multiple_of(3_600)) * 1_000_000
    }

    /// Returns the runs of pixel columns that the intervals touch.
    fn columns(&self, intervals: impl Iterator<Item = (u64, u64)>) -> Vec<Range<usize>> {
        let mut touched = [false; WIDTH as usize];
        let column = |us: u64| (self.x(us) - LEFT).min(WIDTH - 1.0) as usize;
        for (from, until) in intervals.filter(|(from, until)| *from <= self.end_us && *until >= self.start_us) {
            touched[column(from)..=column(until.max(from))].fill(true);
        }
        let mut start = 0;
        let runs = touched.chunk_by(|left, right| left == right).filter_map(|run| {
            start += run.len();
            run[0].then_some(start - run.len()..start)
        });
        runs.collect()
    }
}

/// Returns the time at which a violation showed: the start of the last step of its history.
pub(super) fn time_of(violation: &Violation) -> Option<u64> {
    violation.history.iter().map(|step| step.from_us).max()
}
