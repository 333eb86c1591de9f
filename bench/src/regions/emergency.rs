//! An emergency failover. The old region is stopped by a signal, so its connections stay open and silent.

use std::{
    collections::{BTreeMap, BTreeSet},
    thread::sleep,
    time::{Duration, Instant},
};

use api_client::methods;
use proto::v1;

use super::{Options, Report, call, promote, writers::Writers};
use crate::Result;

/// The time after which the lease and all promises are over.
const LEASE_OVER: Duration = Duration::from_secs(7);
/// The time that clients have to find the new region, before the old one wakes.
const CLIENTS_WITHIN: Duration = Duration::from_secs(15);

pub fn measure(options: &Options, report: &mut Report) -> Result<()> {
    let mut regions = options.start()?;
    let load = Writers::register(&regions, options.clients)?.start(Some(options.rate));
    sleep(options.window());
    regions.pause(0)?;
    sleep(LEASE_OVER);
    let command = Instant::now();
    promote(&regions, 1, "--emergency --allow-data-loss")?;
    sleep(CLIENTS_WITHIN.saturating_sub(command.elapsed()));
    let newcomer = regions.client(0, "admin")?;
    regions.resume(0)?;
    // A client that has never heard of the new region writes to the old one as it wakes.
    let request = v1::RegisterPeerRequest {
        id: "straggler".to_owned(),
        endpoints: vec!["127.0.0.1:1".to_owned()],
        ..Default::default()
    };
    call::<methods::RegisterPeer>(&newcomer, request)?;
    regions.wait_ready(1)?;
    let (writes, admin) = (load.stop(), regions.client(1, "admin")?);

    let epoch = call::<methods::GetReplication>(&admin, Default::default())?.epoch;
    let later = writes.acks.iter().filter(|ack| ack.received > command);
    let (new, old): (Vec<_>, Vec<_>) = later.partition(|ack| ack.epoch == epoch);
    let firsts: BTreeMap<_, _> = new
        .iter()
        .rev()
        .map(|ack| (ack.writer, ack.received - command))
        .collect();
    let mut firsts: Vec<_> = firsts.into_values().collect();
    firsts.sort_unstable();
    report.within("emergency: first write after the command", firsts.first().copied(), 10);
    let p99 = firsts.get((options.clients as usize * 99).div_ceil(100) - 1).copied();
    let figure = format!("emergency: 99 % of {} clients have written", options.clients);
    report.within(&figure, p99, CLIENTS_WITHIN.as_secs());
    let straggler = call::<methods::GetPeer>(
        &admin,
        v1::GetPeerRequest {
            id: "straggler".to_owned(),
        },
    );
    let by_old_side = old.len() + usize::from(straggler.is_err());
    report.none(
        "emergency: writes that the old side acknowledged afterwards",
        by_old_side,
    );

    let (mut tail, mut request) = (BTreeSet::new(), v1::ListTailRequest::default());
    loop {
        let page = call::<methods::ListTail>(&admin, request.clone())?;
        tail.extend(page.items.iter().map(|entry| entry.revision));
        request.cursor = page.next_cursor;
        if request.cursor.is_empty() {
            break;
        }
    }
    let lost = writes.lost(&admin)?;
    report.note("emergency: acknowledged writes that were cut off", lost.len());
    let unlisted = lost
        .iter()
        .filter(|ack| ack.epoch == epoch || !tail.contains(&ack.revision));
    report.none("emergency: cut writes that the tail lacks", unlisted.count());
    Ok(())
}
