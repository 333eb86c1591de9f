//! Planned failovers back and forth, under load.

use std::{thread::sleep, time::Instant};

use super::{
    Options, Report,
    fleet::Fleet,
    promote,
    writers::{STEADY_WRITERS, Writers},
};
use crate::Result;

pub fn measure(options: &Options, report: &mut Report) -> Result<()> {
    let regions = options.start()?;
    let fleet = Fleet::start(&regions)?;
    let load = Writers::register(&regions, STEADY_WRITERS)?.start(Some(options.rate));
    let mut commands = Vec::new();
    for number in 1..=usize::from(options.failovers) {
        sleep(options.window());
        let start = Instant::now();
        promote(&regions, number % 2, "--wait")?;
        commands.push(start.elapsed());
    }
    sleep(options.window());
    let (writes, (restarts, unserved_ms)) = (load.stop(), fleet.stop()?);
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
