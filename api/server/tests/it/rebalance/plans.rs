//! Creating, reading and deciding plans.

use proto::v1::{self, rebalance_service_client::RebalanceServiceClient};
use serde_json::json;
use statemachine::{
    ObservePeers,
    record::{Health, PlanBody},
};

use super::{PLANS, act, advance, column, complete, create, path_of, post, set, skew, skewed, text};
use crate::{
    shards::{get, propose},
    world::{ADMIN, OBSERVE, OPERATE, READ, World},
};

#[tokio::test]
async fn dry_run_shows_the_moves_and_stores_nothing() {
    let world = skewed(World::one().await).await;
    let dry = post(&world, OPERATE, PLANS, json!({ "dryRun": true }))
        .await
        .expect(200);
    assert_eq!(dry["preview"]["accepted"], true);
    assert_eq!(get(&world, PLANS).await["items"], json!([]));
    let plan = create(&world).await;
    assert_eq!(plan["moves"], dry["moves"]);
    assert_eq!(column(&plan["moves"], "to"), json!(vec!["empty"; 4]));
    assert_eq!(column(&plan["before"], "percent"), json!([0, 200]));
    assert_eq!(column(&plan["after"], "load"), json!([4, 4]));
    assert!(text(&plan["moves"][0]["why"]).contains("full 200% -> 175%"), "{plan}");

    let approve = format!("{}:approve", path_of(&plan));
    let dry = post(&world, OPERATE, &approve, json!({ "dryRun": true }))
        .await
        .expect(200);
    assert_eq!((text(&dry["state"]), &dry["moves"]), ("EXECUTING", &plan["moves"]));
    assert_eq!(get(&world, &path_of(&plan)).await, plan);
}

#[tokio::test]
async fn retried_create_returns_the_first_plan_after_the_mesh_changed() {
    let world = skewed(World::one().await).await;
    let request = json!({ "idempotencyKey": "k" });
    let first = post(&world, OPERATE, PLANS, request.clone()).await.expect(200);
    complete(&world, &first).await;
    let again = post(&world, OPERATE, PLANS, request).await;
    assert_eq!((again.expect(200), again.header("mesh-replayed")), (first, "true"));
    assert_eq!(
        column(&get(&world, PLANS).await["items"], "state"),
        json!(["COMPLETED"])
    );
    let other = post(
        &world,
        OPERATE,
        PLANS,
        json!({ "idempotencyKey": "k", "namespace": "orders" }),
    )
    .await;
    assert_eq!(other.json()["code"], "idempotency_key_reused");
    assert_eq!(create(&world).await["moves"], json!([]), "a new draft differs");
}

#[tokio::test]
async fn rollback_checks_the_old_plans_etag_and_returns_the_new_plan() {
    let world = skewed(World::one().await).await;
    let plan = create(&world).await;
    act(&world, &plan, "rollback").await.refused(409, "plan_transition");
    complete(&world, &plan).await;
    let path = format!("{}:rollback", path_of(&plan));
    post(&world, OPERATE, &path, json!({ "ifMatch": plan["etag"] }))
        .await
        .refused(412, "etag_mismatch");
    let request = json!({ "ifMatch": get(&world, &path_of(&plan)).await["etag"], "idempotencyKey": "k" });
    let back = post(&world, OPERATE, &path, request.clone()).await.expect(200);
    assert_eq!((text(&back["state"]), &back["rollbackOf"]), ("PENDING", &plan["id"]));
    assert_eq!(back["after"], plan["before"]);
    assert_eq!(post(&world, OPERATE, &path, request).await.expect(200), back);
}

#[tokio::test]
async fn approval_rule_needs_another_person_with_the_scope() {
    let world = skewed(World::one().await).await;
    set(&world, json!({ "approvals.rebalance.execute": "admin" }))
        .await
        .expect(200);
    let plan = create(&world).await;
    assert_eq!(plan["needsApproval"], "admin");
    assert_eq!(act(&world, &plan, "approve").await.json()["code"], "approval_own");
    let as_bob = async |scope| {
        let token = world.token_of("bob", scope);
        let mut request = world.request(
            scope,
            "POST",
            &format!("{}:approve", path_of(&plan)),
            Some(json!({})),
            &[],
        );
        request
            .headers_mut()
            .insert("authorization", format!("Bearer {token}").parse().unwrap());
        world.h1(1, None, request).await
    };
    as_bob(OPERATE).await.refused(403, "scope_missing");
    let started = as_bob(ADMIN).await.expect(200);
    assert_eq!(
        (text(&started["state"]), &started["approvedBy"]),
        ("EXECUTING", &json!(["bob"]))
    );
}

#[tokio::test]
async fn follower_forwards_dry_runs_and_explanations_and_redirects_the_rest() {
    let world = skewed(World::three().await).await;
    let follower = world.follower_number();
    let send = async |body, headers| {
        let request = world.request(OPERATE, "POST", PLANS, Some(body), headers);
        world.h1(follower, None, request).await
    };
    send(json!({}), &[]).await.refused(307, "not_leader");
    send(json!({ "dryRun": true }), &[]).await.expect(200);
    send(json!({}), &[("mesh-dry-run", "true")]).await.expect(200);
    let mut client = RebalanceServiceClient::new(world.channel(follower, None).await);
    let request = v1::CreateRebalancePlanRequest {
        dry_run: true,
        ..Default::default()
    };
    let dry = client
        .create_rebalance_plan(world.grpc(OPERATE, request))
        .await
        .unwrap();
    assert_eq!(dry.get_ref().moves.len(), 4);
    let explained = world
        .at(follower, READ, "GET", "/meshkit/rebalancer:explain?peer=full", None)
        .await;
    assert_eq!(column(&explained.expect(200)["peers"], "percent"), json!([200]));
    let metrics = world.at(follower, OBSERVE, "GET", "/metrics", None).await;
    assert!(String::from_utf8_lossy(&metrics.body).contains("forwarded_total 4\n"));
    let plan = send(json!({}), &[("mesh-route", "forward")]).await.expect(200);
    assert_eq!(column(&get(&world, PLANS).await["items"], "id"), json!([plan["id"]]));
}

#[tokio::test]
async fn list_pages_newest_first_at_one_revision_without_moves() {
    let world = skewed(World::one().await).await;
    let plans = [create(&world).await, create(&world).await, create(&world).await];
    let first = get(&world, &format!("{PLANS}?limit=2&state=pending")).await;
    assert_eq!(column(&first["items"], "id"), json!([plans[2]["id"], plans[1]["id"]]));
    assert_eq!(column(&first["items"], "moves"), json!([[], []]));
    act(&world, &plans[0], "reject").await.expect(200);
    let next = format!("{PLANS}?cursor={}", text(&first["nextCursor"]));
    for path in [format!("{next}&state=pending"), format!("{PLANS}?state=rejected")] {
        assert_eq!(
            column(&get(&world, &path).await["items"], "id"),
            json!([plans[0]["id"]]),
            "{path}"
        );
    }
    assert_eq!(
        world.call(READ, "GET", &next, None).await.json()["code"],
        "token_mismatch"
    );
}

#[tokio::test]
async fn largest_plan_with_the_longest_names_fits_a_default_grpc_client() {
    let world = World::one().await;
    let [from, to, namespace] = ["f", "t", "n"].map(|letter| letter.repeat(64));
    skew(&world, [&from, &to], &namespace, 12_000).await;
    set(&world, json!({ "rebalance.plan_moves": PlanBody::MOVES_MAX }))
        .await
        .expect(200);
    let mut client = RebalanceServiceClient::new(world.channel(1, None).await);
    let plan = client
        .create_rebalance_plan(world.grpc(OPERATE, Default::default()))
        .await
        .unwrap();
    // Cancelling adds a `detail` to every move.
    let cancel = v1::CancelRebalancePlanRequest {
        id: plan.into_inner().id,
        ..Default::default()
    };
    let plan = client
        .cancel_rebalance_plan(world.grpc(OPERATE, cancel))
        .await
        .unwrap()
        .into_inner();
    assert_eq!(plan.moves.len(), PlanBody::MOVES_MAX);
    assert!(plan.moves.iter().all(|skipped| !skipped.detail.is_empty()));
    for path in [PLANS, "/meshkit/audit?action=rebalance.plan"] {
        let listed = world.call(OBSERVE, "GET", path, None).await;
        assert!(
            listed.expect(200).to_string().contains(&plan.id) && listed.body.len() < 4_096,
            "{listed:?}"
        );
    }
}

#[tokio::test]
async fn unknown_and_malformed_names_are_refused() {
    let world = skewed(World::one().await).await;
    for (name, status, code) in [("absent", 404, "not_found"), ("UPPER", 400, "invalid_argument")] {
        post(&world, OPERATE, PLANS, json!({ "namespace": name }))
            .await
            .refused(status, code);
        act(&world, &json!({ "id": name }), "approve")
            .await
            .refused(status, code);
        for path in [
            format!("{PLANS}/{name}"),
            format!("/meshkit/rebalancer:explain?peer={name}"),
        ] {
            world.call(READ, "GET", &path, None).await.refused(status, code);
        }
    }
}

#[tokio::test]
async fn shard_history_names_the_plan_only_for_steps_of_its_move() {
    let world = skewed(World::one().await).await;
    let plan = create(&world).await;
    // Live peers have to acknowledge, so the move stays in flight.
    let seen = ["empty", "full"].map(|id| (id.parse().unwrap(), Health::Unknown, Health::Alive));
    propose(&world, ObservePeers { seen: seen.into() }.into()).await;
    act(&world, &plan, "approve").await.expect(200);
    advance(&world, &plan, None).await;
    let shard = format!("/meshkit/shards/orders/{}", plan["moves"][0]["shard"]);
    post(
        &world,
        OPERATE,
        &format!("{shard}:cancel-move"),
        json!({ "reason": "not now" }),
    )
    .await
    .expect(200);
    post(&world, OPERATE, &format!("{shard}:move"), json!({ "to": "empty" }))
        .await
        .expect(200);
    let history = &get(&world, &format!("{shard}/history?limit=3")).await["items"];
    assert_eq!(column(history, "plan"), json!(["", plan["id"], plan["id"]]));
    assert_eq!(column(history, "askedBy"), json!(["", "alice", "alice"]));
    assert_eq!(column(history, "reason"), json!(["", "not now", "full is hot"]));
    assert_eq!(
        (text(&history[2]["ticket"]), &history[2]["why"]),
        ("OPS-7", &plan["moves"][0]["why"])
    );
}

#[tokio::test]
async fn audit_trail_of_a_plan_includes_its_creation_and_its_end() {
    let world = skewed(World::one().await).await;
    let (superseded, started) = (create(&world).await, create(&world).await);
    complete(&world, &started).await;
    let id = text(&superseded["id"]);
    let path = format!("/meshkit/audit?target=rebalance-plan/{id}");
    let trail = &world.call(OBSERVE, "GET", &path, None).await.expect(200)["items"];
    assert_eq!(column(trail, "action"), json!(["rebalance.plan", "rebalance.approve"]));
    assert_eq!(trail[0]["changes"][0]["after"]["rebalancePlan"]["ticket"], "OPS-7");
    assert!(
        text(&trail[1]["detail"]).contains(&format!("plan {id} stale")),
        "{trail}"
    );
}
