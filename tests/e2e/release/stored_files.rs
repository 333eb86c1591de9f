//! Today's programs read and continue from all files of each release. These are data directories, a backup, an
//! audit export, tokens, cursors, a shard map, configuration and keys. The release's own programs made the files
//! (`scripts/fixtures.py`).

mod databases;
mod fixed_addresses;
mod fleet;
mod outages;
mod regions;
mod rules;

use std::{collections::BTreeMap, fs, path::PathBuf};

use api_client::shards::{Options, ShardMap};
use harness::{
    Mesh, Programs, SOON,
    api::{
        audit::verify_audit,
        clients::{caller, client},
        nodes::agreed,
        sse,
        wire::{Caller, Wire},
    },
    wait_until,
};
use serde_json::Value;
use statemachine::{
    self as sm, ClusterId, FEATURE_LEVEL,
    backup::{Encoder, Header, Row, TABLES},
    record::{Overrides, PeerSpec},
};

use super::{
    FIFTH, FOURTH, LATEST, RELEASED_MESH_ID, Release, SECOND, for_each_release, includes,
    level_is_raised_only_as_needed, lists_are_kept, manifest_changes_nothing,
    one_node::{CLUSTER, equals, released, restored, start, stop},
};

for_each_release!(
    a_killed_nodes_log_replays_to_the_same_state,
    a_stopped_nodes_directory_is_opened,
    a_backup_is_verified_and_restored,
    an_export_of_the_trail_is_verified,
    a_configuration_with_every_key_is_read,
);

fn joined(path: &str, name: &str, value: &str) -> String {
    let value: String = value.bytes().map(|byte| format!("%{byte:02X}")).collect();
    let separator = if path.contains('?') { '&' } else { '?' };
    format!("/meshkit/{path}{separator}{name}={value}")
}

/// Cursors and watch tokens of the release still work, and return what the release's own nodes returned.
fn cursors_and_tokens_resume(release: Release, mesh: &Mesh) {
    let at = caller(mesh, 1, Wire::H2, "admin");
    let positions: Value = serde_json::from_str(&release.text("positions.json")).unwrap();
    for cursor in positions["cursors"].as_array().unwrap() {
        let path = cursor["path"].as_str().unwrap();
        let page = at.get(&joined(path, "cursor", cursor["cursor"].as_str().unwrap())).ok();
        let (found, wanted) = (&page.json["items"], &cursor["items"]);
        assert!(includes(found, wanted), "{path}: {found}\nnot {wanted}");
    }
    // Runs the watches in parallel, because each lasts for its whole timeout.
    std::thread::scope(|all| {
        for token in positions["tokens"].as_array().unwrap() {
            all.spawn(|| watch_resumes(&at, token));
        }
    });
}

/// A watch with a token of the release begins with the events that the release's own node sent.
fn watch_resumes(at: &Caller, token: &Value) {
    let path = token["path"].as_str().unwrap();
    let wanted = token["events"].as_array().unwrap();
    let resumed = joined(path, "token", token["token"].as_str().unwrap());
    let events = watched(at, &resumed, wanted.len());
    for (found, wanted) in events.iter().zip(wanted) {
        assert!(includes(found, wanted), "{path}: {found}\nnot {wanted}");
    }
}

/// Returns the first units or records of a watch, as `[event, data]`.
fn watched(at: &Caller, path: &str, count: usize) -> Vec<Value> {
    let mut said = String::new();
    // A watch lasts for its whole timeout. The short one is nearly always enough.
    for lasts in ["3s", "20s"] {
        let at = at
            .clone()
            .with("mesh-timeout", lasts)
            .with("accept", "text/event-stream");
        let reply = at.get(path);
        let mut events = Vec::new();
        for event in sse::events(&reply.text).filter(|event| matches!(event.name(), "unit" | "record")) {
            let data: Value = serde_json::from_str(event.data()).unwrap();
            events.push(serde_json::json!([event.name(), data]));
        }
        if events.len() >= count {
            return events;
        }
        said = format!("{} of {count}: {reply:?}", events.len());
    }
    panic!("{path} brought {said}")
}

/// The node was killed before it flushed any state, so today's program replays every command. The records are compared
/// before and after the upgrade is finalized.
fn a_killed_nodes_log_replays_to_the_same_state(release: Release) {
    let mut mesh = released(release, "killed");
    start(&mut mesh);
    level_is_raised_only_as_needed(release, |line| mesh.mesh(line.split(' ')));
    equals(release, &mesh, "killed.backup");
    cursors_and_tokens_resume(release, &mesh);
    records_are_kept(release, &mesh);
    shard_map_resumes(release, &mesh);

    mesh.mesh(["upgrade", "finalize", "--yes"]).ok().unwrap();
    stop(&mut mesh);
    start(&mut mesh);
    records_are_kept(release, &mesh);
    verify_audit(&mesh);
    mesh.stop().unwrap();
}

/// Compares the plans, policies, joined peers, revocations, rules and settings that the release has had.
fn records_are_kept(release: Release, mesh: &Mesh) {
    let run = |line: &str| mesh.mesh(line.split(' '));
    if release.level >= SECOND.level {
        lists_are_kept(&serde_json::from_str(&release.text("lists.json")).unwrap(), run);
    }
    if release.level >= FOURTH.level {
        manifest_changes_nothing(&release.text("manifest.yaml"), mesh.scratch(), run);
    }
    if release.level >= FIFTH.level {
        rules::are_in_force(release, mesh);
    }
}

/// A router serves from its cached map before it contacts the mesh, and updates the map from its token.
fn shard_map_resumes(release: Release, mesh: &Mesh) {
    let file = mesh.scratch().join("shards.map");
    fs::write(&file, release.unpacked("shards.map")).unwrap();
    let options = Options {
        cache: Some(file),
        ..Options::default()
    };
    // On one thread, the map's task cannot update the map before the cached revision is read.
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    runtime.unwrap().block_on(async {
        let map = ShardMap::start(&client(mesh, "observe"), options).await;
        let standing = map.standing();
        assert_eq!(standing.cache_refused, None);
        assert!(standing.revision > 0, "{standing:?}");
        assert!(map.locate("kept", b"customer-17").is_ok());
        map.wait(SOON).await.unwrap();
        let now = map.standing();
        assert!(now.confirmed && now.revision > standing.revision, "{now:?}");
        assert_eq!(now.refused_older, 0, "{now:?}");
        // The file of the first release has no endpoints.
        assert_eq!(
            map.locate("kept", b"customer-17").unwrap().endpoints(),
            ["10.0.0.1:8443"]
        );
        map.close().await;
    });
}

/// The directory is from a graceful stop, after a quorum recovery, with a pending invitation.
fn a_stopped_nodes_directory_is_opened(release: Release) {
    let mut mesh = released(release, "stopped");
    let trail = |mesh: &Mesh| {
        let files = fs::read_dir(mesh.node(1).unwrap().data.join("audit")).unwrap();
        let mut files: Vec<PathBuf> = files.map(|file| file.unwrap().path()).collect();
        files.sort();
        files
            .iter()
            .map(|file| fs::read_to_string(file).unwrap())
            .collect::<String>()
    };
    let written = trail(&mesh);
    assert!(written.lines().count() > 100);
    start(&mut mesh);
    level_is_raised_only_as_needed(release, |line| mesh.mesh(line.split(' ')));
    equals(release, &mesh, "mesh.backup");
    context_file_is_read(&mesh);
    cursors_and_tokens_resume(release, &mesh);
    let checkpoint = mesh.scratch().join("checkpoint.json");
    fs::write(&checkpoint, release.unpacked("checkpoint.json")).unwrap();
    let checkpoint = checkpoint.to_str().unwrap().to_owned();
    mesh.mesh(["audit", "verify", "--checkpoint", &checkpoint])
        .ok()
        .unwrap();
    let recovered = mesh
        .mesh(["audit", "list", "--action", "mesh.recover", "-o", "json"])
        .ok()
        .unwrap();
    assert_eq!(recovered.json().unwrap()["items"].as_array().unwrap().len(), 1);

    // The node's audit files continue without a gap, and the mesh is raised to today's feature level.
    mesh.mesh(["peers", "register", "today", "--endpoint", "10.0.0.1:8443"])
        .ok()
        .unwrap();
    let plan = |mesh: &Mesh| caller(mesh, 1, Wire::H2, "operate").call("CreateRebalancePlan", serde_json::json!({}));
    wait_until(SOON, "a plan for the released shards", || plan(&mesh).is_ok()).unwrap();
    mesh.mesh(["upgrade", "finalize", "--yes"]).ok().unwrap();
    let level = mesh
        .mesh(["upgrade", "status", "-o", "json"])
        .ok()
        .unwrap()
        .json()
        .unwrap();
    assert_eq!(level["featureLevel"], FEATURE_LEVEL);
    wait_until(SOON, "the node's own trail", || trail(&mesh).contains("peer/today")).unwrap();
    assert!(trail(&mesh).starts_with(&written) && !trail(&mesh)[written.len()..].contains("\"gap\""));
    stop(&mut mesh);
    start(&mut mesh);
    agreed(&mesh);
    verify_audit(&mesh);
    mesh.stop().unwrap();
}

/// The node listens on another port than the release's context names, so a variable replaces its endpoints.
fn context_file_is_read(mesh: &Mesh) {
    let (home, api) = (mesh.scratch(), &mesh.node(1).unwrap().api);
    fs::write(home.join("admin.jwt"), &mesh.info().tokens.admin).unwrap();
    let context = home.join("context.toml");
    let environment = [("MESH_CONTEXT", context.as_os_str()), ("MESH_ENDPOINTS", api.as_ref())];
    for line in [["peers", "list"], ["context", "show"]] {
        mesh.programs().run("mesh", line, &environment, home).ok().unwrap();
    }
}

fn a_backup_is_verified_and_restored(release: Release) {
    let mesh = restored(release, &release.unpacked("mesh.backup"));
    level_is_raised_only_as_needed(release, |line| mesh.mesh(line.split(' ')));
    mesh.mesh(["backup", "verify", "mesh.backup"]).ok().unwrap();
    equals(release, &mesh, "mesh.backup");
    verify_audit(&mesh);
    mesh.stop().unwrap();
}

/// If a release renames or drops a setting, the stored value remains. It must be shown, not silently lost.
#[test]
fn settings_of_another_release_are_kept_shown_and_reset() {
    let (limit, rule) = ("limits.retired", "approvals.peers.retire");
    let settings = [(limit, 9), (rule, 2)].map(|(name, value)| (name.to_owned(), value));
    let mesh = restored(LATEST, &made(settings.into()));
    let log = || fs::read_to_string(&mesh.node(1).unwrap().log).unwrap();
    let set = || mesh.mesh(["config", "list", "--set", "-o", "json"]).ok().unwrap();
    let listed = set();
    for name in [limit, rule] {
        let items = listed.json().unwrap()["items"].as_array().unwrap().clone();
        let item = items.iter().find(|item| item["name"] == name).unwrap();
        assert_eq!(item["unit"], "unknown", "{item}");
        assert!(listed.stderr.contains(name), "{}", listed.stderr);
        let logged = wait_until(SOON, name, || log().contains(name));
        assert!(logged.is_ok(), "{}", log());
    }
    // The rule's action is unknown, so the rule applies to every action that can have one.
    let admin = caller(&mesh, 1, Wire::H2, "admin");
    let waits = |call: &str, request: Value| {
        let reply = admin.call(call, request);
        assert_eq!(
            (reply.status, reply.str("status")),
            (202, "PENDING_APPROVAL"),
            "{reply:?}"
        );
        reply.str("id").to_owned()
    };
    waits("DeregisterPeer", serde_json::json!({ "id": "p1" }));
    let id = waits(
        "PatchConfig",
        serde_json::json!({ "settings": { limit: null, rule: null } }),
    );
    mesh.mesh_as("admin2", ["approvals", "approve", &id, "--yes"])
        .ok()
        .unwrap();
    let left = set();
    assert_eq!(left.json().unwrap()["items"].as_array().unwrap().len(), 0, "{left:?}");
    let gone = mesh.mesh(["config", "history"]).ok().unwrap();
    assert!(gone.stdout.contains(limit), "{}", gone.stdout);
    mesh.stop().unwrap();
}

/// Builds the backup of a mesh with these settings and one peer.
fn made(settings: Overrides) -> Vec<u8> {
    let main = ClusterId::new(CLUSTER).unwrap();
    let init = sm::InitMesh {
        mesh: sm::MeshId::new(RELEASED_MESH_ID).unwrap(),
        cluster: main.clone(),
        timeline: sm::TimelineId(7),
        settings,
        feature_level: FEATURE_LEVEL,
    };
    let spec = PeerSpec {
        cluster: main.clone(),
        role: "worker".into(),
        region: "eu".into(),
        zone: "a".into(),
        endpoints: vec!["10.0.0.1:8443".into()],
        labels: Default::default(),
        metadata: Default::default(),
        weight: 100,
    };
    let id = sm::PeerId::new("p1").unwrap();
    let (mut state, mut rows) = (sm::State::default(), BTreeMap::new());
    for command in [sm::Command::from(init), sm::RegisterPeer { id, spec }.into()] {
        let proposal = sm::Proposal {
            stamp: sm::Stamp {
                mesh_time_ms: 1_000,
                wall_ms: 1_000,
            },
            origin: sm::Origin::default(),
            conditions: sm::Conditions::default(),
            command,
        };
        for row in sm::apply(&mut state, &sm::Entry::Command(Box::new(proposal))).rows {
            let value = row.value.unwrap();
            rows.insert((row.table, row.key), value);
        }
    }
    let (mut encoder, mut backup) = Encoder::begin(Header::of(&state, main, 1_000).unwrap());
    for table in TABLES {
        let rows = rows.iter().filter(|((of, _), _)| *of == table);
        let rows = rows.map(|((_, key), value)| Row::new(table, key.clone(), value.clone()).unwrap());
        backup.extend(encoder.encode_rows(rows.collect()));
    }
    backup.extend(encoder.finish().1);
    backup
}

fn an_export_of_the_trail_is_verified(release: Release) {
    let mesh = released(release, "stopped");
    for name in ["trail.jsonl", "checkpoint.json"] {
        fs::write(mesh.scratch().join(name), release.unpacked(name)).unwrap();
    }
    // The mesh does not run: the file, the CA and the kept checkpoint are enough.
    let verify = [
        "audit",
        "verify",
        "--file",
        "trail.jsonl",
        "--checkpoint",
        "checkpoint.json",
    ];
    let told = mesh.mesh(verify).ok().unwrap();
    assert!(!told.stdout.is_empty(), "{told:?}");
}

/// Reads the release's default node configuration.
fn a_configuration_with_every_key_is_read(release: Release) {
    let folder = release.folder(&["home"]);
    let home = folder.path();
    let config = home.join("all.toml");
    fs::write(&config, release.text("node.default.toml")).unwrap();
    let files = [
        ("CA_FILE", "ca.crt"),
        ("CERT_FILE", "node-1/node.crt"),
        ("KEY_FILE", "node-1/node.key"),
    ];
    let files = files.map(|(key, file)| (format!("MESHKIT_TLS__{key}"), home.join(file)));
    let mut environment: Vec<_> = files
        .iter()
        .map(|(key, file)| (key.as_str(), file.as_os_str()))
        .collect();
    environment.extend([
        ("MESHKIT_MESH__ID", RELEASED_MESH_ID.as_ref()),
        ("MESHKIT_MESH__CLUSTER", CLUSTER.as_ref()),
        ("MESHKIT_API__ADVERTISE", "127.0.0.1:7401".as_ref()),
        ("MESHKIT_RAFT__ADVERTISE", "127.0.0.1:7501".as_ref()),
    ]);
    let check = ["--check-config", "--config", config.to_str().unwrap()];
    let programs = Programs::find().unwrap();
    programs.run("meshkit-node", check, &environment, home).ok().unwrap();
}
