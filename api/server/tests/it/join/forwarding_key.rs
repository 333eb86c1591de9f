//! The key with which peers prove that a forwarded request is theirs.

use base64::{Engine as _, prelude::BASE64_STANDARD};

use super::{
    Caller,
    confinement::{delete_carts, serve},
    create, orders,
};
use crate::world::{OBSERVE, World};

fn path(namespace: &str) -> String {
    format!("/meshkit/namespaces/{namespace}/forwarding-key")
}

async fn key(caller: &Caller<'_>, namespace: &str) -> Vec<u8> {
    let response = caller.get(&path(namespace)).await;
    let key = BASE64_STANDARD
        .decode(response.expect(200)["key"].as_str().unwrap())
        .unwrap();
    assert_eq!(response.header("cache-control"), "no-store");
    assert_eq!(key.len(), 32);
    key
}

#[tokio::test]
async fn every_node_gives_a_service_its_peers_and_observers_one_key_for_one_commit() {
    let world = World::three().await;
    let service = orders(&world).await;
    create(&world, "bills", "billing", "EXCLUSIVE").await;
    let peer = service.join("orders", "a", 1).await;
    let before = world.leader().handle.view().position().revision;

    let follower = Caller {
        node: world.follower_number(),
        ..service.clone()
    };
    let (first, concurrent) = tokio::join!(key(&follower, "orders"), key(&peer, "orders"));
    assert_eq!(first, concurrent);
    let observer = Caller::new(&world, world.token(OBSERVE));
    for node in 1..=3 {
        for caller in [&service, &peer, &observer] {
            assert_eq!(key(&Caller { node, ..caller.clone() }, "orders").await, first);
        }
    }
    assert_ne!(key(&observer, "bills").await, first);
    assert_eq!(world.leader().handle.view().position().revision, before.next());

    for caller in [&service, &peer] {
        caller.get(&path("bills")).await.refused(403, "scope_missing");
    }
    service.get(&path("typo")).await.refused(404, "not_found");
    let trail = observer
        .get("/meshkit/audit?action=mesh.create_secret")
        .await
        .expect(200);
    let change = &trail["items"][0]["changes"][0];
    assert_eq!(change["kind"], "mesh");
    assert!(change["before"].is_null() && change["after"].is_null(), "{change}");
}

#[tokio::test]
async fn key_differs_between_meshes_and_between_lives_of_a_name() {
    let mut keys = Vec::new();
    for _ in 0..2 {
        let world = World::one().await;
        serve(&world, "carts", "shop", "EXCLUSIVE").await;
        keys.push(key(&Caller::service(&world, "shop"), "carts").await);
        delete_carts(&world).await;
        create(&world, "carts", "bank", "EXCLUSIVE").await;
        keys.push(key(&Caller::service(&world, "bank"), "carts").await);
    }
    assert_eq!(std::collections::BTreeSet::from_iter(keys).len(), 4);
}
