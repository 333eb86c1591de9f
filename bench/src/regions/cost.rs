//! Measures the CPU that a passive cluster costs the active one, and the passive's replay rate.

use std::{
    panic::resume_unwind,
    thread::{scope, sleep},
    time::{Duration, Instant},
};

use harness::{RegionOptions, Regions, Usage, wait_until};
use tokio::runtime::Handle;

use super::{Options, Report, WAIT_TIMEOUT, applied_revision, writers::Writers};
use crate::{Error, Result};

const WRITERS: u32 = 32;
const ROUNDS: usize = 5;

/// Loads a single cluster and a replicated one at the same time, and reports the round with the median ratio.
///
/// If they were loaded in turns, only the replicated one would share its cores and caches with a busy passive.
pub fn measure_cpu(options: &Options, report: &mut Report) -> Result<()> {
    let alone = Regions::start(RegionOptions {
        regions: 1,
        nodes: options.nodes,
        witness: false,
        lease: false,
        environment: Vec::new(),
    })?;
    let replicated = options.start()?;
    let writers = [
        Writers::register(&alone, WRITERS)?,
        Writers::register(&replicated, WRITERS)?,
    ];
    let runtime = Handle::current();
    for rate in [Some(options.rate), None] {
        let mut rounds = Vec::new();
        for _ in 0..ROUNDS {
            let (without, with) = scope(|threads| {
                let without = threads.spawn(|| {
                    let _entered = runtime.enter();
                    cpu_us_per_write(&alone, &writers[0], rate, options.window())
                });
                let with = cpu_us_per_write(&replicated, &writers[1], rate, options.window());
                (without.join().unwrap_or_else(|panic| resume_unwind(panic)), with)
            });
            let (without, with) = (without?, with?);
            rounds.push(((with / without - 1.0) * 100.0, without, with));
        }
        rounds.sort_by(|one, other| one.0.total_cmp(&other.0));
        let ((growth, without, with), min, max) = (rounds[ROUNDS / 2], rounds[0].0, rounds[ROUNDS - 1].0);
        let load = rate.map_or("full load".to_owned(), |rate| format!("{rate} writes/s"));
        report.check(
            &format!("CPU of the active per write at {load}: without, with a passive"),
            format!("{without:.0} µs, {with:.0} µs: {growth:+.1} % (rounds: {min:+.1} to {max:+.1})"),
            "≤ +10 %",
            growth <= 10.0,
        );
    }
    Ok(())
}

fn cpu_us_per_write(regions: &Regions, writers: &Writers, rate: Option<u32>, window: Duration) -> Result<f64> {
    let pids: Vec<_> = regions.nodes(0).iter().map(|node| node.pid).collect();
    let before = Usage::of(&pids)?.cpu;
    let (count, head) = write_for(writers, rate, window)?;
    // Sending a backlog is part of the cost.
    wait_for_revision(regions, regions.count() - 1, head)?;
    Ok((Usage::of(&pids)?.cpu - before).as_secs_f64() * 1e6 / count)
}

/// Writes at full load while the passive is stopped. The replay is timed from the signal that continues it.
pub fn measure_replay(options: &Options, report: &mut Report) -> Result<()> {
    let mut regions = options.start()?;
    let writers = Writers::register(&regions, WRITERS)?;
    regions.pause(1)?;
    let start = Instant::now();
    let (count, head) = write_for(&writers, None, options.window() * 2)?;
    let (written, start) = (count / start.elapsed().as_secs_f64(), Instant::now());
    regions.resume(1)?;
    wait_for_revision(&regions, 1, head)?;
    let replayed = count / start.elapsed().as_secs_f64();
    report.check(
        &format!("backlog of {count} writes: replayed"),
        format!("{replayed:.0}/s"),
        &format!("> {written:.0}/s, as written"),
        replayed > written,
    );
    Ok(())
}

/// Returns the number of writes and their last revision.
fn write_for(writers: &Writers, rate: Option<u32>, window: Duration) -> Result<(f64, u64)> {
    let load = writers.start(rate);
    sleep(window);
    let writes = load.stop();
    match (
        writes.acks.iter().map(|ack| ack.revision).max(),
        writes.failures.first(),
    ) {
        (Some(head), None) => Ok((writes.acks.len() as f64, head)),
        (_, failure) => Err(Error::Invalid(format!("cannot measure: writes failed: {failure:?}"))),
    }
}

fn wait_for_revision(regions: &Regions, region: usize, head: u64) -> Result<()> {
    let client = regions.client(region, "admin")?;
    let has_all = || applied_revision(&client).is_ok_and(|revision| revision >= head);
    Ok(wait_until(WAIT_TIMEOUT, "the passive to catch up", has_all)?)
}
