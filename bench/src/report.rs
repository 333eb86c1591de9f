//! The table of figures and limits.

use std::{fmt::Display, time::Duration};

/// The measured figures.
#[derive(Debug, Default)]
pub struct Report {
    rows: String,
    missed: usize,
}

impl Report {
    /// Returns the table.
    pub fn markdown(&self) -> String {
        format!("| figure | measured | limit | |\n|---|---|---|---|{}", self.rows)
    }

    /// Returns true if every figure is within its limit.
    pub fn passed(&self) -> bool {
        self.missed == 0
    }

    pub(super) fn note(&mut self, figure: &str, measured: impl Display) {
        self.rows += &format!("\n| {figure} | {measured} | | |");
    }

    pub(super) fn check(&mut self, figure: &str, measured: impl Display, limit: &str, holds: bool) {
        let verdict = if holds { "ok" } else { "MISSED" };
        self.rows += &format!("\n| {figure} | {measured} | {limit} | {verdict} |");
        self.missed += usize::from(!holds);
    }

    /// Adds a duration and checks it against its limit. `None` means that the event never happened.
    pub(super) fn check_duration(&mut self, figure: &str, time: Option<Duration>, limit_s: u64) {
        let measured = time.map_or("never".to_owned(), |time| format!("{:.2} s", time.as_secs_f64()));
        let holds = time.is_some_and(|time| time <= Duration::from_secs(limit_s));
        self.check(figure, measured, &format!("≤ {limit_s} s"), holds);
    }

    /// Adds a ratio after the two values that it compares.
    pub(super) fn check_ratio(&mut self, figure: &str, values: &str, ratio: f64, limit: f64) {
        self.check(
            figure,
            format!("{values} = {ratio:.2}"),
            &format!("≤ {limit}"),
            ratio <= limit,
        );
    }

    pub(super) fn check_zero(&mut self, figure: &str, count: usize) {
        self.check(figure, count, "0", count == 0);
    }
}
