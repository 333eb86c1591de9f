//! Planned failovers back and forth, under load.

use std::{thread::sleep, time::Instant};

use harness::{SOON, fleet::Fleet};

use super::{
    Options, Report, promote,
    writers::{STEADY_WRITERS, Writers},
};
use crate::{Error, Result};

pub fn measure(options: &Options, report: &mut Report) -> Result<()> {
    let regions = options.start()?;
    // The peers know only region 0.
    let mut fleet = Fleet::start_with(regions.region(0), &regions.context(0, "admin")?, 10, 100, &[]);
    let first = fleet.order("report", SOON);
    let load = Writers::register(&regions, STEADY_WRITERS)?.start(Some(options.rate));
    let mut commands = Vec::new();
    for number in 1..=usize::from(options.failovers) {
        sleep(options.window());
        let start = Instant::now();
        promote(&regions, number % 2, "--wait")?;
        commands.push(start.elapsed());
    }
    sleep(options.window());
    let (writes, (last, _)) = (load.stop(), fleet.end());
    let figures = || {
        let restarts = last["starts"].as_u64()?.checked_sub(first["starts"].as_u64()?)?;
        Some((restarts, last["unserved_longest_ms"].as_u64()?))
    };
    let (restarts, unserved_ms) =
        figures().ok_or_else(|| Error::Invalid(format!("cannot read the fleet's report: {last}")))?;
    report.note(
        "planned: failovers, writes",
        format!("{}, {}", commands.len(), writes.acks.len()),
    );
    report.check_duration("planned: slowest `promote --wait`", commands.into_iter().max(), 30);
    report.check_duration("planned: longest pause of writes", writes.longest_pause(), 2);
    report.check_duration("planned: slowest SDK call", writes.slowest_call(), 4);
    report.check_zero("planned: failed calls", writes.failures.len());
    if let Some(error) = writes.failures.first() {
        report.note("planned: first failure", error.detail());
    }
    report.check_zero(
        "planned: writes lost or applied twice",
        writes.lost(&regions.client(0, "admin")?)?.len(),
    );
    let shards = format!("{restarts}, {unserved_ms} ms");
    report.check(
        "planned: shard restarts, longest time unserved",
        shards,
        "0",
        restarts + unserved_ms == 0,
    );
    Ok(())
}
