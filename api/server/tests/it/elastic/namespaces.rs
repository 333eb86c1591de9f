//! The creation and the settings of elastic namespaces, and joins of their services.

use serde_json::json;

use super::{KEY, create, join, orders, ranges};
use crate::{
    shards::get,
    world::{ADMIN, READ, World},
};

#[tokio::test]
async fn namespace_without_a_count_has_sixteen_ranges() {
    let world = orders().await;
    let namespace = get(&world, "/meshkit/namespaces/orders").await;
    assert_eq!(namespace["shards"], 0);
    assert_eq!(namespace["elastic"], json!({ "cutBits": 64, "readersMax": 2 }));
    let listed = ranges(&get(&world, "/meshkit/shards?namespace=orders").await["items"]);
    let expected = (0..16).map(|at| format!("{at} {at:x}000000000000000-{at:x}fffffffffffffff"));
    assert_eq!(listed, expected.collect::<Vec<_>>());
    let located = get(&world, &format!("/meshkit/shards:locate?namespace=orders&key={KEY}")).await;
    assert_eq!((&located["shard"], &located["shardCount"]), (&json!(11), &json!(0)));
}

#[tokio::test]
async fn invalid_elastic_settings_are_refused() {
    let world = World::one().await;
    for body in [
        json!({ "id": "n" }),
        json!({ "id": "n", "elastic": {} }),
        json!({ "id": "n", "service": "s", "shards": 4, "elastic": {} }),
        json!({ "id": "n", "service": "s", "elastic": { "cutBits": 3 } }),
        json!({ "id": "n", "service": "s", "elastic": { "cutBits": 65 } }),
        json!({ "id": "n", "service": "s", "elastic": { "readersMax": 17 } }),
    ] {
        create(&world, body).await.refused(400, "invalid_argument");
    }
    create(&world, json!({ "id": "n", "service": "s" })).await.expect(200);
    let locate = "/meshkit/shards:locate?namespace=n&key=k";
    let problem = world.call(READ, "GET", locate, None).await.refused(404, "not_found");
    assert_eq!(problem["detail"], "the key has no shard: namespace `n` is creating");
}

#[tokio::test]
async fn readers_max_changes_alone_and_only_in_an_elastic_namespace() {
    let world = orders().await;
    create(&world, json!({ "id": "fixed", "shards": 1 })).await.expect(200);
    let set = async |id: &str, body| {
        let path = format!("/meshkit/namespaces/{id}:policy");
        world.call(ADMIN, "POST", &path, Some(body)).await
    };
    let slower = set("orders", json!({ "policy": { "step": "90s" } })).await.expect(200);
    assert_eq!(slower["elastic"]["readersMax"], 2);
    let changed = set("orders", json!({ "readersMax": 0 })).await.expect(200);
    assert_eq!(changed["elastic"]["readersMax"], 0);
    assert_eq!(changed["policy"], slower["policy"]);
    let too_many = set("orders", json!({ "readersMax": 17 })).await;
    too_many.refused(400, "invalid_argument");
    let fixed = set("fixed", json!({ "readersMax": 1 })).await;
    fixed.refused(409, "namespace_not_elastic");
}

#[tokio::test]
async fn peer_without_ranges_joins_only_a_service_with_a_fixed_namespace() {
    let world = orders().await;
    let problem = join(&world, "old", false).await.refused(409, "client_too_old");
    assert!(problem.to_string().contains("0.3.0"), "{problem}");
    let fixed = json!({ "id": "fixed", "service": "shop", "shards": 1 });
    create(&world, fixed).await.expect(200);
    join(&world, "old", false).await.expect(200);
}
