//! Members whose join the mesh has lost, and with it their secret.

use harness::{Mesh, RegionOptions, Regions, SOON, presets::mesh_of_one, wait_until};

use super::{Services, create_with_token, for_each_sdk, run, shorten_leases};

for_each_sdk!(
    members_whose_join_was_lost_in_an_emergency_failover_join_the_new_region,
    members_whose_join_was_lost_in_a_restore_join_again,
);

fn create_service(mesh: &Mesh, sdk: &str) {
    shorten_leases(mesh);
    create_with_token(mesh, sdk);
}

fn members_whose_join_was_lost_in_an_emergency_failover_join_the_new_region(sdk: &str) {
    let mut regions = Regions::start(RegionOptions::default()).unwrap();
    create_service(regions.region(0), sdk);
    let read_passive = |regions: &Regions, what: &str| {
        let output = regions.mesh(1, [what, "list", "--consistency", "local", "-o", "name"]);
        output.success().then_some(output.stdout)
    };
    let has_namespaces = || read_passive(&regions, "namespaces").is_some_and(|list| list.contains(sdk));
    wait_until(SOON, "replicated namespaces", has_namespaces).unwrap();

    // The witness keeps the lease alive, so region 0 acknowledges joins that region 1 never receives.
    regions.kill(1).unwrap();
    let mut services = Services::start(regions.region(0), &[sdk]);
    let epoch = services.epoch();
    regions.kill(0).unwrap();
    regions.restart(1).unwrap();
    let has_no_peers = || read_passive(&regions, "peers").is_some_and(|list| list.is_empty());
    wait_until(SOON, "region 1 without the joins", has_no_peers).unwrap();

    let promote = "clusters promote dev-2 --emergency --allow-data-loss --confirm dev-2";
    wait_until(2 * SOON, promote, || regions.mesh(1, promote.split(' ')).success()).unwrap();
    services.wait_until_serving(epoch);
}

fn members_whose_join_was_lost_in_a_restore_join_again(sdk: &str) {
    let mut mesh = mesh_of_one();
    create_service(&mesh, sdk);
    let backup = mesh.scratch().join("before-joins.backup");
    run(&mesh, &format!("backup save {}", backup.display()));
    let mut services = Services::start(&mesh, &[sdk]);
    let epoch = services.epoch();

    mesh.restore(&backup, "restored", "3s").unwrap();
    mesh.restart(1).unwrap();
    services.wait_until_serving(epoch);
}
