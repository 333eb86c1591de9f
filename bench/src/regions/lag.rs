//! Compares the lag that the active cluster reports with an oracle.
//!
//! The oracle reads the passive's revision from the passive, and takes the time of each revision from the writers.

use std::{
    thread::sleep,
    time::{Duration, Instant},
};

use api_client::{Client, methods};

use super::{
    Options, Report, applied_revision, call,
    writers::{STEADY_WRITERS, Writers, Writes},
};
use crate::{Error, Result};

const TOLERANCE: f64 = 0.05;
/// The tolerance for lags below 400 ms.
const TOLERANCE_S: f64 = 0.02;
const SAMPLE_PAUSE: Duration = Duration::from_millis(100);

struct Sample {
    at: Instant,
    passive_revision: u64,
    seconds: f64,
    revisions: f64,
}

impl Sample {
    fn take(active: &Client, passive_revision: u64) -> Result<Self> {
        let sent = Instant::now();
        let status = call::<methods::GetReplication>(active, Default::default())?;
        let passive = status.clusters.iter().find(|cluster| cluster.id != status.active);
        let passive = passive.ok_or_else(|| Error::Invalid("cannot read the lag: no passive is listed".to_owned()))?;
        Ok(Self {
            at: sent + sent.elapsed() / 2,
            passive_revision,
            seconds: passive.lag_seconds,
            revisions: passive.lag_revisions as f64,
        })
    }

    /// Returns the true lag, in seconds and in revisions.
    fn oracle(&self, writes: &Writes) -> (f64, f64) {
        let earlier = writes.acks.iter().take_while(|ack| ack.received <= self.at);
        let missing: Vec<_> = earlier.filter(|ack| ack.revision > self.passive_revision).collect();
        let age = missing
            .first()
            .map_or(Duration::ZERO, |oldest| self.at - oldest.received);
        let revisions = missing.iter().map(|ack| ack.revision - self.passive_revision).max();
        (age.as_secs_f64(), revisions.unwrap_or(0) as f64)
    }
}

pub fn measure(options: &Options, report: &mut Report) -> Result<()> {
    let mut regions = options.start()?;
    let (active, passive) = (regions.client(0, "admin")?, regions.client(1, "admin")?);
    let writers = Writers::register(&regions, STEADY_WRITERS)?;

    let (load, start, mut samples) = (writers.start(Some(options.rate)), Instant::now(), Vec::new());
    while start.elapsed() < options.window() {
        sleep(SAMPLE_PAUSE);
        samples.push(Sample::take(&active, applied_revision(&passive)?)?);
    }
    let writes = load.stop();
    let mean = |value: &dyn Fn(&Sample) -> f64| samples.iter().map(value).sum::<f64>() / samples.len() as f64;
    let (reported, oracle) = (mean(&|sample| sample.seconds), mean(&|sample| sample.oracle(&writes).0));
    compare_seconds(report, "mean lag while streaming", reported, oracle);

    sleep(options.window());
    let idle = Sample::take(&active, applied_revision(&passive)?)?;
    compare_seconds(report, "lag of an idle mesh", idle.seconds, 0.0);

    regions.pause(1)?;
    let (load, mut samples) = (writers.start(Some(options.rate)), Vec::new());
    for windows in [1, 3] {
        sleep(options.window() * windows);
        samples.push(Sample::take(&active, idle.passive_revision)?);
    }
    let writes = load.stop();
    for sample in samples {
        let (seconds, revisions) = sample.oracle(&writes);
        compare_seconds(report, "lag of a stopped passive", sample.seconds, seconds);
        let holds = (sample.revisions - revisions).abs() <= revisions * TOLERANCE;
        report.check(
            "lag of a stopped passive, revisions",
            sample.revisions,
            &format!("{revisions} ± 5 %"),
            holds,
        );
    }
    Ok(())
}

fn compare_seconds(report: &mut Report, figure: &str, reported: f64, oracle: f64) {
    let tolerance = TOLERANCE_S.max(oracle * TOLERANCE);
    let holds = reported >= 0.0 && (reported - oracle).abs() <= tolerance;
    report.check(
        figure,
        format!("{reported:.3} s"),
        &format!("{oracle:.3} ± {tolerance:.3} s"),
        holds,
    );
}
