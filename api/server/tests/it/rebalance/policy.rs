//! The settings `rebalance.*`, and a namespace's own rules.

use serde_json::{Value, json};
use statemachine::SetConfig;

use super::{column, create, post, set, skewed, text};
use crate::{
    shards::{get, propose},
    world::{ADMIN, READ, World},
};

const POLICY: &str = "/meshkit/namespaces/orders:policy";

#[tokio::test]
async fn modes_percentages_and_third_party_weights_are_set_and_shown() {
    let world = World::one().await;
    let before = world.call(READ, "GET", "/meshkit/rebalancer", None).await;
    assert_eq!(
        (text(&before.expect(200)["state"]), text(&before.json()["mode"])),
        ("steady", "propose")
    );
    let settings = json!({ "rebalance.mode": "auto", "rebalance.gain": "1.5%", "rebalance.weight.disk": 40 });
    let config = set(&world, settings).await.expect(200);
    let items = config["items"].as_array().unwrap().iter();
    let changed: Value = items.filter(|item| item["source"] == "SET").cloned().collect();
    assert_eq!(column(&changed, "text"), json!(["auto", "1.5 %", "40"]));
    let history = get(&world, "/meshkit/config/history").await;
    assert_eq!(
        column(&history["items"][0]["changes"], "beforeText"),
        json!(["propose", "0.5 %", "0"])
    );
    let cached = [("if-none-match", before.header("etag"))];
    let after = world.with(READ, "GET", "/meshkit/rebalancer", None, &cached).await;
    assert_eq!(after.expect(200)["mode"], "auto");
}

#[tokio::test]
async fn bad_settings_are_refused_with_the_valid_values() {
    let world = World::one().await;
    for (name, value, expected) in [
        ("rebalance.mode", json!("on"), "off, propose, auto"),
        ("rebalance.gain", json!(0.5), "0.5%"),
        ("rebalance.trigger", json!("8%"), "`rebalance.band` (10%)"),
        ("rebalance.weight.gpu", json!(1), "disk"),
        ("rebalance.weight.disk", json!(1_001), "0 to 1000"),
        ("rebalance.weight.", json!(1), "there is no setting"),
    ] {
        let problem = set(&world, json!({ name: value }))
            .await
            .refused(400, "invalid_argument");
        assert!(text(&problem["detail"]).contains(expected), "{problem}");
    }
}

#[tokio::test]
async fn weight_of_a_removed_scorer_blocks_plans_and_can_be_reset_but_not_restored() {
    let world = skewed(World::one().await).await;
    let weight = SetConfig {
        set: [("rebalance.weight.gpu".to_owned(), 5)].into(),
        reset: Vec::new(),
    };
    propose(&world, weight.into()).await;
    let back = json!({ "toRevision": get(&world, "/meshkit/config").await["changedRevision"] });
    let problem = post(&world, ADMIN, super::PLANS, json!({}))
        .await
        .refused(400, "invalid_argument");
    assert_eq!(problem["field"], "rebalance.weight.gpu");
    set(&world, json!({ "rebalance.weight.gpu": null })).await.expect(200);
    create(&world).await;
    let problem = post(&world, ADMIN, "/meshkit/config:rollback", back)
        .await
        .refused(400, "invalid_argument");
    assert!(
        text(&problem["detail"]).contains("`gpu` is not registered"),
        "{problem}"
    );
}

#[tokio::test]
async fn policy_and_rebalance_rules_are_replaced_independently() {
    let world = World::one().await;
    world.register("p1").await;
    let rules = json!({
        "enabled": false, "trigger": 40, "band": 15, "planMoves": 2, "approvals": "none", "shardRest": "90s",
        "healthyCopiesMin": 0, "window": "Mon-Fri 22:00-06:00",
    });
    let request = json!({ "id": "orders", "shards": 1, "rebalance": rules });
    assert_eq!(
        post(&world, ADMIN, "/meshkit/namespaces", request).await.expect(200)["rebalance"],
        rules
    );
    let kept = post(&world, ADMIN, POLICY, json!({ "policy": { "movesMax": 3 } }))
        .await
        .expect(200);
    assert_eq!(kept["rebalance"], rules);
    let replaced = post(&world, ADMIN, POLICY, json!({ "rebalance": { "approvals": "admin" } }))
        .await
        .expect(200);
    let expected =
        json!({ "enabled": true, "approvals": "admin", "shardRest": "3600s", "healthyCopiesMin": 1, "window": "" });
    assert_eq!(
        (&replaced["rebalance"], &replaced["policy"]),
        (&expected, &kept["policy"])
    );
    let staged = post(&world, ADMIN, POLICY, json!({ "rebalance": {} }))
        .await
        .expect(202);
    let approval = get(&world, &format!("/meshkit/approvals/{}", text(&staged["id"]))).await;
    assert_eq!(
        column(&approval["effects"][0]["differences"], "field"),
        json!(["rebalance.approvals"])
    );
}

#[tokio::test]
async fn bad_namespace_rules_are_refused_with_their_field() {
    let world = skewed(World::one().await).await;
    for (field, value) in [
        ("trigger", json!(8)),
        ("band", json!(51)),
        ("planMoves", json!(0)),
        ("approvals", json!("all")),
        ("shardRest", json!("-1s")),
        ("healthyCopiesMin", json!(2)),
        ("window", json!("at night")),
    ] {
        let refused = post(&world, ADMIN, POLICY, json!({ "rebalance": { field: value } })).await;
        assert_eq!(
            refused.refused(400, "invalid_argument")["field"],
            format!("rebalance.{field}")
        );
    }
    post(&world, ADMIN, POLICY, json!({}))
        .await
        .refused(400, "invalid_argument");
}
