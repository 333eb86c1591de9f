//! A namespace with peers of its own, for the tests of the shard API.

use harness::{
    Mesh, SOON,
    api::{nodes::admin, records::unique, wire::Wire},
    wait_until,
};
use serde_json::{Value, json};

/// Both forms of the API over HTTP/2 and HTTP/3.
pub const WIRES: [Wire; 4] = [Wire::H2, Wire::Grpc, Wire::H3, Wire::GrpcH3];

/// Two peers in two zones, and an active namespace that uses only them.
pub struct Placed {
    pub namespace: String,
    pub peers: [String; 2],
}

impl Placed {
    pub fn on(mesh: &Mesh, shards: u32) -> Self {
        let namespace = unique("shards");
        let peers = ["a", "b"].map(|zone| format!("{namespace}-{zone}"));
        let at = admin(mesh);
        for (peer, zone) in peers.iter().zip(["a", "b"]) {
            let labels = json!({ "of": namespace, "zone": zone });
            let zone = format!("{namespace}-{zone}");
            let peer = json!({ "id": peer, "endpoints": ["127.0.0.1:9000"], "zone": zone, "labels": labels });
            at.call("RegisterPeer", peer).ok();
        }
        let made = json!({ "id": namespace, "shards": shards, "selector": format!("of={namespace}") });
        let made = at.call("CreateNamespace", made).ok();
        assert_eq!(made.str("phase"), "CREATING");
        let whole = || at.call("GetNamespace", json!({ "id": namespace })).ok().str("phase") == "ACTIVE";
        wait_until(SOON, "the shards to be made", whole).unwrap();
        let operation = at.call("GetOperation", json!({ "id": made.str("operation") })).ok();
        assert_eq!(
            (operation.str("state"), &operation.json["done"]),
            ("SUCCEEDED", &json!(shards))
        );
        Self { namespace, peers }
    }

    pub fn shard(&self, shard: u32) -> Value {
        json!({ "namespace": self.namespace, "shard": shard })
    }

    pub fn with(&self, shard: u32, more: Value) -> Value {
        let mut request = self.shard(shard);
        request
            .as_object_mut()
            .unwrap()
            .extend(more.as_object().unwrap().clone());
        request
    }
}
