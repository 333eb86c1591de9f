//! A mesh that the released program created gets a second region.

use harness::{Programs, Regions, SOON, wait_until};

use super::versions::released_mesh_of_one;
use crate::regions::operator::run;

#[test]
#[cfg_attr(missing = "released", ignore = "needs released")]
fn released_mesh_upgrades_and_fails_over_with_all_it_held() {
    let mut mesh = released_mesh_of_one();
    for command in [
        "peers register edge-1 --endpoint 127.0.0.1:1 --label tier=edge",
        "peers register edge-2 --endpoint 127.0.0.1:2",
        "namespaces create orders --shards 12 --wait",
        "peers cordon edge-2 --reason slow",
        "clusters apply never-started --owner tests --fencing lease",
    ] {
        mesh.run_as(Programs::RELEASED_MESH, "admin", command.split(' '))
            .ok()
            .unwrap();
    }
    let lists = [
        "peers list",
        "namespaces list",
        "shards list",
        "audit list --target peer/edge-2",
    ];
    mesh.kill(1).unwrap();
    mesh.restart(1).unwrap();
    mesh.wait_ready(1, SOON).unwrap();
    let finalize = ["upgrade", "finalize", "--yes"];
    wait_until(SOON, "the upgrade", || mesh.mesh(finalize).success()).unwrap();

    let mut regions = Regions::from_mesh(mesh);
    let held = lists.map(|list| run(&regions, 0, list)["items"].clone());
    assert!(held.iter().all(|items| items[0].is_object()), "{held:?}");
    regions.add_region(1).unwrap();
    regions.wait_ready(0).unwrap();
    run(&regions, 0, "clusters promote dev-2 --confirm dev-2 --wait");
    regions.kill(0).unwrap();

    assert_eq!(lists.map(|list| run(&regions, 1, list)["items"].clone()), held);
    run(&regions, 1, "peers uncordon edge-2");
    run(&regions, 1, "audit verify");
}
