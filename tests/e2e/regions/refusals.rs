//! Requests that a mesh of two regions must refuse, and the names in its status.

use harness::{
    RegionOptions, Regions, SOON, Site,
    api::{clients::caller, records::registration, wire::Wire},
    operator::alarms::until_unhealthy,
    wait_until,
};

use super::operator::{attempt, run, when_ready};

#[test]
fn passive_names_the_active_cluster_and_bad_promotions_get_typed_refusals() {
    let mut regions = Regions::start(RegionOptions::default()).unwrap();
    let mut passive = caller(regions.region(1), 1, Wire::H2, "admin");
    let refused = passive.call("RegisterPeer", registration("p1"));
    let problem = refused.refused("not_active").json;
    assert_eq!(problem["status"], 503);
    assert_eq!(problem["activeCluster"], "dev-1");
    assert_eq!(problem["endpoints"][0], regions.nodes(0)[0].api);
    passive.headers.insert("mesh-route", "forward".parse().unwrap());
    passive.call("RegisterPeer", registration("p1")).ok();

    let rest = passive.get("/meshkit/replication").ok().json;
    for status in [rest, run(&regions, 0, "replication status")] {
        assert_eq!(status["active"], "dev-1");
        for name in "id region role revision lagRevisions lagSeconds lagIsBound lastContact canTakeOver why".split(' ')
        {
            assert!(status["clusters"][1].get(name).is_some(), "{name} in {status}");
        }
    }

    run(&regions, 0, "clusters apply idle --owner tests");
    for (command, code) in [
        ("promote nowhere --confirm nowhere", "not_found"),
        ("promote dev-1 --confirm dev-1", "already_active"),
        ("promote idle --confirm idle", "replication_not_configured"),
        ("promote dev-2 --confirm dev-1", "confirm"),
        (
            "promote dev-2 --emergency --allow-data-loss --confirm dev-2",
            "active_still_alive",
        ),
    ] {
        let output = when_ready(|| attempt(&regions, 0, &format!("clusters {command}")));
        assert!(!output.success() && output.stderr.contains(code), "{code}: {output:?}");
    }

    run(&regions, 0, "clusters demote dev-1 --confirm dev-1 --wait");
    regions.wait_ready(1).unwrap();
    regions.kill(0).unwrap();
    for (command, code) in [
        ("failback", "cluster_not_ready"),
        ("demote dev-2", "last_active_cluster"),
    ] {
        wait_until(SOON, code, || {
            let output = attempt(&regions, 1, &format!("clusters {command} --dry-run"));
            !output.success() && output.stderr.contains(code)
        })
        .unwrap();
    }
}

#[test]
fn status_is_unhealthy_once_the_active_region_is_dead() {
    let mut regions = Regions::start(RegionOptions::default()).unwrap();
    run(&regions, 0, "clusters promote dev-2 --yes --wait");
    regions.wait_ready(1).unwrap();
    run(&regions, 0, "status");
    regions.kill(1).unwrap();
    wait_until(SOON, "an unhealthy status", || {
        let output = attempt(&regions, 0, "status");
        !output.success()
            && output.stderr.contains("takes no writes")
            && output.stderr.contains("mesh replication status")
    })
    .unwrap();
}

#[test]
fn status_is_unhealthy_while_the_other_region_or_the_witness_is_gone() {
    let mut regions = Regions::start(RegionOptions {
        lease: false,
        ..RegionOptions::default()
    })
    .unwrap();
    assert_eq!(run(&regions, 0, "status")["health"], "healthy");
    regions.kill(1).unwrap();
    regions.kill(Site::Witness).unwrap();
    let status = until_unhealthy(regions.region(0), &["REGION_UNREACHABLE", "WITNESS_UNREACHABLE"]);
    assert_eq!(status["unhealthyReason"], "", "writes continue");
    regions.restart(1).unwrap();
    until_unhealthy(regions.region(0), &["WITNESS_UNREACHABLE"]);
    regions.restart(Site::Witness).unwrap();
    wait_until(SOON, "a healthy mesh", || attempt(&regions, 0, "status").success()).unwrap();
}
