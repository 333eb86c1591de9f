//! `mesh services`, the `--service` filters and the services' metrics, with two services on one mesh.

use harness::{
    Mesh, SOON,
    api::{
        metrics::has_metric,
        nodes::{admin, follower, leader},
    },
    operator::shell::run,
    presets::stable_leader,
    wait_until,
};
use serde_json::{Value, json};

use super::reporter::Reporter;

fn service(mesh: &Mesh, name: &str) -> Value {
    admin(mesh).call("GetService", json!({ "name": name })).ok().json
}

/// Starts a mesh whose peers stay alive without heartbeats. The service `shop` has two namespaces.
fn start() -> Mesh {
    let mesh = Mesh::start(stable_leader()).unwrap();
    run(&mesh, "config set presence.suspect_after=10m");
    for (namespace, service) in [("orders", "shop"), ("carts", "shop"), ("mail", "mail")] {
        run(
            &mesh,
            &format!("namespaces create {namespace} --service {service} --shards 1 --wait"),
        );
    }
    mesh
}

#[test]
fn crashed_and_stopped_services_are_told_apart() {
    let mesh = start();
    let [shop, mail] = ["shop", "mail"].map(|name| Reporter::join(&mesh, name));
    let serve = |share: f64| {
        ["shop", "mail"]
            .iter()
            .all(|name| service(&mesh, name)["served"] == share)
    };
    wait_until(SOON, "served keys", || serve(1.0)).unwrap();
    for (noun, names) in [
        ("peers", "peer/shop\n"),
        ("presence", "presence/shop\n"),
        ("namespaces", "namespace/carts\nnamespace/orders\n"),
        ("shards", "shard/carts/0\nshard/orders/0\n"),
    ] {
        assert_eq!(run(&mesh, &format!("{noun} list --service shop -o name")), names);
    }
    let first = admin(&mesh).call("ListServices", json!({ "limit": 1 })).ok();
    let rest = run(
        &mesh,
        &format!("services list -o name --cursor={}", first.str("nextCursor")),
    );
    assert_eq!(rest, "service/shop\n");
    admin(&mesh)
        .call("GetService", json!({ "name": "orders" }))
        .refused("not_found");

    mail.call("LeavePeer", json!({})).ok();
    shop.call("LeavePeer", json!({ "crashed": true })).ok();
    assert!(serve(0.0));
    assert_eq!(service(&mesh, "mail")["health"], "stopped");
    let located = run(&mesh, "shards locate orders k");
    assert!(
        located.contains("owner_crashed") && !located.contains("active"),
        "{located}"
    );
    for command in ["peers list", "presence list", "services list"] {
        let text = run(&mesh, command);
        let row = text.lines().find(|line| line.starts_with("mail")).unwrap();
        assert!(row.contains("stopped") && !row.contains("dead"), "{text}");
    }
    assert!(run(&mesh, "status --service mail").contains("1 dead, 1 stopped"));
    for line in [
        r#"meshkit_service_keys_served_ratio{service="shop",namespace="carts"} 0.0"#,
        r#"meshkit_service_shards_unserved{service="shop",namespace="carts",cause="owner_crashed"} 1.0"#,
        r#"meshkit_service_peers{service="mail",health="stopped"} 1.0"#,
    ] {
        assert!(has_metric(&mesh, leader(&mesh), line), "{line}");
    }
}

#[test]
fn new_leader_knows_earlier_outage_and_counts_only_new_requests() {
    let mesh = start();
    let mail = Reporter::join(&mesh, "mail");
    // Each report waits for a sample, so all nodes have sampled `shop` without a peer.
    mail.report_until(600, 600);
    mail.report_until(1_000, 1_000);
    Reporter::join(&mesh, "shop");
    wait_until(SOON, "served keys", || service(&mesh, "shop")["served"] == 1.0).unwrap();

    admin(&mesh)
        .call("TransferLeadership", json!({ "to": follower(&mesh) }))
        .ok();
    mail.report_until(1_000, 0);
    mail.report_until(1_030, 30);
    assert_eq!(service(&mesh, "shop")["lastHour"][0]["served"], 0.0);
}
