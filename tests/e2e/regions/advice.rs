//! The `Next:` commands and hints during outages, run as they are printed.

use std::{thread, time::Duration};

use harness::{Network, Output, RegionOptions, Regions, SOON, Site, api::clients::wait, wait_for, wait_until};
use proto::v1::{GetHandOverRequest, PromoteClusterRequest};

use super::operator::{attempt, run, when_ready};

const WATCH: &str = "mesh replication watch";
/// The time for which each region runs while the other is paused.
const TURNS: [Duration; 2] = [Duration::from_millis(300), Duration::from_millis(40)];

/// Waits until a region's status contains `text`, and returns its `Next:` command.
fn next_after(regions: &Regions, region: usize, text: &str) -> String {
    let status = || regions.mesh(region, ["replication", "status", "--in-cluster", regions.id(region)]);
    let shown = wait_for(SOON, text, || {
        Some(status().stdout).filter(|shown| shown.contains(text))
    });
    let shown = shown.unwrap_or_else(|error| panic!("{error}: {:?}", status()));
    let next = shown.lines().find_map(|line| line.strip_prefix("Next: "));
    let next = next.unwrap_or_else(|| panic!("{shown}"));
    next.split(" --context").next().unwrap().to_owned()
}

fn type_in(regions: &Regions, region: usize, command: &str) -> Output {
    regions.mesh(region, command.split(' ').skip(1))
}

fn start_in_network(test: &str, options: RegionOptions) -> Option<Regions> {
    let network = Network::enter(&format!("regions::advice::{test}"), options.slots()).unwrap()?;
    Some(Regions::start_in_network(network, options).unwrap())
}

/// Cuts region 0 off right after it has committed a hand-over. The regions run in turns, so region 1 cannot read it.
///
/// Region 0 is asked for the hand-over only while its packets are dropped. If it has none then, none is in the sockets
/// of region 1, and region 1 may run.
fn isolate_after_hand_over(regions: &mut Regions) {
    regions.cut(0, Site::Witness).unwrap();
    let source = regions.client(0, "admin").unwrap().in_cluster("dev-1");
    let has_handed_over = || {
        let found = wait(source.get_hand_over(GetHandOverRequest {}));
        found
            .inspect_err(|error| assert_eq!(error.code(), "not_found", "{error}"))
            .is_ok()
    };
    let request = PromoteClusterRequest {
        id: "dev-2".into(),
        confirm: "dev-2".into(),
        ..Default::default()
    };
    assert!(!has_handed_over());
    regions.pause(1).unwrap();
    thread::scope(|scope| {
        // The turns are slow, so a pre-flight check may fail.
        scope.spawn(|| {
            wait_until(SOON, "a failover", || {
                drop(wait(source.promote_cluster(request.clone())));
                has_handed_over()
            })
        });
        wait_until(SOON, "the hand-over", || {
            regions.cut_one_way(0, 1).unwrap();
            has_handed_over() || {
                regions.pause(0).unwrap();
                regions.resume(1).unwrap();
                thread::sleep(TURNS[1]);
                regions.pause(1).unwrap();
                regions.heal_one_way(0, 1).unwrap();
                regions.resume(0).unwrap();
                thread::sleep(TURNS[0]);
                false
            }
        })
        .unwrap();
    });
    // The hand-over waits in the sockets of region 1, and is lost with them.
    regions.kill(1).unwrap();
    regions.isolate(0).unwrap();
    regions.restart(1).unwrap();
}

#[test]
#[cfg_attr(missing = "namespaces", ignore = "needs namespaces")]
fn both_sides_of_a_stuck_hand_over_advise_delivering_it() {
    let test = "both_sides_of_a_stuck_hand_over_advise_delivering_it";
    let Some(mut regions) = start_in_network(test, RegionOptions::default()) else {
        return;
    };
    isolate_after_hand_over(&mut regions);
    let deliver = "mesh clusters promote dev-2 --confirm dev-2";
    for region in [0, 1] {
        assert_eq!(next_after(&regions, region, "The hand-over is committed"), deliver);
    }
    type_in(&regions, 0, deliver).ok().unwrap();
    run(&regions, 1, "peers register p1 --endpoint h:1");
    assert_eq!(next_after(&regions, 0, "No failover is needed"), WATCH);
}

#[test]
#[cfg_attr(missing = "namespaces", ignore = "needs namespaces")]
fn cut_link_is_to_be_repaired_and_an_isolated_active_region_is_not_promoted() {
    let test = "cut_link_is_to_be_repaired_and_an_isolated_active_region_is_not_promoted";
    let Some(mut regions) = start_in_network(test, RegionOptions::default()) else {
        return;
    };
    regions.cut(0, 1).unwrap();
    assert_eq!(next_after(&regions, 1, "No failover is needed"), WATCH);
    assert_eq!(
        next_after(&regions, 0, "Repair the link between dev-1 and dev-2"),
        WATCH
    );
    assert!(regions.status(1).unwrap().get("outage").is_none());

    regions.cut(0, Site::Witness).unwrap();
    let promote = next_after(&regions, 1, "Next: mesh clusters promote");
    assert_eq!(next_after(&regions, 0, "Repair the links"), WATCH);
    let dry_run = type_in(&regions, 1, &promote).ok().unwrap().stdout;
    let (_, command) = dry_run.split_once("To continue:").unwrap();
    let command = command.trim().split(" --context").next().unwrap();
    type_in(&regions, 1, command).ok().unwrap();
    assert_eq!(next_after(&regions, 0, "dev-2 responds to this machine"), WATCH);
}

#[test]
#[cfg_attr(missing = "namespaces", ignore = "needs namespaces")]
fn cut_link_between_the_only_two_voters_is_to_be_repaired() {
    let options = RegionOptions {
        witness: false,
        ..RegionOptions::default()
    };
    let Some(mut regions) = start_in_network("cut_link_between_the_only_two_voters_is_to_be_repaired", options) else {
        return;
    };
    regions.cut(0, 1).unwrap();
    assert_eq!(
        next_after(&regions, 1, "dev-1 responds to this machine, but is cut off"),
        WATCH
    );
    assert_eq!(next_after(&regions, 0, "Repair the links"), WATCH);
}

#[test]
#[cfg_attr(missing = "namespaces", ignore = "needs namespaces")]
fn dry_run_under_manual_fencing_warns_of_an_active_region_that_still_serves() {
    let options = RegionOptions {
        witness: false,
        lease: false,
        ..RegionOptions::default()
    };
    let test = "dry_run_under_manual_fencing_warns_of_an_active_region_that_still_serves";
    let Some(mut regions) = start_in_network(test, options) else {
        return;
    };
    regions.cut(0, 1).unwrap();
    assert_eq!(next_after(&regions, 1, "No failover is needed"), WATCH);
    let dry_run = type_in(&regions, 1, "mesh clusters promote dev-2 --emergency --dry-run");
    let shown = dry_run.ok().unwrap().stdout;
    assert!(
        shown.contains("Do not continue: dev-1") && !shown.contains("--confirm"),
        "{shown}"
    );
}

#[test]
fn without_the_witness_the_advised_override_is_conditional_and_accepted() {
    let mut regions = Regions::start(RegionOptions::default()).unwrap();
    run(&regions, 1, "status");
    regions.kill(Site::Witness).unwrap();
    regions.kill(0).unwrap();

    // The request's own time limit would give `deadline_exceeded` or `cannot connect`.
    let planned = attempt(&regions, 1, "clusters promote dev-2 --confirm dev-2");
    let cause = "cannot run a planned failover: the mesh takes no writes, because the active cluster dev-1 does not";
    assert!(planned.stderr.contains(cause), "{planned:?}");

    let command = "mesh clusters promote dev-2 --emergency --fencing manual --dry-run";
    let condition = "Only if you have stopped every other region that may be active";
    assert_eq!(next_after(&regions, 1, &format!("{condition}, run `{command}`")), WATCH);
    wait_until(SOON, "the dry run", || {
        type_in(&regions, 1, command).stdout.contains(&format!("{condition}:"))
    })
    .unwrap();
}

#[test]
fn dry_run_names_its_minimums_and_a_placeholder_is_no_reason() {
    let regions = Regions::start(RegionOptions::default()).unwrap();
    let dry_run = when_ready(|| type_in(&regions, 0, "mesh clusters promote dev-2 --dry-run"));
    let shown = dry_run.ok().unwrap().stdout;
    let level = statemachine::FEATURE_LEVEL;
    for figures in [
        &format!("level {level}, minimum {level}"),
        "left, minimum",
        "behind, limit",
        "0 clusters, limit 0",
    ] {
        assert!(shown.contains(figures), "{figures}: {shown}");
    }
    for command in [
        "clusters promote dev-2 --confirm dev-2 --reason …",
        "members invite --reason TEXT",
    ] {
        let refused = attempt(&regions, 0, command);
        assert!(refused.stderr.contains("is a placeholder"), "{refused:?}");
    }
}
