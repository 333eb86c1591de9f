//! Crashes the owners of shards after their mesh has moved to a region that their contexts do not name.

use std::{fs, path::Path};

use harness::{Regions, Running, SOON, presets::mesh_of_one, wait_until};

use super::{
    agents::Service,
    instances::{Instance, run_dir, wait_for_exit_report},
};

/// Without a `sentinel` program, each SDK starts its own.
pub fn crash_after_failover(sdks: &[&'static str], sentinel: Option<&str>) {
    let mesh = mesh_of_one();
    let mut sentinels = Vec::new();
    let mut pairs = Vec::new();
    for sdk in sdks {
        let service = Service::create(&mesh, sdk, "--shards 1");
        sentinels.extend(sentinel.map(|program| start_sentinel(&service, program)));
        let mut owner = Instance::start(&service, "a");
        owner.wait_until_serving();
        pairs.push((owner, Instance::start(&service, "b"), run_dir(&service)));
    }

    let mut regions = Regions::from_mesh(mesh);
    regions.set_lease(false).unwrap();
    regions.add_region(1).unwrap();
    regions.wait_ready(0).unwrap();
    let promote = "clusters promote dev-2 --confirm dev-2 --wait";
    wait_until(2 * SOON, promote, || regions.mesh(0, promote.split(' ')).success()).unwrap();

    // Only the old region can tell the peers of the new one, and it does so with their next heartbeat.
    let address = regions.nodes(1)[0].address();
    wait_until(SOON, "the new region in all proofs", || {
        pairs.iter().all(|(.., folder)| count_proofs(folder, address) == 2)
    })
    .unwrap();
    regions.kill(0).unwrap();

    for (owner, successor, folder) in &mut pairs {
        owner.wait_until_serving();
        owner.kill();
        wait_for_exit_report(regions.region(1), 1, &owner.name);
        successor.wait_until_serving();
        assert_eq!(folder.join("sentinel.log").exists(), sentinel.is_none());
    }
}

fn start_sentinel(service: &Service, program: &str) -> Running {
    let folder = run_dir(service);
    fs::create_dir(&folder).unwrap();
    let mut command = service.mesh.programs().command(program);
    command.arg("sentinel").arg(&folder);

    let sentinel = Running::start_needed("the sentinel", command).unwrap();
    wait_until(SOON, "the sentinel's lock", || folder.join("sentinel.lock").exists()).unwrap();
    sentinel
}

/// Returns the number of proof files that name an address.
fn count_proofs(folder: &Path, address: &str) -> usize {
    let paths = fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path());
    paths
        .filter(|path| path.extension().is_some_and(|extension| extension == "proof"))
        .filter(|path| fs::read_to_string(path).is_ok_and(|text| text.contains(address)))
        .count()
}
