//! Elastic namespaces: requests and output.

use proto::v1::{
    CreateNamespaceRequest, DiffShardsResponse, HashRange, ListShardsResponse, MergeShardsRequest, Namespace,
    ResizeShardsResponse, SetNamespacePolicyRequest, Shard, SplitShardRequest, namespace::Elastic,
};

use crate::{
    fake::{Fake, Reply},
    golden::{check, shown},
    mesh,
    shards::{namespace, shards},
};

fn elastic() -> Namespace {
    Namespace {
        shards: 0,
        service: "shop".into(),
        elastic: Some(Elastic {
            cut_bits: 16,
            readers_max: 8,
        }),
        ..namespace()
    }
}

fn halves() -> Vec<Shard> {
    let half = |shard, first: &str, last: &str, readers| Shard {
        shard,
        range: Some(HashRange {
            first: first.into(),
            last: last.into(),
        }),
        readers,
        ..shards().remove(0)
    };
    vec![
        half(16, "1000000000000000", "17ffffffffffffff", Vec::new()),
        half(
            17,
            "1800000000000000",
            "1fffffffffffffff",
            vec!["p2".into(), "p4".into()],
        ),
    ]
}

fn node() -> Fake {
    let resized = |shards| Reply::at(&ResizeShardsResponse { shards }, 44);
    let counted = DiffShardsResponse {
        shards: 17,
        ..DiffShardsResponse::default()
    };
    let node = Fake::default();
    node.says("CreateNamespace", [Reply::at(&elastic(), 41)])
        .says("SetNamespacePolicy", [Reply::at(&elastic(), 41)])
        .says("GetNamespace", [Reply::at(&elastic(), 43)])
        .says("DiffShards", [Reply::at(&counted, 43)])
        .says("LocateShard", [Reply::at(&halves()[1], 43)])
        .says("SplitShard", [resized(halves())])
        .says("MergeShards", [resized(halves()[..1].to_vec())]);
    node
}

#[tokio::test]
async fn ranges_and_readers_are_shown() {
    let node = node();
    let page = |items, next_cursor: &str| ListShardsResponse {
        items,
        next_cursor: next_cursor.into(),
        ..ListShardsResponse::default()
    };
    let fixed = vec![Shard {
        namespace: "carts".into(),
        ..shards().remove(0)
    }];
    let pages = [page(fixed.clone(), "1"), page(halves(), "2"), page(fixed, "")];
    node.says("ListShards", pages.iter().map(Reply::ok));
    let mut transcript = String::new();
    for line in [
        "namespaces create orders",
        "namespaces create orders --shards 4 --readers-max 2",
        "namespaces create orders --service shop --wait",
        "namespaces get orders",
        "shards list",
        "shards locate orders customer-17",
        "shards split orders/1",
        "shards split orders/1 -o name",
        "shards split orders",
        "shards split orders/1 --key k --at 1800000000000000",
        "shards merge orders/16 orders/17",
        "shards merge orders/16 carts/17",
    ] {
        transcript += &format!("$ mesh {line}\n{}", shown(&mesh(&node, line).await));
    }
    check("elastic.txt", &transcript);
}

/// Runs a command, and returns its last request.
async fn last_request<M: prost::Message + Default>(line: &str) -> M {
    let node = node();
    let ran = mesh(&node, line).await;
    assert_eq!(ran.exit, 0, "{line}: {}", ran.err);
    node.asked().last().unwrap().message()
}

#[tokio::test]
async fn flags_reach_the_requests() {
    let line = "namespaces create orders --service shop --readers-max 8 --cut-bits 16";
    let create: CreateNamespaceRequest = last_request(line).await;
    assert_eq!((create.shards, create.elastic), (0, elastic().elastic));
    let policy: SetNamespacePolicyRequest = last_request("namespaces policy orders --readers-max 0").await;
    assert_eq!(
        (policy.readers_max, policy.policy, policy.rebalance),
        (Some(0), None, None)
    );
    let by_key: SplitShardRequest = last_request("shards split orders --key customer-17").await;
    assert_eq!((by_key.shard, by_key.key.as_str()), (17, "customer-17"));
    let by_cuts: SplitShardRequest = last_request("shards split orders/1 --at a b --at c,d").await;
    assert_eq!((by_cuts.shard, by_cuts.cuts.join(" ")), (1, "a b c d".to_owned()));
    let merge: MergeShardsRequest = last_request("shards merge orders/17 orders/16 --if-match e-1").await;
    assert_eq!((merge.shard, merge.other, merge.if_match.as_str()), (17, 16, "e-1"));
}
