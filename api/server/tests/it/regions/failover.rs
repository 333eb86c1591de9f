//! Planned and emergency failovers, and the requests, watches and cursors that span them.

use std::time::Duration;

use base64::{Engine as _, prelude::BASE64_STANDARD};
use serde_json::{Value, json};
use statemachine::{
    FinishFailover, Freeze, HandOver, OperationId, Rejection, Stamp, TimelineId,
    cluster::{self, FenceCause},
};

use super::{
    DRY_RUN, FORWARD, KEY, LOCAL, commit, get, pair, peer, post, post_as, replicate, routing_of, seed, set, soon,
};
use crate::{
    sessions::Browser,
    watches::Events,
    world::{ADMIN, World},
};

const PROMOTE: &str = "/meshkit/clusters/c2:promote";
const FAILBACK: &str = "/meshkit/clusters:failback";

fn running(world: &World) -> OperationId {
    world
        .leader()
        .handle
        .view()
        .state()
        .mesh
        .failover()
        .unwrap()
        .operation
        .clone()
}

async fn freeze(world: &World) {
    commit(
        world,
        Freeze {
            operation: running(world),
        },
    )
    .await;
}

async fn hand_over(from: &World) {
    let view = from.leader().handle.view();
    let revision = view.position().revision;
    let command = HandOver {
        operation: running(from),
        revision,
        digest: view.state().mesh.digest(),
        timeline: TimelineId(u128::from(revision.0) + 100),
    };
    commit(from, command).await;
}

async fn finish(from: &World, to: &World) {
    replicate(from, to).await;
    commit(to, FinishFailover { operation: running(to) }).await;
    replicate(to, from).await;
}

#[tokio::test]
async fn planned_failover_checks_input_preflight_and_approvals() {
    let (a, b) = pair(3, 1).await;
    let confirmed = json!({ "confirm": "c2" });
    for (path, body, status, code) in [
        (PROMOTE, json!({}), 428, "confirmation_required"),
        (PROMOTE, json!({ "confirm": "c1" }), 400, "invalid_argument"),
        (
            PROMOTE,
            json!({ "confirm": "c2", "allowDataLoss": true }),
            400,
            "invalid_argument",
        ),
        (
            "/meshkit/clusters/c9:promote",
            json!({ "confirm": "c9" }),
            404,
            "not_found",
        ),
        (
            "/meshkit/clusters/c1:promote",
            json!({ "confirm": "c1" }),
            409,
            "already_active",
        ),
        (
            "/meshkit/clusters/c1:reseed",
            json!({ "confirm": "c1" }),
            409,
            "cluster_not_ready",
        ),
        (FAILBACK, json!({}), 409, "cluster_not_ready"),
    ] {
        post(&a, path, &body, &[]).await.refused(status, code);
    }
    let dry = a
        .at(
            a.follower_number(),
            ADMIN,
            "POST",
            PROMOTE,
            Some(json!({ "dryRun": true })),
        )
        .await
        .expect(200);
    assert_eq!(
        dry["preview"]["checks"].as_array().unwrap().last().unwrap()["rule"],
        "the link is up"
    );
    assert_eq!(dry["operation"], "");

    let readiness = async || {
        a.at(a.leader_number(), ADMIN, "GET", "/meshkit/clusters/c2", None)
            .await
            .json()["readiness"]
            .take()
    };
    assert_eq!(readiness().await, "READY");
    *a.leader().replicator.refusal.lock() = Some(Rejection::ClusterLagging {
        cluster: b.cluster,
        lag_revisions: 9,
        lag_ms: 9_000,
        limit_ms: 5_000,
    });
    assert_eq!(readiness().await, "NOT_READY");
    let problem = post(&a, PROMOTE, &confirmed, &[]).await.refused(409, "cluster_lagging");
    assert_eq!(problem["preview"]["checks"][0]["rule"], "the link is up");
    assert_eq!(a.leader().refusals.0.lock().last().unwrap().code, "cluster_lagging");
    *a.leader().replicator.refusal.lock() = None;

    set(&a, "approvals.clusters.promote", json!("admin")).await.expect(200);
    let staged = post(&a, "/meshkit/clusters/c1:demote", &json!({ "confirm": "c1" }), &[])
        .await
        .expect(202);
    let approve = format!("/meshkit/approvals/{}:approve", staged["id"].as_str().unwrap());
    post_as("bob", &a, &approve, &json!({}), &[]).await.expect(200);
    freeze(&a).await;
    post(&a, PROMOTE, &confirmed, &[])
        .await
        .refused(409, "failover_in_progress");
    for (path, body) in [("/meshkit/peers", peer("p1")), ("/meshkit/session", json!({}))] {
        assert_eq!(
            post(&a, path, &body, &[]).await.refused(503, "handing_over")["retryAfterMs"],
            100
        );
    }
}

#[tokio::test]
async fn retry_at_the_new_active_cluster_gets_the_first_response() {
    let (a, b) = pair(1, 1).await;
    for (from, to, path, body) in [
        (&a, &b, PROMOTE, json!({ "confirm": "c2" })),
        (&b, &a, FAILBACK, json!({})),
        (&a, &b, "/meshkit/clusters/c1:demote", json!({ "confirm": "c1" })),
    ] {
        let key = [("idempotency-key", path)];
        let first = post(from, path, &body, &key).await.expect(200);
        assert_eq!(first["operation"], running(from).as_str());
        freeze(from).await;
        hand_over(from).await;
        finish(from, to).await;
        let retry = post(to, path, &body, &key).await;
        assert_eq!((retry.expect(200), retry.header("mesh-replayed")), (first, "true"));
        assert!(to.leader().handle.view().state().mesh.failover().is_none());
    }
}

#[tokio::test]
async fn watches_cursors_and_long_polls_cross_a_hand_over() {
    let (a, b) = pair(1, 1).await;
    let mut watch = Events::of(&a, 1, "/meshkit/peers:watch?progressInterval=0.1s").await;
    watch.next_non_progress().await;
    post(&a, PROMOTE, &json!({ "confirm": "c2" }), &[]).await.expect(200);
    let poll = format!("/meshkit/operations/{}?waitVersion=99", running(&a));
    let (polled, ()) = tokio::join!(get(&a, &poll, &[]), async {
        freeze(&a).await;
        hand_over(&a).await;
    });
    assert_eq!(polled.refused(503, "not_active")["activeCluster"], "c2");
    // Each cluster now considers the other one active, and the request must not loop.
    get(&a, "/meshkit/peers", &[FORWARD]).await.refused(503, "not_active");
    let page = get(&a, "/meshkit/clusters?limit=1", &[LOCAL]).await.expect(200);
    let next = format!("/meshkit/clusters?cursor={}", page["nextCursor"].as_str().unwrap());
    get(&b, &next, &[LOCAL]).await.refused(503, "future");

    finish(&a, &b).await;
    assert_eq!(get(&b, &next, &[]).await.expect(200)["items"][0]["id"], "c2");
    assert_eq!(get(&b, &poll, &[]).await.expect(200)["state"], "SUCCEEDED");
    b.register("p1").await;
    replicate(&b, &a).await;
    assert_eq!(watch.next_non_progress().await.data["unit"]["target"], "peer/p1");
    assert_eq!(watch.next().await.unwrap().data["progress"]["epoch"], 1);

    b.register("p2").await;
    *a.leader().replicator.staleness.lock() = Duration::from_secs(11);
    let end = watch.next_non_progress().await.data;
    assert_eq!(end["code"], "not_active");
    let mut resumed = Events::of(
        &b,
        1,
        &format!("/meshkit/peers:watch?token={}", end["token"].as_str().unwrap()),
    )
    .await;
    resumed.next_non_progress().await;
    assert_eq!(resumed.next_non_progress().await.data["unit"]["target"], "peer/p2");
}

#[tokio::test]
async fn emergency_promotion_runs_on_the_named_cluster_once_endorsed_and_ends_sessions() {
    let (a, b) = pair(1, 3).await;
    set(&a, "approvals.clusters.promote", json!("admin")).await.expect(200);
    let browser = Browser::sign_in(&a, 1, ADMIN).await;
    replicate(&a, &b).await;
    let browse = async || {
        b.h1(
            b.leader_number(),
            None,
            browser.request("GET", "/meshkit/status", None, &[]),
        )
        .await
        .status
    };
    assert_eq!(browse().await, 200);
    post(&a, "/meshkit/clusters/c2:reseed", &json!({ "confirm": "c2" }), &[])
        .await
        .expect(200);
    assert_eq!(*b.leader().replicator.reseeds.lock(), 1);

    let body = json!({ "emergency": true, "allowDataLoss": true, "confirm": "c2" });
    let dry = post_as("carol", &a, PROMOTE, &body, &[DRY_RUN]).await.expect(200);
    assert_eq!(dry["preview"]["needsApproval"], "admin");
    post(&b, PROMOTE, &json!({ "emergency": true }), &[])
        .await
        .refused(428, "confirmation_required");
    post(&b, PROMOTE, &body, &[("if-match", "old")])
        .await
        .refused(412, "etag_mismatch");
    post(&a, PROMOTE, &body, &[]).await.refused(409, "second_person_needed");
    let mut other_terms = body.clone();
    other_terms["fencing"] = "MANUAL".into();
    post_as("bob", &b, PROMOTE, &other_terms, &[])
        .await
        .refused(409, "second_person_needed");

    let first = post_as("bob", &a, PROMOTE, &body, &[KEY]).await;
    let retry = post_as("bob", &b, PROMOTE, &body, &[KEY]).await;
    assert_eq!(retry.expect(200), first.expect(200));
    assert_eq!(
        (retry.header("mesh-replayed"), retry.header("mesh-epoch")),
        ("true", "1026")
    );
    assert_eq!(browse().await, 401);
    b.register("p1").await;
}

#[tokio::test]
async fn emergency_promotion_falls_under_the_rule_for_demotions() {
    let (a, b) = pair(1, 1).await;
    set(&a, "approvals.clusters.demote", json!("admin")).await.expect(200);
    replicate(&a, &b).await;
    let body = json!({ "emergency": true, "allowDataLoss": true, "confirm": "c2" });
    let dry = post(&b, PROMOTE, &body, &[DRY_RUN]).await.expect(200);
    assert_eq!(dry["preview"]["needsApproval"], "admin");
    post(&b, PROMOTE, &body, &[]).await.refused(409, "second_person_needed");
    post_as("bob", &b, PROMOTE, &body, &[]).await.expect(200);
}

#[tokio::test]
async fn emergency_promotion_by_hand_falls_under_the_ticket_rule_for_demotions() {
    let (a, b) = pair(1, 1).await;
    set(&a, "tickets.actions", json!("clusters.demote")).await.expect(200);
    replicate(&a, &b).await;

    let mut body = json!({ "emergency": true, "allowDataLoss": true, "confirm": "c2" });
    post(&b, PROMOTE, &body, &[DRY_RUN])
        .await
        .refused(409, "ticket_required");
    post(&b, PROMOTE, &body, &[]).await.refused(409, "ticket_required");

    body["ticket"] = json!("INC-1");
    post(&b, PROMOTE, &body, &[]).await.expect(200);
}

#[tokio::test]
async fn reseed_drops_cut_history_from_watches_and_its_tail_imports_once() {
    let (a, b) = pair(1, 1).await;
    let fork = a.leader().handle.view().position().revision;
    let mut watch = Events::of(&a, 1, "/meshkit/peers:watch").await;
    let shared = watch.next_non_progress().await.id.unwrap();
    set(&a, "limits.peers", json!(500)).await.expect(200);
    for id in ["lost-1", "lost-2"] {
        a.register(id).await;
        watch.next_non_progress().await;
    }
    let cut = a.leader().handle.view().raw_units(fork.next(), 9, 1 << 20).unwrap();
    post(&b, PROMOTE, &json!({ "emergency": true, "confirm": "c2" }), &[])
        .await
        .expect(200);
    b.register("kept").await;
    let (stamp, term) = (Stamp::default(), b.leader().handle.view().state().mesh.term());
    let cause = FenceCause::Superseded { by: b.cluster.clone() };
    let old = &a.leader().handle;
    old.propose_cluster(cluster::Command::Fence { stamp, term, cause }, soon())
        .await
        .unwrap();
    let end = watch.next_non_progress().await.data;
    assert_eq!((&end["activeCluster"], &end["epoch"]), (&json!("c2"), &json!(1026)));
    let table = routing_of(&a).await;
    assert_eq!((&*table.active, table.epoch, table.revision), ("c2", 1026, 0));

    // The revision of `c1` goes back by one.
    seed(&b, &a).await;
    old.propose_cluster(cluster::Command::Unfence { stamp, term }, soon())
        .await
        .unwrap();
    let mut resumed = Events::of(&a, 1, &format!("/meshkit/peers:watch?token={shared}")).await;
    resumed.next_non_progress().await;
    assert_eq!(resumed.next_non_progress().await.data["unit"]["target"], "peer/kept");

    let units: Vec<String> = cut.iter().map(|raw| BASE64_STANDARD.encode(&raw.bytes)).collect();
    let (import, body) = (
        "/meshkit/replication/tail:import",
        json!({ "tail": "t1", "units": units, "last": true }),
    );
    for header in [DRY_RUN, KEY, KEY] {
        let report = post(&b, import, &body, &[header]).await.expect(200);
        let results: Vec<&Value> = report["items"]
            .as_array()
            .unwrap()
            .iter()
            .map(|item| &item["result"])
            .collect();
        assert_eq!(results, ["by_hand", "redone", "redone"]);
    }
    post(&b, import, &body, &[]).await.refused(409, "tail_already_imported");
    post(&b, import, &json!({ "tail": "t2", "units": ["AAAA"] }), &[])
        .await
        .refused(400, "invalid_argument");
    replicate(&b, &a).await;
    assert_eq!(
        resumed.next_non_progress().await.data["unit"]["action"],
        "replication.import"
    );
    let beyond = format!("/meshkit/peers:watch?token={}", end["token"].as_str().unwrap());
    assert_eq!(get(&a, &beyond, &[]).await.json()["code"], "diverged");
}
