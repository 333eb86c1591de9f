//! The nodes that members and routers connect to.

use std::{collections::BTreeSet, fs};

use harness::{
    Mesh, Options, SOON,
    api::{metrics::counted, nodes::leader},
    presets::mesh_of_one,
    wait_until,
};

use super::{PYTHON, Service, Services, create_with_token, file, for_each_sdk, run};

for_each_sdk!(
    router_follows_read_only_nodes_without_a_snapshot,
    member_needs_no_handshake_after_the_leader_is_killed
);

fn shard_watches(mesh: &Mesh, node: u64) -> u64 {
    counted(mesh, node, &["meshkit_api_watches{", "shards.watch"])
}

fn snapshots(mesh: &Mesh, node: u64) -> u64 {
    counted(mesh, node, &["meshkit_api_watch_snapshots_total"])
}

/// Starts a service whose context names only these nodes.
fn start(mesh: &Mesh, sdk: &str, nodes: &[u64]) -> Services {
    create_with_token(mesh, sdk);
    let endpoints: Vec<_> = nodes.iter().map(|node| &mesh.node(*node).unwrap().api).collect();
    let context = format!("endpoints = {endpoints:?}\nca = 'ca.crt'\ntoken_file = '{sdk}.jwt'\n");
    fs::write(file(mesh, &format!("{sdk}.toml")), context).unwrap();
    Services::start(mesh, &[sdk])
}

fn router_follows_read_only_nodes_without_a_snapshot(sdk: &str) {
    let mut mesh = mesh_of_one();
    let mut services = start(&mesh, sdk, &[1]);
    let at_start = snapshots(&mesh, 1);
    // Waits until the router watches `node`. The member's watch stays on the voter.
    let mut wait_for_router_at = |mesh: &Mesh, node: u64| {
        let at_voter = 1 + u64::from(node == 1);
        let has_moved = || shard_watches(mesh, 1) == at_voter && (node == 1 || shard_watches(mesh, node) == 1);
        wait_until(3 * SOON, &format!("the router at node {node}"), has_moved).unwrap();
        services.wait_until_serving(0);
        assert_eq!(snapshots(mesh, 1), at_start);
        assert!(node == 1 || snapshots(mesh, node) == 0);
    };

    mesh.add_read_only_node(2).unwrap();
    wait_for_router_at(&mesh, 2);
    mesh.kill(2).unwrap();
    wait_for_router_at(&mesh, 1);
    mesh.restart(2).unwrap();
    wait_for_router_at(&mesh, 2);
}

/// Returns the inodes of a process's established TCP connections to a node's API.
fn connections(pid: u32, mesh: &Mesh, node: u64) -> BTreeSet<String> {
    let port: u16 = mesh
        .node(node)
        .unwrap()
        .api
        .rsplit(':')
        .next()
        .unwrap()
        .parse()
        .unwrap();
    let descriptors = fs::read_dir(format!("/proc/{pid}/fd")).unwrap();
    let owned: BTreeSet<_> = descriptors
        .filter_map(|entry| fs::read_link(entry.ok()?.path()).ok())
        .collect();
    let tables =
        ["tcp", "tcp6"].map(|table| fs::read_to_string(format!("/proc/{pid}/net/{table}")).unwrap_or_default());
    let rows = tables.iter().flat_map(|table| table.lines());
    rows.filter_map(|row| {
        let fields: Vec<_> = row.split_whitespace().collect();
        let is_established = fields[2].ends_with(&format!(":{port:04X}")) && fields[3] == "01";
        let is_owned = owned.contains(std::path::Path::new(&format!("socket:[{}]", fields[9])));
        (is_established && is_owned).then(|| fields[9].to_owned())
    })
    .collect()
}

fn member_needs_no_handshake_after_the_leader_is_killed(sdk: &str) {
    let mut mesh = Mesh::start(Options::default()).unwrap();
    let old = leader(&mesh);
    let survivors: Vec<u64> = mesh.ids().into_iter().filter(|node| *node != old).collect();
    // The member learns the other voters. The router stays on this one.
    let mut services = start(&mesh, sdk, &survivors[..1]);
    let pid = match &services.0[0].1 {
        Service::Rust { .. } => std::process::id(),
        Service::Python { process, .. } => process.running.pid(),
    };
    let open = |mesh: &Mesh| [0, 1].map(|index| connections(pid, mesh, survivors[index]));
    // A Python router has connections of its own.
    let expected = [1 + usize::from(sdk == PYTHON), 1];
    let has_standby = || open(&mesh).map(|sockets| sockets.len()) == expected;
    wait_until(SOON, "a connection to each voter", has_standby).unwrap();
    let before = open(&mesh);

    mesh.kill(old).unwrap();
    // A new leader knows only the heartbeats that it has received itself.
    let is_heard = || run(&mesh, "presence list -o json").contains("\"heardAt\": \"2");
    wait_until(SOON, "a heartbeat at the new leader", is_heard).unwrap();
    services.wait_until_serving(0);
    assert_eq!(open(&mesh), before);
}
