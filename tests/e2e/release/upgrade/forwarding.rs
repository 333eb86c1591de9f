//! A node forwards a caller's limited scope to a leader of the release.

use harness::{
    Mesh, Programs,
    api::{
        clients::caller,
        credentials::{dev_file, token_with_claims},
        nodes::{follower, leader},
        records::register,
        wire::Wire,
    },
    operator::shell::run,
    presets::stable_leader,
};
use serde_json::json;

use super::versions::{TODAY, replaced};

const ORDERS: &str = "mesh.operate:service/orders";

#[test]
#[cfg_attr(missing = "released", ignore = "needs released")]
fn released_leader_keeps_the_limit_of_a_forwarded_scope() {
    let mut mesh = Mesh::start_as(stable_leader(), Programs::RELEASED_NODE).unwrap();
    register(&mesh, "shared");
    let node = follower(&mesh);
    replaced(&mut mesh, node, TODAY);
    assert_ne!(leader(&mesh), node);

    let token = token_with_claims(&mesh, &dev_file(&mesh, "jwt.key"), |claims| {
        (claims["sub"], claims["scope"]) = (json!("ann"), json!(format!("mesh.read {ORDERS}")));
    });
    let ann = caller(&mesh, node, Wire::H2, "read").bearer(&token);
    let ann = ann.with("mesh-route", "forward");
    let refused = ann
        .call("CordonPeer", json!({ "id": "shared" }))
        .refused("scope_missing");
    assert!(refused.str("detail").contains(ORDERS), "{refused:?}");

    run(&mesh, "namespaces create orders --service orders --shards 1 --wait");
    ann.call("PauseShard", json!({ "namespace": "orders", "shard": 0 }))
        .ok();
}
