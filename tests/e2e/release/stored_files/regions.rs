//! Today's programs continue two regions and a witness that a release left after its failovers.
//!
//! West is active after an emergency failover, and east holds a tail. The context names only east.

use std::fs;

use harness::{SOON, wait_until};
use serde_json::Value;
use statemachine::FEATURE_LEVEL_MIN;

use super::fixed_addresses::Folder;
use crate::release::{
    FOURTH, Release, for_each_release, level_is_raised_only_as_needed, lists_are_kept, manifest_changes_nothing,
};

for_each_release!(from SECOND: regions_witness_tail_and_routing_file_are_opened_and_fail_over_again);

fn regions_witness_tail_and_routing_file_are_opened_and_fail_over_again(release: Release) {
    let folder = Folder::open(release, "regions", "127.77.0.9:17401");
    let run = |line: &str| folder.run(line);
    let status = || run("replication status -o json").json().unwrap();
    let released: Value = serde_json::from_str(&release.text("regions.json")).unwrap();

    let _witness = folder.spawn("witness --config witness/witness.toml");
    if release.level < FEATURE_LEVEL_MIN {
        run_both_regions_until_they_serve(&folder);
    }

    // Only the routing file leads to west, and only the witness can renew west's lease.
    let _west = folder.spawn("--config west/node.toml");
    folder.succeeds("peers get after");
    level_is_raised_only_as_needed(release, run);
    for field in ["active", "epoch", "turn", "fencing"] {
        assert_eq!(status()[field], released["status"][field], "{field}");
    }

    let _east = folder.spawn("--config east/node.toml");
    folder.succeeds("clusters promote east --dry-run");
    lists_are_kept(&released["lists"], run);
    if release.level >= FOURTH.level {
        automatic_failover_is_armed_as_before(&folder);
        manifest_changes_nothing(&release.text("regions.yaml"), &folder.path("."), run);
    }
    run("peers get cut-1").expect_code(1).unwrap();
    run("replication tail --import tail.jsonl --reason lost --yes")
        .ok()
        .unwrap();
    run("peers get cut-1").ok().unwrap();

    folder.succeeds("upgrade finalize --yes");
    folder.succeeds("clusters promote east --dry-run");
    run("clusters promote east --confirm east --reason back --wait")
        .ok()
        .unwrap();
    assert_eq!(status()["active"], "east");
    run("peers cordon cut-2 --reason today").ok().unwrap();
    run("audit verify").ok().unwrap();
}

#[test]
fn recovered_region_of_an_older_level_serves_once_it_is_promoted_and_the_lost_one_is_given_up() {
    let folder = Folder::open(FOURTH, "regions", "127.77.0.9:17401");
    let run = |line: &str| folder.run(&format!("{line} --endpoints https://127.77.0.2:17401"));

    // Only a change of its address lets the only member be recovered.
    let config = fs::read_to_string(folder.path("west/node.toml")).unwrap();
    fs::write(folder.path("west/node.toml"), config.replace(":17501", ":17502")).unwrap();
    let recover = "recover --force-single --config west/node.toml --confirm west";
    let recovered = folder.command("meshkit-node", recover).output().unwrap();
    assert!(recovered.status.success(), "{}", folder.log());

    let _witness = folder.spawn("witness --config witness/witness.toml");
    let _west = folder.spawn("--config west/node.toml");
    let waits_for = |cause: &str| {
        let is_named = || run("peers list --request-timeout 2s").stderr.contains(cause);
        wait_until(SOON, cause, is_named).unwrap_or_else(|error| panic!("{error}\n{}", folder.log()));
    };
    waits_for("this cluster is not active");

    let promote = "clusters promote west --emergency --fencing manual --allow-data-loss --confirm west --reason lost";
    run(promote).ok().unwrap();
    waits_for("cluster east is only known to support");

    let descriptor = run("clusters get east -o yaml").ok().unwrap().stdout;
    fs::write(folder.path("east.yaml"), descriptor.replace("PASSIVE", "MAINTENANCE")).unwrap();
    run("clusters apply -f east.yaml").ok().unwrap();
    wait_until(SOON, "the raise", || run("peers get after").success()).unwrap();
    level_is_raised_only_as_needed(FOURTH, run);
}

/// West raises the feature level once east has reported that it supports the new one.
fn run_both_regions_until_they_serve(folder: &Folder) {
    // The routing file is still the release's, and nothing else leads to west.
    let _west = folder.spawn("--config west/node.toml");
    folder.succeeds("clusters get west");

    let _east = folder.spawn("--config east/node.toml");
    folder.succeeds("peers get after");
}

/// The release's mesh has failed over by itself once, which turned the setting off. Its operator then set it again.
fn automatic_failover_is_armed_as_before(folder: &Folder) {
    let json = |line: &str| folder.run(&format!("{line} -o json")).json().unwrap();
    assert_eq!(json("config get replication.auto_failover")["value"], 1_800_000);
    assert_eq!(json("config get replication.auto_failover_loss")["value"], 7);
    let is_armed = || json("replication status")["autoFailover"]["state"] == "armed";
    wait_until(SOON, "an armed failover", is_armed).unwrap();
}
