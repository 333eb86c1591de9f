//! The results of `compare`, as tables for `docs/reference/performance.md`.

use std::{fmt::Write as _, time::Duration};

use crate::{
    load::{Kind, Sample},
    ratios::{self, Figure, Metric},
};

/// The machine that ran the benchmark.
#[derive(Debug, Clone)]
pub struct Machine {
    /// Processor cores, for servers and clients together.
    pub cores: usize,
    /// Appends of 4 KiB with fdatasync.
    pub syncs_per_second: f64,
}

/// One load on both sides.
#[derive(Debug, Clone)]
pub struct Row {
    /// The operation.
    pub kind: Kind,
    /// Number of clients.
    pub clients: usize,
    /// Every measurement of the rival, in order of time.
    pub rival: Vec<Sample>,
    /// Every measurement of the mesh, in order of time.
    pub mesh: Vec<Sample>,
}

/// Repeated timings of one event on both sides. A side that was not measured is empty.
#[derive(Debug, Clone, Default)]
pub struct Times {
    /// The rival's timings.
    pub rival: Vec<Duration>,
    /// The mesh's timings.
    pub mesh: Vec<Duration>,
}

impl Times {
    fn count(&self) -> usize {
        self.rival.len().max(self.mesh.len())
    }

    fn figure(&self, name: &str, metric: Metric) -> Option<Figure> {
        let median_ms = |times: &[Duration]| median(times.iter().map(|time| time.as_secs_f64() * 1e3));
        let rival = median_ms(&self.rival);
        let mesh = median_ms(&self.mesh);
        (self.count() > 0).then(|| Figure {
            name: name.to_owned(),
            metric,
            rival,
            mesh,
            ratio: mesh.zip(rival).map(|(mesh, rival)| mesh / rival),
        })
    }
}

/// A whole run.
#[derive(Debug, Clone)]
pub struct Report {
    /// The machine.
    pub machine: Machine,
    /// The title of the rival's columns.
    pub rival_name: &'static str,
    /// The rival's name and version, if it was measured.
    pub rival_version: Option<String>,
    /// Number of etcd keys, and of peers.
    pub keys: usize,
    /// Measurements per side and load.
    pub rounds: u32,
    /// Warm-up time before each measurement.
    pub warmup: Duration,
    /// Duration of each measurement.
    pub window: Duration,
    /// The results of each load.
    pub rows: Vec<Row>,
    /// The cargo profile of the measured programs.
    pub profile: String,
    /// Times from killing the leader to the first acknowledged write.
    pub failover: Times,
    /// Wall times of a command-line read.
    pub cli: Times,
}

impl Report {
    /// Returns the number of failed calls.
    pub fn errors(&self) -> u64 {
        self.rows
            .iter()
            .flat_map(|row| row.rival.iter().chain(&row.mesh))
            .map(|sample| sample.errors)
            .sum()
    }

    /// Returns the figures that are compared from run to run.
    pub fn figures(&self) -> Vec<Figure> {
        let mut figures: Vec<Figure> = self.rows.iter().flat_map(Row::figures).collect();
        figures.extend(
            self.failover
                .figure("leader killed → first acknowledged write", Metric::Failover),
        );
        figures.extend(self.cli.figure("`mesh peers get`, whole process", Metric::Process));
        figures
    }

    /// Returns the table of ratios, followed by one table per kind of load.
    pub fn markdown(&self) -> String {
        let mut text = String::new();
        let rival = self.rival_name;
        let version = self.rival_version.as_deref().unwrap_or("no rival");
        let _ = writeln!(
            text,
            "MeshKit built with the `{}` profile; {version}; {} cores for six servers and the clients; {:.0} appends of 4 KiB with fdatasync per second; \
             {} keys; medians of {} rounds of {} s each, after {} s that do not count; {} calls failed.",
            self.profile,
            self.machine.cores,
            self.machine.syncs_per_second,
            self.keys,
            self.rounds,
            self.window.as_secs(),
            self.warmup.as_secs(),
            self.errors(),
        );
        if self.failover.count() > 0 {
            let _ = writeln!(text, "Failover is the median of {} kills.", self.failover.count());
        }
        if self.cli.count() > 0 {
            let _ = writeln!(text, "Process time is the median of {} runs.", self.cli.count());
        }
        text.push('\n');
        text.push_str(&ratios::markdown(rival, &self.figures()));
        for (kind, title) in [
            (Kind::Put, "Writes of 256 bytes, at the leader"),
            (Kind::Get, "Linearizable reads, at the leader"),
        ] {
            let rows: Vec<_> = self.rows.iter().filter(|row| row.kind == kind).collect();
            if rows.is_empty() {
                continue;
            }
            let _ = writeln!(text, "\n{title}\n");
            let _ = writeln!(
                text,
                "| clients | {rival}/s | mesh/s | ratio | ratio of each round | {rival} p50 / p99 ms | mesh p50 / p99 ms \
                 | {rival} CPU µs/op | mesh CPU µs/op | {rival} RSS MiB | mesh RSS MiB |"
            );
            text.push_str("|---|---|---|---|---|---|---|---|---|---|---|\n");
            for row in rows {
                text.push_str(&row.markdown());
            }
        }
        text
    }
}

impl Row {
    fn figures(&self) -> Vec<Figure> {
        let clients = match self.clients {
            1 => "1 client".to_owned(),
            count => format!("{count} clients"),
        };
        let figure = |work: &str, metric: Metric, value: fn(&Sample) -> f64| Figure {
            name: format!("{work}, {clients}"),
            metric,
            rival: median(self.rival.iter().map(value)),
            mesh: median(self.mesh.iter().map(value)),
            ratio: median(self.ratios(value)),
        };
        match (self.kind, self.clients) {
            (Kind::Put, 1) => vec![figure("median write latency", Metric::Latency, |sample| {
                sample.p50_us as f64 / 1e3
            })],
            (Kind::Put, _) => vec![
                figure("CPU per write", Metric::Cpu, |sample| sample.cpu_us),
                figure("writes/s", Metric::Rate, |sample| sample.per_second),
            ],
            (Kind::Get, _) => vec![figure("linearizable reads/s", Metric::Rate, |sample| sample.per_second)],
        }
    }

    /// Returns the mesh's value divided by the rival's, for each round. The machine's speed drifts between rounds.
    fn ratios(&self, value: fn(&Sample) -> f64) -> impl Iterator<Item = f64> {
        let rounds = self.rival.iter().zip(&self.mesh);
        let ratios = rounds.map(move |(rival, mesh)| value(mesh) / value(rival));
        ratios.filter(|ratio| ratio.is_finite())
    }

    fn markdown(&self) -> String {
        let rate_ratios = || self.ratios(|sample| sample.per_second);
        let round_ratios = Vec::from_iter(rate_ratios().map(|ratio| format!("{ratio:.2}")));
        let rate = |samples: &[Sample]| median(samples.iter().map(|sample| sample.per_second));
        let ratio = median(rate_ratios()).map_or_else(|| "–".to_owned(), |ratio| format!("**{ratio:.2}**"));
        let latency = |samples: &[Sample]| {
            let p50 = median(samples.iter().map(|sample| sample.p50_us as f64 / 1e3));
            let p99 = median(samples.iter().map(|sample| sample.p99_us as f64 / 1e3));
            format!("{} / {}", format_value(p50, 2), format_value(p99, 2))
        };
        let cpu = |samples: &[Sample]| format_value(median(samples.iter().map(|sample| sample.cpu_us)), 0);
        let rss = |samples: &[Sample]| {
            format_value(
                median(
                    samples
                        .iter()
                        .map(|sample| sample.rss_bytes as f64 / f64::from(1 << 20)),
                ),
                0,
            )
        };
        format!(
            "| {} | {} | {} | {ratio} | {} | {} | {} | {} | {} | {} | {} |\n",
            self.clients,
            format_value(rate(&self.rival), 0),
            format_value(rate(&self.mesh), 0),
            round_ratios.join(", "),
            latency(&self.rival),
            latency(&self.mesh),
            cpu(&self.rival),
            cpu(&self.mesh),
            rss(&self.rival),
            rss(&self.mesh),
        )
    }
}

fn format_value(value: Option<f64>, digits: usize) -> String {
    value.map_or_else(|| "–".to_owned(), |value| format!("{value:.digits$}"))
}

/// Returns the median. For an even count, it is the mean of the two middle values.
pub(crate) fn median(values: impl Iterator<Item = f64>) -> Option<f64> {
    let mut sorted: Vec<f64> = values.collect();
    sorted.sort_unstable_by(f64::total_cmp);
    let upper = sorted.get(sorted.len() / 2)?;
    let lower = sorted.get(sorted.len().checked_sub(1)? / 2)?;
    Some((upper + lower) / 2.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample(per_second: f64) -> Sample {
        Sample {
            per_second,
            p50_us: 1_500,
            p99_us: 9_000,
            cpu_us: 80.0,
            rss_bytes: 3 << 20,
            errors: 0,
            last_error: None,
        }
    }

    fn report() -> Report {
        let row = Row {
            kind: Kind::Put,
            clients: 64,
            rival: vec![sample(100.0), sample(300.0), sample(200.0)],
            mesh: vec![sample(150.0), sample(300.0), sample(500.0)],
        };
        Report {
            machine: Machine {
                cores: 2,
                syncs_per_second: 6_000.0,
            },
            rival_name: "etcd",
            rival_version: Some("etcd 3.4".into()),
            keys: 10,
            rounds: 3,
            warmup: Duration::from_secs(1),
            window: Duration::from_secs(2),
            rows: vec![row],
            profile: "dist".to_owned(),
            failover: Times {
                rival: [1_000, 1_900, 1_200].map(Duration::from_millis).to_vec(),
                mesh: [600, 500, 900].map(Duration::from_millis).to_vec(),
            },
            cli: Times {
                rival: Vec::new(),
                mesh: vec![Duration::from_millis(12)],
            },
        }
    }

    #[test]
    fn a_row_shows_medians_and_every_rounds_ratio() {
        let expected = "| 64 | 200 | 300 | **1.50** | 1.50, 1.00, 2.50 | 1.50 / 9.00 | 1.50 / 9.00 | 80 | 80 | 3 | 3 |";
        assert!(report().markdown().contains(expected), "{}", report().markdown());
    }

    #[test]
    fn ratio_compares_the_sides_within_each_round() {
        let mut report = report();
        report.rows[0].mesh = vec![sample(150.0), sample(450.0), sample(100.0)];
        let text = report.markdown();
        assert!(
            text.contains("| writes/s, 64 clients | 200 | 150 | **1.50** |"),
            "{text}"
        );
        assert!(
            text.contains("| 64 | 200 | 150 | **1.50** | 1.50, 1.50, 0.50 |"),
            "{text}"
        );
    }

    #[test]
    fn table_names_profile_and_shows_ratios_beside_figures() {
        let text = report().markdown();
        for expected in [
            "the `dist` profile",
            "| CPU per write, 64 clients | 80 µs | 80 µs | **1.00** | lower |",
            "| writes/s, 64 clients | 200 | 300 | **1.50** | higher |",
            "first acknowledged write | 1200 ms | 600 ms | **0.50** | lower |",
            "whole process | – | 12.0 ms | – | lower |",
        ] {
            assert!(text.contains(expected), "{expected} is missing from {text}");
        }
    }

    #[test]
    fn medians() {
        assert_eq!(median([3.0, 1.0, 2.0].into_iter()), Some(2.0));
        assert_eq!(median([4.0, 1.0].into_iter()), Some(2.5));
        assert_eq!(median(std::iter::empty()), None);
    }
}
