//! A release's request rules, ticket rule, lost save, secret and credentials (`scripts/fixtures/rules.py`).

use harness::{
    Mesh,
    api::{clients::caller, wire::Wire},
};
use serde_json::{Value, json};

use crate::release::{Release, includes};

/// Asserts that today's node obeys them. It changes nothing.
pub fn are_in_force(release: Release, mesh: &Mesh) {
    let released: Value = serde_json::from_str(&release.text("rules.json")).unwrap();
    let admin = caller(mesh, 1, Wire::H2, "admin");
    let holder_of = |credential: &str| {
        admin
            .clone()
            .bearer(released["credentials"][credential].as_str().unwrap())
    };

    // The key derives from the mesh's secret. A peer's secret and both tokens of the release may ask for it.
    for credential in ["secret", "service", "person"] {
        let reply = holder_of(credential).get("/meshkit/namespaces/ledger/forwarding-key");
        assert_eq!(reply.ok().json["key"], released["forwardingKey"], "{credential}");
    }
    holder_of("person")
        .call("CordonPeer", json!({ "id": "edge-1" }))
        .refused("scope_missing");

    // These were the key rules until the release replaced them.
    let join = json!({
        "service": "ledger", "endpoints": ["today.example:8080"],
        "requestsNamespace": "ledger", "requests": { "keys": ["path:2"] },
    });
    let refused = holder_of("service")
        .call("JoinPeer", join)
        .refused("request_rules_differ");
    assert!(refused.str("detail").contains("header:x-ledger"), "{refused:?}");

    // A rollback has removed this form from the ticket's pattern.
    let refused = mesh.mesh("peers deregister edge-1 --ticket INC-3 --yes".split(' '));
    let refused = refused.expect_code(6).unwrap();
    assert!(refused.stderr.contains("`CHG-{number}`"), "{refused:?}");

    lost_save_is_in_the_timeline(&released, mesh);
}

fn lost_save_is_in_the_timeline(released: &Value, mesh: &Mesh) {
    let line = format!("{} -o json", released["why"].as_str().unwrap());
    let timeline = mesh.mesh(line.split(' ')).ok().unwrap().json().unwrap();
    let mut changes = timeline["changes"].as_array().unwrap().iter();
    let lost = changes.find(|change| includes(change, &released["lostSave"]));

    // These are the peer's own words.
    let detail = lost.and_then(|change| change["detail"].as_str());
    assert!(
        detail.is_some_and(|text| text.contains("it ignored SIGTERM")),
        "{timeline}"
    );
}
