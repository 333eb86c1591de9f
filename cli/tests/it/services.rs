//! Namespaces of a service, and the peers that joined it.

use proto::v1::{CreateNamespaceRequest, DiffShardsResponse, Namespace, Peer, namespace::Ownership};

use crate::{
    fake::{Fake, Reply},
    golden::{check, shown},
    mesh, records,
    shards::namespace,
};

#[tokio::test]
async fn service_and_ownership_are_sent_and_shown() {
    let created = Namespace {
        service: "shop".into(),
        ownership: Ownership::Affinity.into(),
        ..namespace()
    };
    let peer = Peer {
        service: "shop".into(),
        ..records::peers().remove(0)
    };
    let node = Fake::default();
    node.says("CreateNamespace", [Reply::at(&created, 41)])
        .says("GetNamespace", [Reply::at(&created, 43)])
        .says("DiffShards", [Reply::at(&DiffShardsResponse::default(), 43)])
        .says("GetPeer", [Reply::ok(&peer)]);
    let mut transcript = String::new();
    for line in [
        "namespaces create orders --shards 4 --service shop --ownership Affinity",
        "namespaces create orders --shards 4 --ownership shared",
        "namespaces get orders",
        "peers get p1",
    ] {
        transcript += &format!("$ mesh {line}\n{}", shown(&mesh(&node, line).await));
    }
    check("services.txt", &transcript);
    let sent: CreateNamespaceRequest = node.asked()[0].message();
    assert_eq!((sent.service.as_str(), sent.ownership()), ("shop", Ownership::Affinity));
}
