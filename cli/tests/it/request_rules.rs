//! The flags for a namespace's request rules.

use proto::v1::{CreateNamespaceRequest, Namespace, RequestRules, SetNamespacePolicyRequest};

use crate::{
    fake::{Fake, Reply},
    mesh,
    shards::namespace,
};

fn rules(keys: &[&str], reads: &[&str], streams: &[&str]) -> Option<RequestRules> {
    let [keys, reads, streams] = [keys, reads, streams].map(|list| list.iter().map(ToString::to_string).collect());
    Some(RequestRules { keys, reads, streams })
}

/// Returns a node whose namespace has these rules.
fn node_with(requests: Option<RequestRules>) -> Fake {
    let reply = Reply::ok(&Namespace {
        requests,
        ..namespace()
    });
    let node = Fake::default();
    for method in ["GetNamespace", "CreateNamespace", "SetNamespacePolicy"] {
        node.says(method, [reply.clone()]);
    }
    node
}

fn declared() -> Option<RequestRules> {
    rules(&["path:2"], &["GET"], &["GET:/poll"])
}

#[tokio::test]
async fn create_sends_the_lists_in_their_order() {
    let node = node_with(declared());
    let ran = mesh(
        &node,
        "namespaces create orders --shards 4 --key query:b --reads GET --key header:a",
    )
    .await;
    assert_eq!(ran.exit, 0, "{}", ran.err);
    let request: CreateNamespaceRequest = node.requests("CreateNamespace").remove(0);
    assert_eq!(request.requests, rules(&["query:b", "header:a"], &["GET"], &[]));
}

#[tokio::test]
async fn policy_replaces_only_the_lists_that_are_given() {
    for (flags, expected) in [
        ("--moves-max 2", None),
        (
            "--key path:2 --key query:id",
            rules(&["path:2", "query:id"], &["GET"], &["GET:/poll"]),
        ),
        ("--reads HEAD --streams none", rules(&["path:2"], &["HEAD"], &[])),
        ("--key none", rules(&[], &["GET"], &["GET:/poll"])),
    ] {
        let node = node_with(declared());
        let ran = mesh(&node, &format!("namespaces policy orders {flags}")).await;
        assert_eq!(ran.exit, 0, "{flags}: {}", ran.err);
        let request: SetNamespacePolicyRequest = node.requests("SetNamespacePolicy").remove(0);
        assert_eq!(
            (request.requests, request.if_match),
            (expected, namespace().etag),
            "{flags}"
        );
    }
}

#[tokio::test]
async fn misspelt_place_or_none_beside_a_rule_is_a_usage_error_and_changes_nothing() {
    for (flags, cause) in [
        ("--key hedaer:x-user", "write host, host:PATTERN"),
        ("--reads none --reads GET", "`--reads none` together with a rule"),
    ] {
        let node = node_with(declared());
        let ran = mesh(&node, &format!("namespaces policy orders {flags}")).await;
        assert!(ran.exit == 2 && ran.err.contains(cause), "{flags}: {}", ran.err);
        assert!(node.requests::<()>("SetNamespacePolicy").is_empty());
    }
}
