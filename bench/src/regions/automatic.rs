//! The loss of the active region without an operator, while two services under agents take requests.

use std::{
    thread::sleep,
    time::{Duration, Instant},
};

use api_client::methods;
use harness::wait_until;

use super::{Options, Report, WAIT_TIMEOUT, call, writers::Writers};
use crate::{
    Result,
    agent::{Service, changes::under_load},
};

/// The promised time from the loss to the first write, in seconds.
const FIRST_WRITE_S: u64 = 20;
/// The pause of leases, and the time in which all owners take their new tokens.
const PAUSE: Duration = Duration::from_secs(72);

pub fn measure(options: &Options, report: &mut Report) -> Result<()> {
    let mut regions = options.start()?;
    let settings = "config set replication.auto_failover=10s presence.lease=60s rebalance.ramp=0s --reason bench --yes";
    regions.mesh(0, settings.split(' ')).ok()?;
    let service = |name, cache| Service::create(regions.region(0), name).map(|service| service.with_cache(cache));
    let (orders, carts) = (service("orders", "restart")?, service("carts", "none")?);
    let (writers, admin) = (Writers::register(&regions, 4)?, regions.client(0, "admin")?);
    let mut first_write = None;
    let mut lose_region = || -> Result<()> {
        wait_until(WAIT_TIMEOUT, "an armed failover, and no move", || {
            let status = call::<methods::GetReplication>(&admin, Default::default());
            let plans = regions.mesh(0, "shards rebalance list --state executing -o name".split(' '));
            status.is_ok_and(|status| status.auto_failover.is_some_and(|auto| auto.state == "armed"))
                && plans.stdout.is_empty()
        })?;
        let load = writers.start(Some(options.rate));
        sleep(options.window());
        let epoch = call::<methods::GetReplication>(&admin, Default::default())?.epoch;
        regions.pause(0)?;
        let lost_at = Instant::now();
        sleep(Duration::from_secs(FIRST_WRITE_S));
        let acks = load.stop().acks.into_iter().filter(|ack| ack.epoch > epoch);
        first_write = acks.map(|ack| ack.received - lost_at).min();
        sleep(PAUSE);
        Ok(())
    };
    under_load(&orders, "automatic, --cache restart: ", report, |first, report| {
        under_load(&carts, "automatic, --cache none: ", report, |second, report| {
            let before = [first.service_ids()?, second.service_ids()?].concat();
            lose_region()?;
            let after = [first.service_ids()?, second.service_ids()?].concat();
            let restarted = after.iter().filter(|id| !before.contains(id));
            report.check_zero("automatic: restarted services", restarted.count());
            Ok(())
        })
    })?;
    report.check_duration("automatic: first write after the loss", first_write, FIRST_WRITE_S);
    Ok(())
}
