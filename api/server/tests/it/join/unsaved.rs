//! Reports that a process was killed before it had saved.

use serde_json::{Value, json};

use super::{Caller, confinement::serve, finding};
use crate::world::World;

const REPORT: &str = "/meshkit/peers/b:report-unsaved";
const DETAIL: &str = "the process of shard 1 did not exit within --drain (10s) after SIGTERM";

/// Returns a report about the upper of two shards.
fn report(namespace: &str) -> Value {
    let ranges = json!([{ "first": "8000000000000000", "last": "ffffffffffffffff" }]);
    json!({ "namespace": namespace, "ranges": ranges, "detail": DETAIL })
}

async fn changes(caller: &Caller<'_>, hash: &str, more: &str) -> Vec<Value> {
    let timeline = caller
        .get(&format!("/meshkit/shards:why?namespace=carts&keyHash={hash}{more}"))
        .await;
    timeline.expect(200)["changes"].as_array().unwrap().clone()
}

#[tokio::test]
async fn report_shows_in_the_status_and_in_the_timelines_of_its_keys_after_its_peer_is_gone() {
    let world = World::three().await;
    serve(&world, "carts", "shop", "EXCLUSIVE").await;
    let admin = Caller::admin(&world);
    let peer = admin.join("shop", "b", 2).await;
    for _ in 0..2 {
        assert_eq!(peer.post(REPORT, report("carts")).await.expect(200)["id"], "b");
    }
    peer.peer("b:leave").await.expect(200);
    admin.send("DELETE", "/meshkit/peers/b", None).await.expect(200);

    let found = finding(&world, "CHANGES_UNSAVED", true).await;
    assert_eq!(
        [&found["severity"], &found["service"], &found["namespace"]],
        ["warning", "shop", "carts"]
    );
    let detail = found["detail"].as_str().unwrap();
    assert!(
        detail.starts_with("b at 20") && detail.ends_with(&format!(", shard 1: {DETAIL}")),
        "{detail}"
    );

    // A follower has only the replicated state, as a new leader has.
    let follower = Caller {
        node: world.follower_number(),
        ..admin.clone()
    };
    let inside = changes(&follower, "8000000000000000", "").await;
    assert_eq!(
        Vec::from_iter(inside.iter().map(|change| &change["kind"])),
        ["created", "unsaved"]
    );
    let sentence = format!("changes that were not saved are lost on b: {DETAIL}");
    assert_eq!(
        json!([inside[1]["detail"], inside[1]["shard"], inside[1]["owner"]]),
        json!([sentence, 1, "shop"])
    );
    assert_eq!(changes(&follower, "7fffffffffffffff", "").await.len(), 1);

    let trail = admin
        .get("/meshkit/audit?action=peers.report_unsaved")
        .await
        .expect(200);
    assert_eq!(trail["items"][0]["proposedAt"], inside[1]["at"]);
    assert_eq!(
        trail["items"][0]["detail"],
        format!("unsaved changes in carts are lost: {DETAIL}")
    );
}

#[tokio::test]
async fn report_needs_the_own_secret_and_service_and_is_bounded() {
    let world = World::one().await;
    serve(&world, "carts", "shop", "EXCLUSIVE").await;
    serve(&world, "bills", "billing", "EXCLUSIVE").await;
    let service = Caller::service(&world, "shop");
    let peer = service.join("shop", "b", 2).await;

    for caller in [service.clone(), service.join("shop", "c", 3).await] {
        caller.post(REPORT, report("carts")).await.refused(403, "scope_missing");
    }
    peer.post(REPORT, report("bills"))
        .await
        .refused(400, "invalid_argument");
    let range = &report("carts")["ranges"][0];
    for ranges in [
        json!([]),
        json!([{ "first": "1", "last": "2" }]),
        json!(vec![range; 257]),
    ] {
        let body = json!({ "namespace": "carts", "ranges": ranges });
        peer.post(REPORT, body).await.refused(400, "invalid_argument");
    }

    let mut sent = 0;
    let refused = loop {
        let mut body = report("carts");
        body["detail"] = sent.to_string().into();
        let response = peer.post(REPORT, body).await;
        if response.status != 200 {
            break response.refused(429, "rate_limited");
        }
        sent += 1;
        assert!(sent < 300, "the reports have no limit");
    };
    assert!(
        sent >= 255 && refused["detail"].as_str().unwrap().contains("has sent too many"),
        "{sent}: {refused}"
    );

    let path = "/meshkit/shards:why?namespace=carts&keyHash=8000000000000000";
    let timeline = Caller::admin(&world).get(path).await.expect(200);
    assert!(
        timeline["unknown"]
            .to_string()
            .contains("Reports of unsaved changes up to"),
        "{timeline}"
    );
}
