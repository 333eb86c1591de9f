//! Requests at a cluster that is passive, empty, or without its lease.

use std::time::Duration;

use base64::{Engine as _, prelude::BASE64_URL_SAFE_NO_PAD};
use proto::methods;
use serde_json::{Value, json};
use statemachine::{ChangeVoters, SettleVoters};

use super::{DRY_RUN, FORWARD, LOCAL, commit, get, introduce, pair, peer, post, post_as, replicate, routing_of, set};
use crate::{
    presence::beat,
    revocations::{assert_revoked, revoke_alice},
    sessions::Browser,
    watches::Events,
    world::{ADMIN, World},
};

const CLUSTER_LOCAL: [&str; 6] = [
    "status",
    "members",
    "alarms",
    "replication",
    "replication/trail",
    "auth/can-i?what=mesh.read",
];

#[tokio::test]
async fn passive_names_the_active_cluster_and_serves_only_local_reads() {
    let (a, b) = pair(1, 3).await;
    a.register("p1").await;
    replicate(&a, &b).await;
    for answer in [
        b.at(b.follower_number(), ADMIN, "POST", "/meshkit/peers", Some(peer("p2")))
            .await,
        post(&b, "/meshkit/peers", &peer("p2"), &[LOCAL]).await,
        get(&b, "/meshkit/peers", &[]).await,
        get(&b, "/meshkit/peers:watch", &[]).await,
        get(&b, "/meshkit/presence", &[LOCAL]).await,
        beat(&b, "p1", json!({})).await,
    ] {
        let problem = answer.refused(503, "not_active");
        assert_eq!(problem["activeCluster"], "c1");
        assert_eq!(problem["endpoints"], json!(["https://c1-0:1", "https://c1-1:1"]));
    }
    let local = get(&b, "/meshkit/peers/p1", &[LOCAL]).await;
    assert_eq!(local.expect(200)["id"], "p1");
    assert_eq!(local.header("mesh-staleness-ms"), "40");
    assert_eq!(
        get(&a, "/meshkit/peers/p1", &[LOCAL]).await.header("mesh-staleness-ms"),
        ""
    );
    for path in CLUSTER_LOCAL {
        get(&b, &format!("/meshkit/{path}"), &[]).await.expect(200);
    }
    assert_eq!(get(&b, "/meshkit/status", &[]).await.json()["role"], "passive");
    for (world, role, status) in [
        (&a, "active", 200),
        (&a, "passive", 503),
        (&b, "active", 503),
        (&b, "passive", 200),
        (&b, "x", 400),
    ] {
        assert_eq!(
            get(world, &format!("/readyz?role={role}"), &[]).await.status,
            status,
            "{role}"
        );
    }
    let status = get(&b, "/meshkit/replication", &[]).await.json();
    for member in "id region role revision lagRevisions lagSeconds lagIsBound lastContact canTakeOver why".split(' ') {
        assert!(status["clusters"][0].get(member).is_some(), "{member}");
    }
}

#[tokio::test]
async fn unseeded_cluster_reports_on_itself_but_shows_no_mesh() {
    let b = World::one().await.second_region(1).await;
    introduce(&b).await;
    for path in CLUSTER_LOCAL {
        get(&b, &format!("/meshkit/{path}"), &[]).await.expect(200);
    }
    let problem = get(&b, "/meshkit/peers", &[LOCAL]).await.refused(503, "not_active");
    assert_eq!(problem["endpoints"], json!(["https://c1-1:1"]));
    let emergency = json!({ "emergency": true, "confirm": "c2" });
    post(&b, "/meshkit/clusters/c2:promote", &emergency, &[])
        .await
        .refused(503, "not_active");
}

#[tokio::test]
async fn routing_table_goes_to_authenticated_clients_with_another_version() {
    let (a, b) = pair(1, 1).await;
    let ask = [("mesh-routing", "0")];
    let table = routing_of(&b).await;
    assert_eq!((&*table.active, &*table.answered_by, table.epoch), ("c1", "c2", 1));
    assert_eq!(table.clusters[1].endpoints, ["https://c2-1:1"]);
    for answer in [
        get(&a, "/meshkit/peers", &[("mesh-routing", &table.version.to_string())]).await,
        get(&a, "/meshkit/peers", &[]).await,
        get(&a, "/livez", &ask).await,
        get(&World::one().await, "/meshkit/peers", &ask).await,
    ] {
        assert_eq!((answer.status.as_u16(), answer.header("mesh-routing-bin")), (200, ""));
    }
    get(&a, "/meshkit/peers", &[("mesh-routing", "forward")])
        .await
        .refused(400, "invalid_argument");
}

#[tokio::test]
async fn forwarding_between_regions_keeps_token_and_session_callers() {
    let (a, b) = pair(3, 1).await;
    post_as("bob", &b, "/meshkit/peers", &peer("p1"), &[FORWARD])
        .await
        .expect(200);
    let browser = Browser::sign_in(&b, 1, ADMIN).await;
    replicate(&a, &b).await;
    a.register("p3").await;
    let request = browser.request("GET", "/meshkit/audit?action=peers.register", None, &[]);
    let trail = b.h1(1, None, request).await.expect(200);
    let actors: Vec<&Value> = trail["items"]
        .as_array()
        .unwrap()
        .iter()
        .map(|item| &item["actor"])
        .collect();
    assert_eq!(actors, ["bob", "alice"]);
}

#[tokio::test]
async fn certificate_caller_gets_the_endpoints_of_the_serving_cluster() {
    let (a, b) = pair(1, 1).await;
    let emergency = json!({ "emergency": true, "confirm": "c2" });
    let reseed = methods::by_action("replication.reseed")
        .unwrap()
        .http
        .template
        .text
        .replace("{id}", "c2");
    for (other, serving, path, body) in [
        (&b, &a, "/meshkit/peers", peer("p1")),
        (&a, &b, "/meshkit/clusters/c2:promote", emergency),
        (&a, &b, &reseed, json!({ "confirm": "c2" })),
    ] {
        let send = async |world: &World| {
            let mut request = world.request(ADMIN, "POST", path, Some(body.clone()), &[FORWARD, DRY_RUN]);
            request.headers_mut().remove("authorization");
            world.h1(1, Some("spiffe://m1/client/sre"), request).await
        };
        let problem = send(other).await.refused(503, "not_active");
        let endpoint = json!(format!("https://{}-1:1", serving.cluster));
        assert!(
            problem["endpoints"].as_array().unwrap().contains(&endpoint),
            "{problem}"
        );
        send(serving).await.expect(200);
    }
}

#[tokio::test]
async fn forwarded_certificate_counts_only_from_a_member_of_this_cluster() {
    let (a, _) = pair(1, 1).await;
    let caller = json!({ "subject": "ci", "proof": "certificate", "transport": "h1", "address": "127.0.0.1:1" });
    let caller = BASE64_URL_SAFE_NO_PAD.encode(caller.to_string());
    let headers = [
        ("mesh-forwarded", &*caller),
        ("mesh-forwarded-certificate", "spiffe://m1/client/ci"),
    ];
    for (cluster, status) in [("c1", 200), ("c2", 401)] {
        let mut request = a.request(ADMIN, "GET", "/meshkit/peers", None, &headers);
        request.headers_mut().remove("authorization");
        let node = format!("spiffe://m1/cluster/{cluster}/node/1");
        a.h1(1, Some(&node), request).await.expect(status);
    }
}

#[tokio::test]
async fn node_care_on_a_passive_needs_endorsements_and_goes_to_its_own_trail() {
    let (a, b) = pair(1, 3).await;
    set(&a, "approvals.members.add", json!("admin")).await.expect(200);
    replicate(&a, &b).await;
    let path = |action| &methods::by_action(action).unwrap().http.template.text;
    for (admin, id, status) in [
        ("alice", 7, 409),
        ("alice", 7, 409),
        ("bob", 8, 409),
        ("bob", 7, 200),
        ("bob", 7, 409),
    ] {
        let body = post_as(admin, &b, path("members.invite"), &json!({ "id": id }), &[])
            .await
            .expect(status);
        assert_eq!(body["code"] == "second_person_needed", status == 409, "{body}");
    }
    assert_eq!(
        b.at(b.follower_number(), ADMIN, "GET", path("backup.save"), None)
            .await
            .status,
        200
    );
    let (mut lines, mut cursor) = (Vec::new(), String::new());
    loop {
        let page = get(&b, &format!("/meshkit/replication/trail?limit=3&cursor={cursor}"), &[])
            .await
            .expect(200);
        let items = page["items"]
            .as_array()
            .unwrap()
            .iter()
            .filter(|item| item["actor"] != "system:cluster");
        lines.extend(items.map(|item| format!("{} {}", item["actor"], item["action"]).replace('"', "")));
        cursor = page["nextCursor"].as_str().unwrap().to_owned();
        if cursor.is_empty() {
            break;
        }
    }
    let (alice, bob) = ("alice members.invite:endorsed", "bob members.invite:endorsed");
    assert_eq!(
        lines,
        [
            alice,
            alice,
            bob,
            "bob members.invite",
            "bob node.invited",
            bob,
            "alice backup.save"
        ]
    );
    assert_eq!(b.leader().handle.view().position(), a.leader().handle.view().position());
}

#[tokio::test]
async fn active_cluster_serves_the_mesh_only_under_its_lease() {
    let (a, _) = pair(1, 1).await;
    let descriptor = json!({ "region": "us", "owners": ["ops"], "fencing": "LEASE", "ifMatch": "*", "ticket": "T-2" });
    let manual = a.call(ADMIN, "PUT", "/meshkit/clusters/c1", Some(descriptor)).await;
    manual.expect(200);
    assert_eq!(manual.header("mesh-lease-ms"), "");
    let handle = &a.leader().handle;
    let mesh = || handle.view().state().mesh.clone();
    let voters = || mesh().topology().unwrap().voters.clone();
    let lease = |until| {
        handle
            .mesh_lease()
            .extend(handle.status().term, mesh().term(), &voters(), until)
    };
    commit(
        &a,
        ChangeVoters {
            next: mesh().wanted_voters(),
            version: voters().version,
        },
    )
    .await;
    lease(Duration::from_secs(3_600));
    commit(
        &a,
        SettleVoters {
            version: voters().version,
        },
    )
    .await;
    let written = post(&a, "/meshkit/peers", &peer("p1"), &[]).await;
    assert!((3_000_000..=3_600_000).contains(&written.header("mesh-lease-ms").parse::<u64>().unwrap()));
    beat(&a, "p1", json!({ "reachableClusters": ["c2"] })).await.expect(200);
    beat(&a, "p1", json!({ "reachableClusters": ["C 2"] }))
        .await
        .refused(400, "invalid_argument");
    let mut watch = Events::of(&a, 1, "/meshkit/peers:watch").await;
    let token = watch.next_non_progress().await.id.unwrap();

    // A lease of the settled voters replaces the earlier one, and has expired.
    lease(Duration::ZERO);
    for answer in [
        post(&a, "/meshkit/peers", &peer("p2"), &[]).await,
        get(&a, "/meshkit/peers", &[]).await,
        get(&a, &format!("/meshkit/peers:watch?token={token}"), &[]).await,
        beat(&a, "p1", json!({})).await,
    ] {
        assert_eq!(answer.refused(503, "not_active")["measured"], "no lease");
    }
    assert_eq!(watch.next_non_progress().await.data["code"], "not_active");
    assert_eq!(get(&a, "/readyz?role=active", &[]).await.status, 503);
    let invite = &methods::by_action("members.invite").unwrap().http.template.text;
    post(&a, invite, &json!({}), &[]).await.expect(200);
}

#[tokio::test]
async fn upgrade_status_includes_the_passive_cluster() {
    let (a, b) = pair(1, 1).await;
    a.leader().replicator.levels.lock().push((b.cluster, 2));
    let upgrade = get(&a, "/meshkit/upgrade", &[]).await.expect(200);
    assert_eq!(upgrade["possible"], 2);
    assert!(
        upgrade["blockers"][0].as_str().unwrap().contains("cluster c2"),
        "{upgrade}"
    );
}

#[tokio::test]
async fn witness_is_set_and_removed_like_other_settings() {
    let (a, _) = pair(1, 1).await;
    for wrong in [json!(7), json!("no port")] {
        set(&a, "replication.witness", wrong)
            .await
            .refused(400, "invalid_argument");
    }
    for (value, shown) in [(json!("w.example:7400"), "w.example:7400"), (Value::Null, "none")] {
        set(&a, "replication.witness", value).await.expect(200);
        let history = get(&a, "/meshkit/config/history", &[]).await.expect(200);
        assert_eq!(history["items"][0]["changes"][0]["afterText"], shown);
    }
}

#[tokio::test]
async fn active_refuses_a_forwarded_revoked_token_and_passive_enforces_it_once_replicated() {
    let (a, b) = pair(1, 1).await;
    let request = b.request(ADMIN, "GET", "/meshkit/peers:watch", None, &[LOCAL]);
    let mut events = Events::open(&b, 1, false, request).await;
    assert_eq!(events.next().await.unwrap().name, "begun");
    revoke_alice(&a).await;
    let forwarded = post(&b, "/meshkit/peers", &peer("p1"), &[FORWARD]).await;
    forwarded.refused(401, "credential_expired");
    replicate(&a, &b).await;
    get(&b, "/meshkit/peers", &[LOCAL])
        .await
        .refused(401, "credential_expired");
    assert_revoked(&mut events).await;
}
