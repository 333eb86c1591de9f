//! The rebalancer's settings, and a namespace's own rules.

use proto::v1::{Config, CreateNamespaceRequest, SetNamespacePolicyRequest, Setting, namespace::RebalancePolicy};

use super::requests;
use crate::{
    fake::{Fake, Reply},
    mesh,
    shards::namespace,
};

async fn sent(flags: &str) -> Option<RebalancePolicy> {
    let node = Fake::default();
    node.says("GetNamespace", [Reply::ok(&namespace())])
        .says("SetNamespacePolicy", [Reply::ok(&namespace())]);
    let ran = mesh(&node, &format!("namespaces policy orders {flags}")).await;
    assert_eq!(ran.exit, 0, "{}", ran.err);
    let request: SetNamespacePolicyRequest = requests(&node, "SetNamespacePolicy").remove(0);
    assert_eq!(request.if_match, namespace().etag);
    request.rebalance
}

#[tokio::test]
async fn policy_keeps_the_rules_that_are_not_named() {
    assert_eq!(sent("--moves-max 2").await, None);
    let expected = RebalancePolicy {
        trigger: None,
        band: Some(15),
        ..namespace().rebalance.unwrap()
    };
    for others in ["", "--hand-off overlap --moves-max 2 --step 5s --max-moved 5%"] {
        assert_eq!(
            sent(&format!("--trigger mesh --band 15% {others}")).await.as_ref(),
            Some(&expected)
        );
    }
}

#[tokio::test]
async fn create_sends_every_rule() {
    let node = Fake::default();
    node.says("CreateNamespace", [Reply::ok(&namespace())]);
    let line = "namespaces create orders --shards 4 --rebalance off --trigger 40 --band 20% --plan-moves 9 --approvals two_admins \
        --shard-rest 0s --healthy-copies-min 0 --window Sun";
    assert_eq!(mesh(&node, line).await.exit, 0);
    let expected = RebalancePolicy {
        enabled: Some(false),
        trigger: Some(40),
        band: Some(20),
        plan_moves: Some(9),
        approvals: "two_admins".into(),
        shard_rest: Some(prost_types::Duration::default()),
        healthy_copies_min: Some(0),
        window: "Sun".into(),
    };
    let request: CreateNamespaceRequest = requests(&node, "CreateNamespace").remove(0);
    assert_eq!(request.rebalance, Some(expected));
}

#[tokio::test]
async fn malformed_rule_is_a_usage_error_and_sends_nothing() {
    let node = Fake::default();
    for flag in [
        "--rebalance maybe",
        "--trigger 0.2",
        "--band -1",
        "--plan-moves 5%",
        "--approvals bob",
        "--shard-rest -1h",
    ] {
        assert_eq!(
            mesh(&node, &format!("namespaces policy orders {flag}")).await.exit,
            2,
            "{flag}"
        );
    }
    assert!(node.asked().is_empty());
}

#[tokio::test]
async fn percent_and_permille_settings_are_listed_as_they_are_typed() {
    let setting = |unit: &str, value| Setting {
        name: unit.into(),
        unit: unit.into(),
        value,
        ..Setting::default()
    };
    let config = Config {
        items: vec![setting("percent", 20), setting("permille", 5)],
        ..Config::default()
    };
    let node = Fake::default();
    node.says("GetConfig", [Reply::ok(&config)]);
    let table = mesh(&node, "config list").await.out;
    let values: Vec<&str> = table
        .lines()
        .filter_map(|line| line.split_whitespace().nth(1))
        .collect();
    assert_eq!(values, ["VALUE", "20%", "0.5%"]);
}
