//! Causes the events after which the remaining metrics are exported.

use harness::{
    Mesh, RegionOptions, Regions, SOON,
    api::{
        clients::{address, caller, tls, wait},
        metrics::metrics_of,
        nodes::leader,
        watchers::{Form, Watcher},
        wire::Wire,
    },
    fleet::Fleet,
    sickness::{Fsync, SickDisks},
    wait_for,
};
use serde_json::json;

use crate::services::{
    agents::{Service, try_send},
    reporter::Reporter,
};

/// Scrapes the leader, once it has a sample of this metric.
pub fn scrape_with(mesh: &Mesh, metric: &str) -> String {
    let has_sample = |text: &String| text.lines().any(|line| line.starts_with(metric));
    wait_for(SOON, metric, || Some(metrics_of(mesh, leader(mesh))).filter(has_sample)).unwrap()
}

/// Returns scrapes of a leader whose clients and peers come and go.
pub fn of_a_cluster(mesh: &Mesh) -> String {
    let node = leader(mesh);
    let _idle = wait(tls(mesh).connect(&address(mesh, node).to_string(), b"h2")).unwrap();
    let watcher = Watcher::stays(mesh, node, Form::Grpc);
    let fleet = Fleet::start(mesh, 4, 8, &[]);
    for command in [
        "peers drain peer-0001 --yes --wait",
        "backup save metrics.backup",
        "config set approvals.peers.drain=admin",
        "peers drain peer-0002 --yes --reason metrics",
    ] {
        mesh.mesh_at(node, command.split(' ')).unwrap().ok().unwrap();
    }
    let waiting = scrape_with(mesh, r#"meshkit_approvals_pending{action="peers.drain"} 1"#);
    let reader = caller(mesh, node, Wire::Grpc, "admin").with("mesh-transport-downgrade", "timeout");
    reader.call("ListShards", json!({ "namespace": "demo" })).ok();
    // The silence of all peers raises an alarm.
    drop((watcher, fleet));
    let late = [
        "meshkit_alarm",
        "meshkit_finding",
        "meshkit_api_connections_cut",
        "meshkit_api_watch_ends",
        "meshkit_disk_full_in_seconds",
    ];
    late.map(|metric| scrape_with(mesh, metric)).concat() + &waiting + &of_a_service(mesh)
}

/// Returns scrapes of a service before and after its first peer has joined.
fn of_a_service(mesh: &Mesh) -> String {
    Service::create(mesh, "mail", "--shards 1");
    let unserved = scrape_with(mesh, "meshkit_service_shards_unserved");
    Reporter::join(mesh, "mail").report_until(10, 10);
    unserved + &scrape_with(mesh, "meshkit_service_latency")
}

/// Returns a scrape of a proxy, which has the metrics of an agent.
pub fn of_an_agent(mesh: &Mesh) -> String {
    let proxy = Service::create(mesh, "web", "--shards 1").proxy("");
    String::from_utf8(try_send("GET", &proxy.admin, "/metrics").unwrap()).unwrap()
}

/// Returns scrapes of two regions before, during and after a planned failover. Their hosts save backups.
pub fn of_regions() -> String {
    let folder = tempfile::tempdir().unwrap();
    let disks = SickDisks::make(folder.path()).unwrap();
    let backups =
        ["MESHKIT_BACKUP__DIRECTORY", "MESHKIT_BACKUP__TOKEN_FILE"].map(|name| (name, folder.path().as_os_str()));
    let variables = disks.environment().into_iter().chain(backups);
    let environment = variables.map(|(name, path)| (name.to_owned(), path.display().to_string()));
    let options = RegionOptions {
        environment: environment.collect(),
        ..RegionOptions::default()
    };
    let regions = Regions::start(options).unwrap();
    let (active, passive) = (regions.region(0), regions.region(1));
    let mut text = scrape_with(active, "meshkit_replication_lease_seconds");
    text += &scrape_with(passive, "meshkit_replication_staleness_seconds");
    // The failover runs for as long as the successor cannot store the last write.
    let (admin, successor) = (caller(active, leader(active), Wire::H2, "admin"), regions.id(1));
    disks.set(regions.nodes(1)[0].pid, Fsync::Hangs).unwrap();
    admin
        .call(
            "PromoteCluster",
            json!({ "id": successor, "confirm": successor, "reason": "metrics" }),
        )
        .ok();
    text += &scrape_with(active, "meshkit_failover_started");
    disks.set(regions.nodes(1)[0].pid, Fsync::Works).unwrap();
    text + &scrape_with(active, "meshkit_failover_ended")
}
