//! The figures that a service reports in its responses to health checks, as in `Mesh-Telemetry: queue=17, jobs=3`.
//!
//! They travel in heartbeats, and the leader refuses a heartbeat with too many or too large figures. The limits here are
//! below the leader's, so no header can cost a peer its lease.

use std::collections::BTreeMap;

use agent_relay::Throttle;
use http::{HeaderMap, HeaderName};
use parking_lot::Mutex;

const HEADER: HeaderName = HeaderName::from_static("mesh-telemetry");
const FIGURES_MAX: usize = 16;
const NAME_BYTES_MAX: usize = 32;
const VALUE_MAX: u64 = 100_000_000_000_000;

/// Values by name.
pub type Figures = BTreeMap<String, u64>;

/// The figures of one process, from its last successful health check.
#[derive(Default)]
pub(crate) struct Telemetry {
    figures: Mutex<Figures>,
    warnings: Throttle,
}

impl Telemetry {
    /// Replaces the figures by those of a response. A malformed header reports none, and fails no check.
    pub fn update(&self, response: &HeaderMap) {
        let figures = parse(response);
        if figures.is_none() && self.warnings.admit().is_some() {
            tracing::warn!(
                "cannot read Mesh-Telemetry: send at most {FIGURES_MAX} pairs such as `queue=17`, with names of at most \
                 {NAME_BYTES_MAX} lowercase letters, digits and inner `_`, and whole numbers up to {VALUE_MAX}"
            );
        }
        *self.figures.lock() = figures.unwrap_or_default();
    }
}

/// Adds up the figures of a peer's processes.
pub(crate) fn sum<'a>(processes: impl IntoIterator<Item = &'a Telemetry>) -> Figures {
    let mut sums = Figures::new();
    for process in processes {
        for (name, value) in &*process.figures.lock() {
            let sum = sums.entry(name.clone()).or_default();
            *sum = VALUE_MAX.min(*sum + value);
        }
    }
    sums.into_iter().take(FIGURES_MAX).collect()
}

fn parse(response: &HeaderMap) -> Option<Figures> {
    let mut figures = Figures::new();
    for header in response.get_all(HEADER) {
        for pair in header.to_str().ok()?.split(',') {
            let (name, value) = pair.trim().split_once('=')?;
            let value = value.parse().ok()?;
            figures.insert(name.to_owned(), value);
            if !is_name(name) || value > VALUE_MAX || figures.len() > FIGURES_MAX {
                return None;
            }
        }
    }
    Some(figures)
}

/// Returns true if the name can be part of the setting that weighs the figure.
fn is_name(name: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'_';
    (1..=NAME_BYTES_MAX).contains(&name.len()) && name.bytes().all(is_allowed) && name.trim_matches('_') == name
}

#[cfg(test)]
mod tests {
    use super::*;

    fn reporting(header: &str) -> Telemetry {
        let telemetry = Telemetry::default();
        telemetry.update(&HeaderMap::from_iter([(HEADER, header.parse().unwrap())]));
        telemetry
    }

    #[test]
    fn figures_of_several_processes_add_up_within_the_limits() {
        let most = format!("bytes={VALUE_MAX}");
        let processes = ["queue=17, open_jobs=3", "queue=5", &most, &most].map(reporting);

        let expected = [("bytes", VALUE_MAX), ("open_jobs", 3), ("queue", 22)];
        assert_eq!(
            sum(&processes),
            Figures::from(expected.map(|(name, sum)| (name.to_owned(), sum)))
        );

        let distinct = Vec::from_iter((0..40).map(|number| reporting(&format!("f{number}=1"))));
        assert_eq!(sum(&distinct).len(), FIGURES_MAX);
    }

    #[test]
    fn malformed_header_reports_no_figure() {
        let many = Vec::from_iter((0..=FIGURES_MAX).map(|number| format!("f{number}=1"))).join(",");
        let large = format!("queue={}", VALUE_MAX + 1);
        for header in [
            "queue",
            "queue=-1",
            "queue=1.5",
            "Queue=1",
            "queue_=1",
            "=1",
            "a=1,b",
            &many,
            &large,
        ] {
            assert_eq!(sum([&reporting(header)]), Figures::new(), "{header}");
        }
    }
}
