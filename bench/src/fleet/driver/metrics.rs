//! Sums of the nodes' metrics.

use std::{collections::BTreeMap, time::Duration};

/// Samples by name and labels, summed over nodes.
#[derive(Debug, Clone, Default)]
pub(crate) struct Metrics(BTreeMap<String, f64>);

impl Metrics {
    /// Adds the samples of one node.
    pub fn add(&mut self, text: &str) {
        let samples = text.lines().filter(|line| !line.starts_with('#'));
        for (series, value) in samples.filter_map(|line| line.rsplit_once(' ')) {
            *self.0.entry(series.to_owned()).or_default() += value.parse().unwrap_or(0.0);
        }
    }

    /// Returns the growth since an earlier reading.
    pub fn since(mut self, earlier: &Self) -> Self {
        for (series, value) in &mut self.0 {
            *value -= earlier.0.get(series).unwrap_or(&0.0);
        }
        self
    }

    /// Returns the sum of a metric over all its labels, or `None` if no node has it.
    pub fn sum(&self, name: &str) -> Option<f64> {
        let samples = self
            .0
            .iter()
            .filter(|(series, _)| series.split('{').next() == Some(name));
        samples.map(|(_, value)| *value).reduce(|sum, value| sum + value)
    }

    /// Returns the 99th percentile of the nodes' time for a heartbeat, interpolated within its bucket.
    pub fn heartbeat_p99(&self) -> Option<Duration> {
        let mut buckets = BTreeMap::<Duration, f64>::new();
        for (series, count) in &self.0 {
            if series.starts_with("meshkit_api_request_duration_seconds_bucket")
                && series.contains("\"peers.heartbeat\"")
            {
                let bound = series.split_once("le=\"")?.1.split_once('"')?.0.parse().ok()?;
                *buckets
                    .entry(Duration::try_from_secs_f64(bound).unwrap_or(Duration::MAX))
                    .or_default() += count;
            }
        }
        let rank = 0.99 * buckets.values().last().filter(|total| **total > 0.0)?;
        let mut lower = (Duration::ZERO, 0.0);
        for (bound, count) in buckets.into_iter().filter(|(bound, _)| *bound < Duration::MAX) {
            if count >= rank {
                return Some(lower.0 + (bound - lower.0).mul_f64((rank - lower.1) / (count - lower.1)));
            }
            lower = (bound, count);
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn histogram(action: &str, counts: [u32; 3]) -> String {
        let line = |(bound, count)| {
            format!("meshkit_api_request_duration_seconds_bucket{{le=\"{bound}\",action=\"{action}\"}} {count}\n")
        };
        ["0.01", "0.03", "+Inf"].into_iter().zip(counts).map(line).collect()
    }

    #[test]
    fn heartbeat_p99_covers_all_nodes_and_only_the_window() {
        let mut before = Metrics::default();
        before.add(&histogram("peers.heartbeat", [0, 0, 500]));
        assert_eq!(before.heartbeat_p99(), None);

        let mut after = Metrics::default();
        after.add(&histogram("peers.heartbeat", [48, 50, 550]));
        after.add(&histogram("peers.heartbeat", [50, 50, 50]));
        after.add(&histogram("peers.join", [0, 0, 900]));
        let p99 = after.since(&before).heartbeat_p99().unwrap();
        assert!(
            p99.abs_diff(Duration::from_millis(20)) < Duration::from_micros(1),
            "{p99:?}"
        );
    }

    #[test]
    fn sum_matches_the_whole_name() {
        let mut metrics = Metrics::default();
        metrics.add("# TYPE watches gauge\nwatches{api=\"grpc\"} 2\nwatches{api=\"sse\"} 3\nwatches_max 9\n");
        assert_eq!(metrics.sum("watches"), Some(5.0));
        assert_eq!(metrics.sum("watch"), None);
    }
}
