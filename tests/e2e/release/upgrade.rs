//! Rolling upgrades from the latest release, with the runbook's commands. Released and current nodes run
//! together under load, with equal digests. Each `mesh` drives the other version's nodes. A downgrade works until `mesh
//! upgrade finalize`, and is refused afterwards.
//!
//! Every test that needs the release's programs is in this module, because only the long run builds them.

mod clients;
mod forwarding;
mod regions;
mod stored_data;
mod unfinalized;
mod versions;

use std::{ffi::OsStr, fs, path::Path, time::Duration};

use api_client::Client;
use harness::{
    Mesh, Options, Output, Programs, SOON,
    api::{
        audit::verify_audit,
        clients::{builder, caller, wait},
        load::Load,
        nodes::{admin, agreed, follower, leader},
        purging::{log_index, write_until_purged},
        records::{peer_request, register, registration, unique},
        wire::Wire,
    },
    operator::{
        members::{caught_up, invite, promote, shrink},
        restarts::stop_node,
        rotation::rekey,
        runbooks::steps_of,
        shell::sh,
    },
    presets::short_logs,
    wait_until,
};
use proto::v1::{GetPeerRequest, PatchPeerRequest};
use serde_json::{Value, json};

use self::versions::{
    MESH, NEW, NEW_LEVEL, OLD, OLD_LEVEL, TODAY, released_mesh_verifies_the_trail, replaced, run, upgrade,
};
use super::includes;

const RUNBOOK: &str = "operating/upgrade.md";

/// Returns the commands of one step.
fn step(heading: &str) -> Vec<String> {
    let steps = steps_of(RUNBOOK);
    let headings = ["Before you begin", "One node after the other", "Finalize"];
    let found: Vec<_> = steps.iter().map(|(heading, _)| heading.as_str()).collect();
    assert_eq!(found, headings, "{RUNBOOK} has steps that nothing plays, or lacks some");
    let (_, commands) = steps.into_iter().find(|(found, _)| found == heading).unwrap();
    commands
}

/// Runs a command of the runbook as admin, with `node` for `$n`.
fn typed(mesh: &Mesh, node: u64, command: &str) -> Output {
    let line = command.replace("https://HOST$n:7401", &mesh.node(node).unwrap().api);
    sh(mesh, mesh.scratch(), &line, &[])
}

/// Starts a node with the released program, which must exit with code 3 and log `why`. Returns its log.
fn refuses_to_run(mesh: &mut Mesh, node: u64, why: &str) -> String {
    let log = mesh.node(node).unwrap().log.clone();
    let before = fs::read_to_string(&log).unwrap().len();
    mesh.restart_as(node, Programs::RELEASED_NODE).unwrap();
    let status = mesh.wait_for_exit(node, SOON).unwrap().unwrap();
    let said = fs::read_to_string(&log).unwrap()[before..].to_owned();
    assert_eq!(status.code(), Some(3), "{said}");
    assert!(
        said.contains(why) && said.contains(&format!(" up to {OLD_LEVEL}")),
        "the reason is missing: {said}"
    );
    said
}

/// Asserts that `mesh upgrade finalize --yes` is refused with `code`, and returns the `detail`.
fn finalize_refused(mesh: &Mesh, code: &str, more: &[&str]) -> String {
    let line = ["upgrade", "finalize", "--yes", "-o", "json"];
    let output = mesh.mesh(line.iter().chain(more)).expect_code(6).unwrap();
    let problem: Value = serde_json::from_str(&output.stderr).unwrap_or_else(|error| panic!("{error}: {output:?}"));
    assert_eq!(problem["code"], code, "{problem}");
    problem["detail"].as_str().unwrap().to_owned()
}

/// At the released feature level, every released feature works with either `mesh`.
fn works_as_released(mesh: &Mesh) {
    assert_eq!(upgrade(mesh)["featureLevel"], OLD_LEVEL);
    std::thread::scope(|both| {
        for program in [Programs::RELEASED_MESH, MESH] {
            both.spawn(move || everyday(mesh, program));
        }
    });
    released_mesh_verifies_the_trail(mesh);
    // Nodes of either version forward requests to a leader of either version.
    let leads = leader(mesh);
    for node in mesh.ids().into_iter().filter(|node| *node != leads) {
        let forwarding = caller(mesh, node, Wire::H2, "operate").with("mesh-route", "forward");
        forwarding.call("RegisterPeer", registration(&unique("carried"))).ok();
    }
    // Scripts read the JSON, so today's output must contain all of the release's.
    for line in ["clusters get dev-1", "config list", "upgrade status"] {
        let json = |program| {
            let shown = mesh.run_as(program, "admin", line.split(' ').chain(["-o", "json"]));
            shown.ok().unwrap().json().unwrap()
        };
        let (released, today) = (json(Programs::RELEASED_MESH), json(MESH));
        assert!(includes(&today, &released), "{line}: {today}\nwas {released}");
    }
}

/// Runs the everyday commands with one of the two `mesh` programs.
fn everyday(mesh: &Mesh, program: &str) {
    let run = |line: &str| mesh.run_as(program, "admin", line.split(' ')).ok().unwrap();
    let json = |line: &str| run(&format!("{line} -o json")).json().unwrap();
    let (peer, holder, space) = (unique("daily"), unique("holder"), unique("space"));
    for (id, of) in [(&peer, "nothing"), (&holder, space.as_str())] {
        let line = format!("peers register {id} --endpoint 10.0.0.1:8443 --zone a --label of={of}");
        assert_eq!(json(&line)["status"], "ACTIVE");
    }
    run(&format!("peers label {peer} tier=gold"));
    let cordoned = json(&format!("peers cordon {peer} --reason fan --ticket OPS-1"));
    assert_eq!(cordoned["statusReason"], "fan", "{cordoned}");
    run(&format!("peers uncordon {peer}"));
    run(&format!("peers drain {peer} --yes --wait --timeout 30s"));
    assert_eq!(json(&format!("peers get {peer}"))["status"], "DRAINED");
    run(&format!("peers undrain {peer}"));

    run(&format!(
        "namespaces create {space} --shards 4 --selector of={space} --wait --timeout 30s"
    ));
    let owned = json(&format!("shards list --namespace {space} --owner {holder}"));
    assert_eq!(owned["items"].as_array().unwrap().len(), 4, "{owned}");
    assert_eq!(json(&format!("shards locate {space} customer-17"))["owner"], *holder);
    run(&format!("shards pause {space}/1"));
    run(&format!("shards resume {space}/1"));
    run(&format!("namespaces delete {space} --force --confirm {space}"));

    run("config set limits.peers=20000 --yes");
    assert_eq!(json("config get limits.peers")["value"], 20_000);
    run(&format!("peers deregister {peer} --yes"));
    let trail = json(&format!("audit list --target peer/{peer}"));
    assert_eq!(trail["items"][0]["action"], "peers.deregister", "{trail}");
    for line in ["status", "operations list", "history show", "watch --snapshot --for 1s"] {
        run(line);
    }
    // Each program verifies the trail, the export and the backup that it received.
    run("audit verify");
    run(&format!("audit export {peer}.jsonl"));
    run(&format!("audit verify --file {peer}.jsonl"));
    run(&format!("backup save {peer}.backup"));
    run(&format!("backup verify {peer}.backup"));
}

/// Pauses the load, and asserts that all nodes have the same state at one revision.
fn same(mesh: &Mesh, load: &Load) {
    load.paused(|| agreed(mesh));
}

/// Starts four callers: one that runs the released `mesh`, and three SDK clients.
///
/// Each writes a label of its own peer and reads it back. The read must return the last acknowledged value.
fn start_load(mesh: &Mesh) -> Load {
    let own_peer = || register(mesh, &unique("loaded")).id;
    let mut load = Load::default();
    let (own, programs, context) = (own_peer(), mesh.programs().clone(), mesh.context("operate"));
    // Running a program costs more than an SDK call, so this caller pauses longer.
    load.add(Duration::from_millis(100), move |round| {
        round_by_released_mesh(&own, &programs, &context, round)
    });
    for _ in 0..3 {
        let (own, sdk) = (own_peer(), builder(mesh, "operate").timeout(SOON).build().unwrap());
        load.add(Duration::from_millis(20), move |round| {
            wait(round_by_sdk(&own, &sdk, round))
        });
    }
    load
}

#[track_caller]
fn goes_on(load: &Load, rounds: u64) {
    load.completes(rounds, 4 * SOON, "writes and reads");
}

fn round_by_released_mesh(own: &str, programs: &Programs, context: &Path, round: u64) -> Result<(), String> {
    let run = |line: String| {
        let environment = [
            ("MESH_CONTEXT", context.as_os_str()),
            ("MESH_TIMEOUT", OsStr::new("30s")),
        ];
        let output = programs.run(Programs::RELEASED_MESH, line.split(' '), &environment, Path::new("."));
        output.ok().map_err(|error| error.to_string())
    };
    run(format!("peers label {own} round={round}"))?;
    let read = run(format!("peers get {own} -o json"))?;
    let read = read.json().map_err(|error| error.to_string())?;
    match read["labels"]["round"].as_str() {
        Some(found) if found == round.to_string() => Ok(()),
        found => Err(format!("read {found:?} after {round} was acknowledged")),
    }
}

async fn round_by_sdk(own: &str, client: &Client, round: u64) -> Result<(), String> {
    let said = |error: api_client::Error| error.to_string();
    if round.is_multiple_of(10) {
        let request = peer_request(&unique("meanwhile"));
        client.register_peer(request).await.map_err(said)?;
    }
    let request = PatchPeerRequest {
        id: own.to_owned(),
        labels: [("round".to_owned(), round.to_string())].into(),
        ..PatchPeerRequest::default()
    };
    client.patch_peer(request).await.map_err(said)?;
    let id = own.to_owned();
    let read = client.get_peer(GetPeerRequest { id }).await.map_err(said)?.message;
    match read.labels.get("round") {
        Some(found) if *found == round.to_string() => Ok(()),
        found => Err(format!("read {found:?} after {round} was acknowledged")),
    }
}

/// A node is down while the feature level is raised, for so long that it needs a snapshot.
#[test]
#[cfg_attr(missing = "released", ignore = "needs released")]
fn the_released_program_does_not_take_a_newer_snapshot() {
    let mut mesh = Mesh::start_as(short_logs(&[]), Programs::RELEASED_NODE).unwrap();
    for node in mesh.ids() {
        replaced(&mut mesh, node, TODAY);
    }
    run(&mesh, [NEW; 3]);
    agreed(&mesh);
    let away = follower(&mesh);
    stop_node(&mut mesh, away);
    mesh.mesh(["upgrade", "finalize", "--yes"]).ok().unwrap();
    let others: Vec<_> = mesh.ids().into_iter().filter(|node| *node != away).collect();
    write_until_purged(&mesh, &others, log_index(&mesh, leader(&mesh), "last"));
    let said = refuses_to_run(&mut mesh, away, &format!("the mesh is at feature level {NEW_LEVEL}"));
    assert!(said.contains("a snapshot begins"), "it came from the log: {said}");
    // Its data is unharmed, and today's program continues from it.
    mesh.restart(away).unwrap();
    mesh.wait_ready(away, SOON).unwrap();
    agreed(&mesh);
    mesh.stop().unwrap();
}

#[test]
#[cfg_attr(missing = "released", ignore = "needs released")]
fn rolling_upgrade_works_under_load_and_finalizing_prevents_downgrade() {
    let mut mesh = Mesh::start_as(Options::default(), Programs::RELEASED_NODE).unwrap();
    for command in step("Before you begin") {
        typed(&mesh, 1, &command).ok().unwrap();
    }
    run(&mesh, [OLD; 3]);
    works_as_released(&mesh);
    let load = start_load(&mesh);
    goes_on(&load, 10);
    joins_and_leaves(&mut mesh, &load, 4, TODAY);

    rolled(&mut mesh, &load);
    downgrade_and_upgrade_again(&mut mesh, &load);
    all_rolled_back_and_upgraded_again(&mut mesh, &load);
    let away = finalized_without_one(&mut mesh, &load);
    the_released_program_stays_out(&mut mesh, &load, away);

    same(&mesh, &load);
    let rounds = load.end();
    assert!(rounds >= 150, "only {rounds} rounds were under way");
    everyday(&mesh, MESH);
    verify_audit(&mesh);
    mesh.stop().unwrap();
}

/// A node joins a cluster of the other release, becomes a voter, and is removed again.
fn joins_and_leaves(mesh: &mut Mesh, load: &Load, node: u64, program: &str) {
    mesh.new_node(node).unwrap();
    let token = invite(mesh, node);
    mesh.join_as(node, &token, program).unwrap();
    caught_up(mesh, node);
    promote(mesh, node);
    goes_on(load, 5);
    same(mesh, load);
    shrink(mesh, node);
    mesh.remove_node(node).unwrap();
}

/// Upgrades one node at a time by the runbook, the leader last.
fn rolled(mesh: &mut Mesh, load: &Load) {
    let first = leader(mesh);
    let mut order: Vec<_> = mesh.ids().into_iter().filter(|node| *node != first).collect();
    order.push(first);
    let mut versions = [OLD; 3];
    for node in order {
        for command in step("One node after the other") {
            if command.starts_with("systemctl restart ") {
                stop_node(mesh, node);
                // Keys may be replaced meanwhile, in any order.
                rekey(mesh, node);
                mesh.restart(node).unwrap();
            } else {
                typed(mesh, node, &command).ok().unwrap();
            }
        }
        versions[usize::try_from(node).unwrap() - 1] = NEW;
        run(mesh, versions);
        goes_on(load, 5);
        same(mesh, load);
        // Tests with one upgraded node and with all. Two upgraded nodes are not a new combination.
        if versions.iter().filter(|version| **version == NEW).count() != 2 {
            works_as_released(mesh);
        }
        if versions.contains(&OLD) {
            // The rejection is logged, so nodes of both versions must hash the same text.
            finalize_refused(mesh, "feature_level_unknown", &["--to", "1"]);
            let detail = finalize_refused(mesh, "upgrade_incomplete", &[]);
            for (node, version) in (1..).zip(versions) {
                let listed = detail.contains(&format!("node {node} runs {OLD}"));
                assert_eq!(listed, version == OLD, "node {node} runs {version}: {detail}");
            }
        }
        assert_eq!(upgrade(mesh)["blockers"] == json!([]), !versions.contains(&OLD));
    }
    // Without a terminal, finalizing needs `--yes`.
    let asks = mesh.mesh(["upgrade", "finalize"]).expect_code(6).unwrap();
    assert!(
        asks.stderr.contains("cannot be undone") && asks.stderr.contains("--yes"),
        "{asks:?}"
    );
    finalize_refused(mesh, "feature_level_unknown", &["--to", "9"]);
}

/// Before the upgrade is finalized, a node is downgraded, becomes the leader, and is upgraded again.
fn downgrade_and_upgrade_again(mesh: &mut Mesh, load: &Load) {
    let back = follower(mesh);
    replaced(mesh, back, Programs::RELEASED_NODE);
    let mut versions = [NEW; 3];
    versions[usize::try_from(back).unwrap() - 1] = OLD;
    run(mesh, versions);
    let detail = finalize_refused(mesh, "upgrade_incomplete", &[]);
    assert!(detail.contains(&format!("node {back} runs {OLD}")), "{detail}");
    goes_on(load, 5);
    same(mesh, load);
    joins_and_leaves(mesh, load, 5, Programs::RELEASED_NODE);
    let transfer = || admin(mesh).call("TransferLeadership", json!({ "to": back }));
    wait_until(SOON, "the released program to lead", || {
        transfer().is_ok() && leader(mesh) == back
    })
    .unwrap();
    goes_on(load, 5);
    same(mesh, load);
    works_as_released(mesh);
    finalize_refused(mesh, "upgrade_incomplete", &[]);
    replaced(mesh, back, TODAY);
    run(mesh, [NEW; 3]);
    goes_on(load, 5);
    same(mesh, load);
}

/// Every node returns to the release, the leader first. So the release reads a vote and a log that today's leader
/// wrote, and elects a leader among nodes of both versions.
fn all_rolled_back_and_upgraded_again(mesh: &mut Mesh, load: &Load) {
    for (program, version) in [(Programs::RELEASED_NODE, OLD), (TODAY, NEW)] {
        let (first, mut order) = (leader(mesh), mesh.ids());
        order.sort_by_key(|node| *node != first);
        for node in order {
            replaced(mesh, node, program);
            goes_on(load, 3);
        }
        run(mesh, [version; 3]);
        same(mesh, load);
    }
}

/// Finalizes by the runbook while one node is down that has reported support for the new level. Returns that node.
fn finalized_without_one(mesh: &mut Mesh, load: &Load) -> u64 {
    let away = follower(mesh);
    stop_node(mesh, away);
    for command in step("Finalize") {
        let output = typed(mesh, 1, &command);
        if output.code == Some(6) && output.stderr.contains("--yes") {
            assert!(output.stderr.contains("cannot be undone"), "{output:?}");
            assert_eq!(upgrade(mesh)["featureLevel"], OLD_LEVEL, "it was not confirmed");
            typed(mesh, 1, &format!("{command} --yes")).ok().unwrap();
        } else {
            let output = output.ok().unwrap();
            assert!(!output.stdout.trim().is_empty(), "{output:?}");
        }
    }
    let now = upgrade(mesh);
    assert_eq!(now["featureLevel"], NEW_LEVEL, "{now}");
    // Finalizing again changes nothing.
    let again = mesh.mesh(["upgrade", "finalize", "--yes", "-o", "json"]).ok().unwrap();
    assert_eq!(again.json().unwrap()["featureLevel"], NEW_LEVEL);
    goes_on(load, 5);
    away
}

/// The released program finds the higher level in the replicated log or in its own data, and exits.
fn the_released_program_stays_out(mesh: &mut Mesh, load: &Load, away: u64) {
    // This node's data has the old level. The raise arrives in the log.
    refuses_to_run(mesh, away, &format!("raised to feature level {NEW_LEVEL}"));
    goes_on(load, 5);
    mesh.restart(away).unwrap();
    mesh.wait_ready(away, SOON).unwrap();
    same(mesh, load);

    // This node's data has the new level.
    let other = mesh.ids().into_iter().find(|node| *node != away).unwrap();
    stop_node(mesh, other);
    refuses_to_run(mesh, other, &format!("the mesh is at feature level {NEW_LEVEL}"));
    goes_on(load, 5);
    mesh.restart(other).unwrap();
    mesh.wait_ready(other, SOON).unwrap();
    goes_on(load, 5);
    same(mesh, load);
    assert_eq!(upgrade(mesh)["featureLevel"], NEW_LEVEL);
}

/// A test that needs the released programs never passes without them.
#[test]
#[cfg_attr(missing = "released", ignore = "needs released")]
fn released_programs_report_their_version() {
    let programs = Programs::find().unwrap();
    programs.check_released().unwrap();
    for (program, says) in [
        (TODAY, format!("meshkit-node {NEW}")),
        (MESH, format!("mesh {NEW}")),
        (Programs::RELEASED_NODE, format!("meshkit-node {OLD}")),
        (Programs::RELEASED_MESH, format!("mesh {OLD}")),
    ] {
        let told = programs.run(program, ["--version"], &[], Path::new(".")).ok().unwrap();
        // A packaged program adds its commit in brackets.
        assert_eq!(told.stdout.trim().split(" (").next().unwrap(), says);
    }
    let empty = tempfile::tempdir().unwrap();
    let missing = Programs::in_directory(empty.path())
        .check_released()
        .unwrap_err()
        .to_string();
    assert!(missing.contains("scripts/released.sh"), "{missing}");
}
