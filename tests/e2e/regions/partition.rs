//! Regions in network namespaces. Clients keep reaching the old active region after it is cut off from the others.

use std::time::Instant;

use harness::{
    Network, RegionOptions, Regions, SOON, Site,
    api::{clients::caller, records::registration, wire::Wire},
    wait_until,
};
use serde_json::json;

use super::{
    operator::{attempt, cut_peers, peers, run, when_ready},
    writer::Writer,
};

#[test]
#[cfg_attr(missing = "namespaces", ignore = "needs namespaces")]
fn isolated_or_paused_active_region_acknowledges_nothing_after_a_takeover() {
    let name = "regions::partition::isolated_or_paused_active_region_acknowledges_nothing_after_a_takeover";
    let options = RegionOptions::default();
    let Some(network) = Network::enter(name, options.slots()).unwrap() else {
        return;
    };
    let mut regions = Regions::start_in_network(network, options).unwrap();
    let writer = Writer::start(regions.client(0, "admin").unwrap());
    let promote = "clusters promote dev-2 --emergency --allow-data-loss --confirm dev-2";

    // The witness still hears region 0, so region 1 must not take over.
    regions.cut_one_way(0, 1).unwrap();
    let refused = when_ready(|| attempt(&regions, 1, promote));
    assert!(refused.stderr.contains("active_still_alive"), "{refused:?}");
    writer.wait_for_writes();

    regions.cut(0, Site::Witness).unwrap();
    wait_until(SOON, "the takeover", || attempt(&regions, 1, promote).success()).unwrap();
    let promoted = Instant::now();
    assert_serves_nothing(&regions, 0);
    writer.wait_for_writes();

    regions.heal().unwrap();
    regions.wait_ready(1).unwrap();
    let acknowledged = writer.acknowledged();
    let (present, cut) = (peers(&regions, 1), cut_peers(&regions, 1));
    assert!(
        acknowledged.iter().any(|write| !present.contains(&write.peer)),
        "the cut lost no write"
    );
    for write in acknowledged {
        let exported = write.sent < promoted && cut.contains(&write.peer);
        assert!(present.contains(&write.peer) || exported, "{write:?} is lost unseen");
    }

    // Region 1 resumes while it is isolated, and still believes that it is active.
    regions.pause(1).unwrap();
    regions.isolate(1).unwrap();
    run(&regions, 0, &promote.replace("dev-2", "dev-1"));
    writer.wait_for_writes();
    regions.resume(1).unwrap();
    assert_serves_nothing(&regions, 1);
    regions.heal().unwrap();
    regions.wait_ready(0).unwrap();
}

fn assert_serves_nothing(regions: &Regions, region: usize) {
    let old = caller(regions.region(region), 1, Wire::H2, "admin");
    old.call("RegisterPeer", registration("late")).refused("not_active");
    old.call("ListPeers", json!({})).refused("not_active");
}
