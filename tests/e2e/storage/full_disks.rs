//! Full disks on one node or on all, handled by the runbook, and the clock and disk metrics. Bit flips are in
//! [`super::bit_flips`].

use std::{
    fs,
    hash::{BuildHasher, RandomState},
    os::unix::fs::PermissionsExt,
    process::Command,
    time::{Duration, Instant},
};

use harness::{
    Mesh, Options, SOON,
    api::{
        audit::verify_audit,
        clients::{client, wait},
        metrics::{has_metric, metrics_of},
        nodes::{admin, agreed, follower, leader, status_of},
        records::{register, registration, unique},
    },
    disks::{HARD, MIB, SOFT, fill, free_bytes, low_disk_limits, on_a_small_disk},
    operator::{
        alarms::{alarms, until_alarms, until_unhealthy},
        restarts::stop_node,
    },
    wait_until,
};
use proto::v1::{PatchPeerRequest, TransferLeadershipRequest};

use super::{data::write_some_mib, host::play};
use crate::services::serving::Serving;

const RUNBOOK: &str = "runbooks/nodes.md#a-disk-is-nearly-full";

/// Puts a node's data on a small disk of its own.
fn move_to_small_disk(mesh: &mut Mesh, node: u64, bytes: u64) {
    let data = mesh.node(node).unwrap().data.clone();
    stop_node(mesh, node);
    let kept = mesh.scratch().join("kept");
    fs::rename(&data, &kept).unwrap();
    fs::create_dir(&data).unwrap();
    let size = format!("size={bytes}");
    let mounted = Command::new("mount")
        .args(["-t", "tmpfs", "-o", &size, "tmpfs"])
        .arg(&data)
        .status()
        .unwrap();
    assert!(mounted.success());
    fs::set_permissions(&data, fs::Permissions::from_mode(0o700)).unwrap();
    let copied = Command::new("cp")
        .args(["-a", "--"])
        .arg(kept.join("."))
        .arg(&data)
        .status()
        .unwrap();
    assert!(copied.success());
    mesh.restart(node).unwrap();
    mesh.wait_ready(node, SOON).unwrap();
}

/// Moves a node's data to a small disk, and makes that node the leader.
fn leads_on_small_disk(mesh: &mut Mesh) -> u64 {
    let node = follower(mesh);
    move_to_small_disk(mesh, node, 384 * MIB);
    let lead = TransferLeadershipRequest {
        to: node,
        reason: "a test".to_owned(),
        ..Default::default()
    };
    wait(client(mesh, "admin").transfer_leadership(lead)).unwrap();
    wait_until(SOON, "it to lead", || leader(mesh) == node).unwrap();
    node
}

#[test]
#[cfg_attr(missing = "mounts", ignore = "needs mounts")]
fn one_full_disk_does_not_stop_the_mesh() {
    if !on_a_small_disk("storage::full_disks::one_full_disk_does_not_stop_the_mesh", 4096 * MIB) {
        return;
    }
    let mut mesh = Mesh::start(low_disk_limits(&[("STORAGE__STATE_FLUSH_INTERVAL_MS", 300)])).unwrap();
    register(&mesh, "p1");
    let full = leads_on_small_disk(&mut mesh);
    let data = mesh.node(full).unwrap().data.clone();
    let ballast = data.join("BALLAST");
    wait_until(SOON, "the ballast", || ballast.exists()).unwrap();
    assert!(alarms(&mesh).is_empty());

    let serving = Serving::start(&mesh);
    let filler = fill(&data, "FILLER", SOFT / 2);
    until_alarms(&mesh, &[("NOSPACE", full)]);
    wait_until(SOON, "another to lead", || leader(&mesh) != full).unwrap();
    serving.assert_unharmed();
    let alarm = format!("meshkit_alarm{{name=\"NOSPACE\",node=\"{full}\"}} 1");
    wait_until(SOON, "the alarm metric", || has_metric(&mesh, full, &alarm)).unwrap();
    let seen = play(&mut mesh, full, RUNBOOK, "Find the full node", &[0]);
    assert!(seen[0].stdout.contains("bytes are free"), "{seen:?}");
    assert!(seen.iter().all(|shown| shown.stdout.contains("NOSPACE")), "{seen:?}");
    assert!(ballast.exists(), "the hard mark is not reached");
    // A disarmed alarm is raised again if its cause remains.
    let node = full.to_string();
    mesh.mesh(["alarms", "disarm", &node, "nospace", "--reason", "a test"])
        .ok()
        .unwrap();
    until_alarms(&mesh, &[("NOSPACE", full)]);

    // The node does not lead, but still replicates and serves. The ballast file is the reserve for that.
    let more = fill(&data, "MORE", HARD / 2);
    wait_until(SOON, "the ballast to be given up", || !ballast.exists()).unwrap();
    for _ in 0..20 {
        register(&mesh, &unique("meanwhile"));
    }
    agreed(&mesh);

    // With no space left, the node stops instead of acknowledging writes that it cannot store. The others continue.
    let rest = fill(&data, "REST", 0);
    wait_until(SOON, "it to stop", || {
        register(&mesh, &unique("meanwhile"));
        !mesh.is_running(full).unwrap()
    })
    .unwrap();
    let ended = mesh.wait_for_exit(full, SOON).unwrap().unwrap();
    assert_eq!(ended.code(), Some(5));
    for file in [rest, more, filler] {
        fs::remove_file(file).unwrap();
    }
    // The runbook finds what uses the space, shortens the retention, and starts the node.
    let done = play(&mut mesh, full, RUNBOOK, "Make room", &[0]);
    assert!(done.len() >= 4 && done[0].stdout.contains("tmpfs"), "{done:?}");
    let kept = mesh.mesh(["config", "get", "retention.history"]).ok().unwrap().stdout;
    assert!(kept.contains("7d"), "{kept}");
    until_alarms(&mesh, &[]);
    wait_until(SOON, "the ballast to be made again", || ballast.exists()).unwrap();
    register(&mesh, "p2");
    agreed(&mesh);
    play(&mut mesh, full, RUNBOOK, "Check the space", &[0]);
    verify_audit(&mesh);
    mesh.stop().unwrap();
}

/// The leader runs out of space while one follower is down and the other is being rebuilt. That follower cannot vote or
/// lead yet.
#[test]
#[cfg_attr(missing = "mounts", ignore = "needs mounts")]
fn full_leader_hands_over_only_once_another_node_can_lead() {
    let name = "storage::full_disks::full_leader_hands_over_only_once_another_node_can_lead";
    if !on_a_small_disk(name, 4096 * MIB) {
        return;
    }
    let mut mesh = Mesh::start(low_disk_limits(&[
        ("RAFT__SNAPSHOT_ENTRIES", 100),
        ("RAFT__LOG_ENTRIES_KEPT", 0),
        ("RAFT__LOG_PURGE_ENTRIES_MIN", 1),
        ("RAFT__SNAPSHOT_BYTES_PER_S", MIB),
    ]))
    .unwrap();
    write_some_mib(&mesh);
    let full = leads_on_small_disk(&mut mesh);
    let others: Vec<u64> = mesh.ids().into_iter().filter(|node| *node != full).collect();
    let (wiped, down) = (others[0], others[1]);
    // Filling the whole disk could outlast the rebuild, so most of it is filled first.
    let data = mesh.node(full).unwrap().data.clone();
    fill(&data, "EARLY-FILLER", SOFT * 4);
    mesh.kill(wiped).unwrap();
    fs::remove_dir_all(&mesh.node(wiped).unwrap().data).unwrap();
    mesh.kill(down).unwrap();
    mesh.restart(wiped).unwrap();
    let sdk = client(&mesh, "read");
    wait_until(SOON, "it to be rebuilt", || {
        let status = status_of(&mesh, &sdk, full);
        status.is_some_and(|status| status.nodes.iter().any(|node| node.rebuild.is_some()))
    })
    .unwrap();

    let filler = fill(&data, "FILLER", SOFT / 2);
    let log = mesh.node(full).unwrap().log.clone();
    let mut said = String::new();
    wait_until(SOON, "the leader to log that it keeps leading", || {
        said = fs::read_to_string(&log).unwrap();
        said.contains("no other node can take over")
    })
    .unwrap();
    assert!(said.contains(&format!("node {wiped} is being rebuilt")), "{said}");
    wait_until(SOON, "the rebuilt node to lead", || leader(&mesh) == wiped).unwrap();
    register(&mesh, &unique("after"));
    fs::remove_file(filler).unwrap();
    mesh.restart(down).unwrap();
    agreed(&mesh);
    mesh.stop().unwrap();
}

#[test]
#[cfg_attr(missing = "mounts", ignore = "needs mounts")]
fn three_full_disks_stop_mutations_and_not_reads_until_there_is_space() {
    if !on_a_small_disk(
        "storage::full_disks::three_full_disks_stop_mutations_and_not_reads_until_there_is_space",
        768 * MIB,
    ) {
        return;
    }
    let mesh = Mesh::start(low_disk_limits(&[])).unwrap();
    register(&mesh, "p1");
    let filler = fill(mesh.scratch(), "FILLER", SOFT / 2);
    until_alarms(&mesh, &[("NOSPACE", 1), ("NOSPACE", 2), ("NOSPACE", 3)]);
    let refused = mesh
        .mesh(["peers", "register", "p2", "--endpoint", "127.0.0.1:9"])
        .expect_code(6)
        .unwrap();
    assert!(refused.stderr.contains("no_space"), "{refused:?}");
    let answer = admin(&mesh).send("POST", "/meshkit/peers", &registration("p3"));
    assert_eq!(answer.status, 507, "{}", answer.text);
    for node in mesh.ids() {
        mesh.mesh_at(node, ["peers", "get", "p1"]).unwrap().ok().unwrap();
        mesh.mesh_at(node, ["peers", "get", "p2"])
            .unwrap()
            .expect_code(1)
            .unwrap();
    }

    fs::remove_file(filler).unwrap();
    until_alarms(&mesh, &[]);
    register(&mesh, "p2");
    agreed(&mesh);
    mesh.stop().unwrap();
}

/// This takes over a minute, because younger history cannot be compacted.
#[test]
#[cfg_attr(missing = "mounts", ignore = "needs mounts")]
fn history_that_fills_the_disk_is_forecast_and_compaction_returns_its_space() {
    let name = "storage::full_disks::history_that_fills_the_disk_is_forecast_and_compaction_returns_its_space";
    if !on_a_small_disk(name, 256 * MIB) {
        return;
    }
    let small = low_disk_limits(&[
        ("STORAGE__DISK_SOFT_BYTES", 24 * MIB),
        ("STORAGE__DISK_HARD_BYTES", 4 * MIB),
        ("STORAGE__BALLAST_BYTES", MIB),
        ("STORAGE__STATE_FLUSH_INTERVAL_MS", 100),
        ("RETENTION__AUDIT_CHECKPOINT_INTERVAL_MS", 100),
        ("RETENTION__INITIAL_HISTORY_MS", 90 * 86_400_000),
    ]);
    let mesh = Mesh::start(Options { nodes: 1, ..small }).unwrap();
    let run = |line: &str| mesh.mesh(line.split(' ')).ok().unwrap().stdout;
    assert!(run("config get retention.history_archived").contains("90d"));
    run("config set retention.idempotency_key=1m --yes");
    write_large_history(&mesh);
    wait_until(SOON, "a forecast", || {
        register(&mesh, &unique("flush"));
        run("status").contains("the history fills the disk of node 1 within")
    })
    .unwrap();
    let written = Instant::now();

    // A compaction of RocksDB that ends after the filler was sized frees its input, and the disk is no longer low.
    wait_until(SOON, "the disk to stay low", || {
        if free_bytes(mesh.scratch()) > 23 * MIB {
            fill(mesh.scratch(), &unique("filler"), 23 * MIB);
        }
        !alarms(&mesh).is_empty()
    })
    .unwrap();
    until_alarms(&mesh, &[("NOSPACE", 1)]);
    until_unhealthy(&mesh, &["NOSPACE"]);
    std::thread::sleep(Duration::from_secs(61).saturating_sub(written.elapsed()));
    run("config set retention.history=1m --yes");
    run("history compact --keep 2m --yes");
    until_alarms(&mesh, &[]);
    register(&mesh, "p1");
    run("status");
    verify_audit(&mesh);
}

/// Writes about 15 MiB of history that compresses poorly.
fn write_large_history(mesh: &Mesh) {
    register(mesh, "large");
    let sdk = client(mesh, "operate");
    for _ in 0..1_200 {
        let noise = || {
            (0..12)
                .map(|n| format!("{:016x}", RandomState::new().hash_one(n)))
                .collect()
        };
        let patch = PatchPeerRequest {
            id: "large".to_owned(),
            metadata: (0..40).map(|key| (format!("k{key}"), noise())).collect(),
            ..Default::default()
        };
        wait(sdk.patch_peer(patch)).unwrap();
    }
}

#[test]
fn the_leader_shows_clocks_and_every_node_its_disk() {
    let mesh = Mesh::start(low_disk_limits(&[])).unwrap();
    let lead = leader(&mesh);
    let offsets = |node| {
        let text = metrics_of(&mesh, node);
        let value = |line: &str| line.split_once("} ").map(|(_, value)| value.parse::<f64>().unwrap());
        let lines = text
            .lines()
            .filter(|line| line.starts_with("meshkit_clock_offset_seconds{"));
        lines.filter_map(value).collect::<Vec<_>>()
    };
    wait_until(SOON, "three clocks", || offsets(lead).len() == 3).unwrap();
    // All nodes share this machine's clock.
    assert!(
        offsets(lead).iter().all(|offset| offset.abs() < 1.0),
        "{:?}",
        offsets(lead)
    );
    for node in mesh.ids() {
        let text = metrics_of(&mesh, node);
        let free = text
            .lines()
            .find_map(|line| line.strip_prefix("meshkit_disk_free_bytes "));
        assert!(free.is_some_and(|free| free.parse::<u64>().unwrap() > SOFT), "{text}");
        assert!(has_metric(&mesh, node, &format!("meshkit_disk_mark_bytes {SOFT}")));
    }
    let none = mesh.mesh(["alarms", "disarm", "1", "CLOCK"]).expect_code(1).unwrap();
    assert!(none.stderr.contains("not_found"), "{none:?}");
    let unknown = mesh.mesh(["alarms", "disarm", "1", "SMOKE"]).expect_code(2).unwrap();
    assert!(unknown.stderr.contains("NOSPACE, CORRUPT, CLOCK"), "{unknown:?}");
    mesh.stop().unwrap();
}
