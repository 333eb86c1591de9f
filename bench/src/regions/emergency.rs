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

/// Time after which the active cluster's lease and the voters' promises have expired.
const LEASE_EXPIRY: Duration = Duration::from_secs(7);
/// Time for clients to find the new region, before the old one resumes.
const REDIRECT_TIMEOUT: Duration = Duration::from_secs(15);

pub fn measure(options: &Options, report: &mut Report) -> Result<()> {
    let mut regions = options.start()?;
    let load = Writers::register(&regions, options.clients)?.start(Some(options.rate));
    sleep(options.window());
    regions.pause(0)?;
    sleep(LEASE_EXPIRY);
    let promoted_at = Instant::now();
    promote(&regions, 1, "--emergency --allow-data-loss")?;
    sleep(REDIRECT_TIMEOUT.saturating_sub(promoted_at.elapsed()));
    let newcomer = regions.client(0, "admin")?;
    regions.resume(0)?;
    // A client that does not know the new region writes to the old one as it resumes.
    let request = v1::RegisterPeerRequest {
        id: "straggler".to_owned(),
        endpoints: vec!["127.0.0.1:1".to_owned()],
        ..Default::default()
    };
    call::<methods::RegisterPeer>(&newcomer, request)?;
    regions.wait_ready(1)?;
    let (writes, admin) = (load.stop(), regions.client(1, "admin")?);

    let epoch = call::<methods::GetReplication>(&admin, Default::default())?.epoch;
    let later = writes.acks.iter().filter(|ack| ack.received > promoted_at);
    let (new, old): (Vec<_>, Vec<_>) = later.partition(|ack| ack.epoch == epoch);
    let first_writes: BTreeMap<_, _> = new
        .iter()
        .rev()
        .map(|ack| (ack.writer, ack.received - promoted_at))
        .collect();
    let mut first_writes: Vec<_> = first_writes.into_values().collect();
    first_writes.sort_unstable();
    report.check_duration(
        "emergency: first write after the command",
        first_writes.first().copied(),
        10,
    );
    let p99 = first_writes
        .get((options.clients as usize * 99).div_ceil(100) - 1)
        .copied();
    let figure = format!("emergency: 99 % of {} clients have written", options.clients);
    report.check_duration(&figure, p99, REDIRECT_TIMEOUT.as_secs());
    let straggler = call::<methods::GetPeer>(
        &admin,
        v1::GetPeerRequest {
            id: "straggler".to_owned(),
        },
    );
    let by_old_side = old.len() + usize::from(straggler.is_err());
    report.check_zero(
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
    report.check_zero("emergency: cut writes that the tail lacks", unlisted.count());
    Ok(())
}
