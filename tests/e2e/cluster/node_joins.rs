//! Invalid join tokens, learners that cannot be promoted, and voters that cannot be removed.

use std::{
    fs,
    path::{Path, PathBuf},
    thread,
    time::Duration,
};

use harness::{
    Mesh, Node, Options, SOON,
    api::{
        credentials::foreign_ca,
        nodes::{admin, agreed, follower, leader},
        records::{register, unique},
    },
    operator::members::{caught_up, invite, promote},
    presets::mesh_of_one,
    wait_until,
};
use rustix::process::Signal;
use serde_json::{Value, json};

/// Runs `join` for a prepared node, and returns its exit code and output.
fn joins(mesh: &Mesh, node: &Node, token: &Path) -> (Option<i32>, String) {
    let mut running = mesh.start_join(node, token).unwrap();
    let status = running.wait(SOON).unwrap();
    let said =
        fs::read_to_string(&node.log).unwrap() + &fs::read_to_string(node.config.with_file_name("join.out")).unwrap();
    (status.code(), said)
}

/// Writes a copy of a token with additional fields, as a later release may.
fn grown(token: &Path, more: Value) -> PathBuf {
    use base64::{Engine, prelude::BASE64_URL_SAFE_NO_PAD};
    let text = fs::read_to_string(token).unwrap();
    let mut said: Value = serde_json::from_slice(&BASE64_URL_SAFE_NO_PAD.decode(text.trim()).unwrap()).unwrap();
    said.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
    let grown = token.with_extension("grown");
    fs::write(&grown, BASE64_URL_SAFE_NO_PAD.encode(said.to_string())).unwrap();
    grown
}

#[test]
fn invitation_expires_and_recent_changes_are_listed_after_the_leader_of_an_idle_mesh_dies() {
    const QUIET: Duration = Duration::from_secs(10);
    let mut mesh = Mesh::start(Options::default()).unwrap();
    let token = mesh.scratch().join("token");
    let invite = [
        "members",
        "invite",
        "4",
        "--ttl",
        "8s",
        "--out",
        token.to_str().unwrap(),
    ];
    mesh.mesh(invite).ok().unwrap();

    thread::sleep(QUIET);
    mesh.kill(leader(&mesh)).unwrap();
    leader(&mesh);

    let node = mesh.prepare_node(4, &mesh.scratch().join("late")).unwrap();
    let (code, said) = joins(&mesh, &node, &token);
    assert!(
        code == Some(2) && said.contains("join_token_expired"),
        "{code:?} {said}"
    );

    mesh.mesh(["config", "set", "limits.peers=77"]).ok().unwrap();
    let recent = mesh.mesh(["audit", "list", "--from", "8s"]).ok().unwrap().stdout;
    assert!(recent.contains("config.set"), "{recent}");
}

#[test]
fn join_token_is_valid_once_for_one_node_until_it_expires() {
    let mut mesh = Mesh::start(Options::default()).unwrap();
    let mut place = 0;
    let mut elsewhere = |mesh: &Mesh, id: u64| {
        place += 1;
        mesh.prepare_node(id, &mesh.scratch().join(format!("elsewhere-{place}")))
            .unwrap()
    };

    // An invalid token, or another node's, is refused before any file is created or any node is contacted.
    let other = invite(&mesh, 5);
    let garbage = mesh.scratch().join("garbage");
    fs::write(&garbage, "not a token\n").unwrap();
    for token in [&other, &garbage, &mesh.scratch().join("missing")] {
        let node = elsewhere(&mesh, 4);
        let (code, said) = joins(&mesh, &node, token);
        assert_eq!(code, Some(2), "{said}");
        assert!(!node.data.exists(), "{said}");
    }
    let unknown = grown(&other, json!({ "learner": true, "crit": ["learner"] }));
    let node = elsewhere(&mesh, 5);
    let (code, said) = joins(&mesh, &node, &unknown);
    assert!(code == Some(2) && said.contains("`learner`"), "{code:?} {said}");
    assert!(!node.data.exists(), "{said}");
    // The bundle contains a CA that the cluster does not know. The node would trust that CA's nodes.
    let node = elsewhere(&mesh, 5);
    let bundle = fs::read_to_string(&mesh.info().ca).unwrap() + &fs::read_to_string(foreign_ca(&mesh).0).unwrap();
    let own = node.config.with_file_name("bundle.crt");
    fs::write(&own, bundle).unwrap();
    let text = fs::read_to_string(&node.config).unwrap();
    let text = text.replace(mesh.info().ca.to_str().unwrap(), own.to_str().unwrap());
    fs::write(&node.config, text).unwrap();
    let (code, said) = joins(&mesh, &node, &other);
    assert!(code == Some(2) && said.contains("fingerprint"), "{code:?} {said}");
    assert!(!node.data.exists(), "{said}");

    // A token expires by mesh time.
    let late = mesh.scratch().join("late");
    let (out, ttl) = (late.to_str().unwrap(), ["--ttl", "1s"]);
    mesh.mesh(["members", "invite", "7", "--out", out, ttl[0], ttl[1]])
        .ok()
        .unwrap();
    thread::sleep(Duration::from_millis(1_500));
    let node = elsewhere(&mesh, 7);
    let (code, said) = joins(&mesh, &node, &late);
    assert!(
        code == Some(2) && said.contains("join_token_expired"),
        "{code:?} {said}"
    );

    // A later invitation replaces an earlier one.
    let (first, second) = (invite(&mesh, 4), invite(&mesh, 4));
    let node = elsewhere(&mesh, 4);
    let (code, said) = joins(&mesh, &node, &first);
    assert!(
        code == Some(2) && said.contains("join_token_invalid"),
        "{code:?} {said}"
    );

    // A used token is refused for other nodes. The same node may reuse it, as after a crash.
    mesh.new_node(4).unwrap();
    mesh.join(4, &grown(&second, json!({ "region": "eu" }))).unwrap();
    caught_up(&mut mesh, 4);
    let (code, said) = joins(&mesh, &elsewhere(&mesh, 4), &second);
    assert!(code == Some(2) && said.contains("join_token_used"), "{code:?} {said}");
    mesh.kill(4).unwrap();
    fs::remove_dir_all(&mesh.node(4).unwrap().data).unwrap();
    mesh.join(4, &second).unwrap();
    caught_up(&mut mesh, 4);
    mesh.kill(4).unwrap();
    mesh.join(4, &second).unwrap();
    wait_until(SOON, "a member to say so", || {
        mesh.join_output(4).contains("is a member already")
    })
    .unwrap();
    caught_up(&mut mesh, 4);
    promote(&mesh, 4);
    agreed(&mesh);
    for log in mesh.ids().into_iter().map(|id| mesh.node(id).unwrap().log.clone()) {
        let token = fs::read_to_string(&second).unwrap();
        assert!(
            !fs::read_to_string(log).unwrap().contains(token.trim()),
            "a token was logged"
        );
    }
    mesh.stop().unwrap();
}

#[test]
fn unsafe_promotions_and_removals_are_refused() {
    let mut mesh = Mesh::start(Options::default()).unwrap();
    mesh.new_node(4).unwrap();
    let token = invite(&mesh, 4);
    mesh.join(4, &token).unwrap();
    caught_up(&mut mesh, 4);

    // A learner that lags more than `policy.learner_lag` cannot be promoted. A learner cannot lead.
    let patch = json!({ "settings": { "policy.learner_lag": 0 } });
    admin(&mesh).call("PatchConfig", patch).ok();
    mesh.signal(4, Signal::STOP).unwrap();
    for _ in 0..3 {
        register(&mesh, &unique("unseen"));
    }
    let refused = admin(&mesh).call("PromoteMember", json!({ "id": 4 }));
    let problem = refused.refused("learner_lagging");
    assert_eq!(problem.json["limit"], "0 entries", "{problem:?}");
    admin(&mesh)
        .call("TransferLeadership", json!({ "to": 4 }))
        .refused("not_a_voter");
    mesh.signal(4, Signal::CONT).unwrap();
    promote(&mesh, 4);
    agreed(&mesh);

    // A node id that is taken, and an unknown one.
    let other = json!({ "id": 4, "api": "127.0.0.1:1", "raft": "127.0.0.1:2" });
    admin(&mesh).call("AddMember", other).refused("member_exists");
    admin(&mesh)
        .call("InviteMember", json!({ "id": 4 }))
        .refused("member_exists");
    admin(&mesh)
        .call("PromoteMember", json!({ "id": 77 }))
        .refused("not_found");
    admin(&mesh)
        .call("RemoveMember", json!({ "id": 77 }))
        .refused("not_found");
    for bad in [json!({ "ttlMs": 10 }), json!({ "ttlMs": 604_800_001 })] {
        admin(&mesh).call("InviteMember", bad).refused("invalid_argument");
    }
    let bad = json!({ "id": 9, "api": "https://h:1", "raft": "127.0.0.1:2" });
    admin(&mesh).call("AddMember", bad).refused("invalid_argument");
    let next = admin(&mesh).call("InviteMember", json!({})).ok();
    assert_eq!(next.json["node"], 5, "{next:?}");

    // Three voters remain, and one follower is down. Removing the other follower would lose the quorum.
    admin(&mesh).call("RemoveMember", json!({ "id": follower(&mesh) })).ok();
    let removed = admin(&mesh).call("ListMembers", json!({})).ok().json["removed"][0]
        .as_u64()
        .unwrap();
    mesh.wait_for_exit(removed, SOON).unwrap();
    mesh.remove_node(removed).unwrap();
    let led = leader(&mesh);
    let others: Vec<u64> = mesh.ids().into_iter().filter(|node| *node != led).collect();
    mesh.kill(others[0]).unwrap();
    wait_until(SOON, "the leader to miss it", || {
        let members = admin(&mesh).call("ListMembers", json!({})).ok().json;
        let missed = |node: &Value| node["id"] == others[0] && node["role"] == "UNREACHABLE";
        members["items"].as_array().unwrap().iter().any(missed)
    })
    .unwrap();
    admin(&mesh)
        .call("RemoveMember", json!({ "id": others[1] }))
        .refused("quorum_at_risk");
    mesh.restart(others[0]).unwrap();
    mesh.wait_ready(others[0], SOON).unwrap();
    agreed(&mesh);
    mesh.stop().unwrap();
}

#[test]
fn the_last_voter_stays() {
    let mesh = mesh_of_one();
    for force in [false, true] {
        admin(&mesh)
            .call("RemoveMember", json!({ "id": 1, "force": force }))
            .refused("last_voter");
    }
    admin(&mesh)
        .call("TransferLeadership", json!({}))
        .refused("no_other_voter");
    register(&mesh, "still-served");
    mesh.stop().unwrap();
}
