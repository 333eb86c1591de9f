//! A peer's router follows the mesh with the peer's secret, and the status names one that cannot.

use serde_json::json;

use super::{Caller, confinement::serve, finding, orders};
use crate::{shards::hold, world::World};

const SHARDS: &str = "/meshkit/shards:watch?followEndpoints=true&snapshot=true&namespace=carts";
const NAMESPACE: &str = "/meshkit/namespaces:watch?id=carts";

#[tokio::test]
async fn peer_secret_follows_only_its_own_service_and_only_while_it_is_valid() {
    let world = World::one().await;
    serve(&world, "carts", "shop", "EXCLUSIVE").await;
    serve(&world, "bills", "billing", "EXCLUSIVE").await;
    let peer = Caller::service(&world, "shop").join("shop", "router", 2).await;

    peer.get("/meshkit/namespaces/carts").await.expect(200);
    let (mut namespaces, _) = peer.watch(NAMESPACE).await;
    let (mut shards, _) = peer.watch(SHARDS).await;
    let snapshot = shards.next_non_progress().await.data;
    let shard = &snapshot["snapshot"]["items"][0]["shard"];
    assert_eq!(
        json!([shard["owner"], shard["ownerEndpoints"]]),
        json!(["shop", ["10.0.0.7:8443"]])
    );
    hold(&world, "bills/0", "pause").await;
    hold(&world, "carts/1", "pause").await;
    let unit = shards.next_non_progress().await.data;
    assert_eq!(unit["unit"]["changes"][0]["after"]["shard"]["namespace"], "carts");
    assert!(world.leader().refusals.0.lock().is_empty());

    for path in [SHARDS, NAMESPACE, "/meshkit/namespaces/carts"] {
        peer.get(&path.replace("carts", "bills"))
            .await
            .refused(403, "scope_missing");
    }
    for path in [
        "/meshkit/shards:watch",
        "/meshkit/shards:watch?peer=router&followEndpoints=true",
        "/meshkit/namespaces:watch",
        "/meshkit/namespaces",
    ] {
        peer.get(path).await.refused(403, "scope_missing");
    }
    let join = peer
        .post("/meshkit/services/shop:join", super::process("another", 3))
        .await;
    join.refused(403, "scope_missing");

    peer.peer("router:leave").await.expect(200);
    for events in [&mut shards, &mut namespaces] {
        assert_eq!(events.next_non_progress().await.data["code"], "unauthenticated");
    }
}

#[tokio::test]
async fn stuck_map_is_a_finding_while_it_is_reported_and_causes_no_commit() {
    let world = World::one().await;
    let peer = orders(&world).await.join("orders", "a", 1).await;
    let before = world.leader().handle.view().position();

    let stuck = json!({ "stuckMap": format!("the token\nhas expired{}", "!".repeat(500)) });
    peer.post("/meshkit/peers/a:heartbeat", stuck).await.expect(200);
    let found = finding(&world, "MAP_STUCK", true).await;
    assert_eq!([&found["severity"], &found["service"]], ["warning", "orders"]);
    assert_eq!(found["detail"], format!("a: the token has expired{}", "!".repeat(179)));

    peer.peer("a:heartbeat").await.expect(200);
    finding(&world, "MAP_STUCK", false).await;
    assert_eq!(world.leader().handle.view().position(), before);
}
