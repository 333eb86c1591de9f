//! A namespace's request rules, and the finding for peers that disagree.

use meshkit_api_server::Config;
use serde_json::{Value, json};
use statemachine::{
    ObservePeers,
    record::Health,
    requests::{KEYS_MAX, List, PATTERNS_MAX, RULE_BYTES_MAX, Rules, TOTAL_BYTES_MAX},
};

use super::{Caller, JOIN, finding, orders, process};
use crate::{
    shards::propose,
    world::{TestResponse, World},
};

const POLICY: &str = "/meshkit/namespaces/orders:policy";
const DIFFER: &str = "REQUEST_RULES_DIFFER";

async fn join(service: &Caller<'_>, id: &str, requests: Value) -> TestResponse {
    let mut body = process(id, 1);
    body["requestsNamespace"] = "orders".into();
    body["requests"] = requests;
    service.post(JOIN, body).await
}

async fn declare(admin: &Caller<'_>, requests: Value) -> TestResponse {
    admin.post(POLICY, json!({ "requests": requests })).await
}

async fn kill(world: &World, id: &str) {
    let seen = vec![(id.parse().unwrap(), Health::Unknown, Health::Dead)];
    propose(world, ObservePeers { seen }.into()).await;
}

fn texts(list: &Value) -> Vec<String> {
    let items = list.as_array().into_iter().flatten();
    items.map(|text| text.as_str().unwrap().to_owned()).collect()
}

fn rules(lists: &Value) -> Rules {
    Rules {
        keys: texts(&lists["keys"]),
        reads: texts(&lists["reads"]),
        streams: texts(&lists["streams"]),
    }
}

fn parse(lists: &Value) -> Result<Rules, String> {
    let given = rules(lists);
    Rules::new(&given.keys, &given.reads, &given.streams)
}

#[test]
fn rules_are_read_as_in_the_shared_vectors() {
    let vectors: Value = serde_json::from_str(include_str!("../../../../vectors/request-rules.json")).unwrap();
    let limits = json!({
        "keys": KEYS_MAX, "reads": PATTERNS_MAX, "streams": PATTERNS_MAX,
        "ruleBytes": RULE_BYTES_MAX, "totalBytes": TOTAL_BYTES_MAX,
    });
    assert_eq!(vectors["limits"], limits);

    for case in vectors["canonical"].as_array().unwrap() {
        assert_eq!(parse(&case["given"]), Ok(rules(&case["rules"])), "{case}");
    }
    for (list, invalid) in [
        ("keys", "invalidKeys"),
        ("reads", "invalidPatterns"),
        ("streams", "invalidPatterns"),
    ] {
        for text in texts(&vectors[invalid]) {
            assert!(parse(&json!({ list: [text] })).is_err(), "{list}: {text}");
        }
    }
    for case in vectors["complete"].as_array().unwrap() {
        let declared = rules(&case["declared"]);
        let own = rules(&case["own"]);
        let contradicted = match case["refused"].as_str() {
            Some("keys") => Some(List::Keys),
            Some("reads") => Some(List::Reads),
            Some("streams") => Some(List::Streams),
            _ => None,
        };
        assert_eq!(declared.contradicted_by(&own), contradicted, "{case}");
        let used = declared.complete(&own, case["oneShard"] == true);
        assert_eq!(used.ok(), case.get("used").map(rules), "{case}");
    }
}

#[tokio::test]
async fn rules_are_stored_canonically_and_reach_watches_and_the_audit_trail() {
    let world = World::one().await;
    let admin = Caller::admin(&world);
    let body = json!({ "id": "orders", "shards": 2, "requests": { "keys": ["header:X-Id"], "reads": ["GET:/"] } });
    let created = admin.post("/meshkit/namespaces", body).await.expect(200);
    assert_eq!(
        created["requests"],
        json!({ "keys": ["header:x-id"], "reads": ["GET"], "streams": [] })
    );
    let (mut events, _) = Caller::service(&world, "orders")
        .watch("/meshkit/namespaces:watch?id=orders")
        .await;

    let longer = json!({ "keys": ["header:x-id", "path:2"], "reads": [], "streams": ["GET:/events"] });
    let previewed = declare(&admin.with("mesh-dry-run", "true"), json!({ "keys": ["path:9"] })).await;
    previewed.expect(200);
    let once = admin.with("idempotency-key", "k1");
    declare(&once, longer.clone()).await.expect(200);
    assert_eq!(declare(&once, longer.clone()).await.header("mesh-replayed"), "true");
    assert_eq!(declare(&once, json!({})).await.json()["code"], "idempotency_key_reused");

    let unit = events.next_non_progress().await.data;
    assert_eq!(unit["unit"]["changes"][0]["after"]["namespace"]["requests"], longer);
    let trail = admin
        .get("/meshkit/audit?action=namespaces.set_policy")
        .await
        .expect(200);
    assert_eq!(
        trail["items"][0]["changes"][0]["after"]["namespace"]["requests"],
        longer
    );

    let other_part = admin
        .post(POLICY, json!({ "policy": { "movesMax": 3 } }))
        .await
        .expect(200);
    assert_eq!(other_part["requests"], longer);
    assert_eq!(declare(&admin, json!({})).await.expect(200)["requests"], Value::Null);
}

#[tokio::test]
async fn invalid_and_oversized_rules_are_refused_with_the_reason() {
    let world = World::one().await;
    let service = orders(&world).await;
    let numbered = |count: usize, prefix: &str| Vec::from_iter((1..=count).map(|number| format!("{prefix}{number}")));
    let long = format!("GET:/{}", "a".repeat(200));

    for (requests, reason) in [
        (json!({ "keys": ["path:0"] }), "segments count from 1"),
        (json!({ "keys": numbered(17, "path:") }), "at most 16 rules"),
        (json!({ "reads": numbered(65, "GET:/") }), "at most 64 rules"),
        (
            json!({ "keys": [format!("query:{}", "a".repeat(251))] }),
            "at most 256 bytes",
        ),
        (json!({ "streams": numbered(64, &long) }), "the limit is 8192"),
    ] {
        let responses = [
            declare(&Caller::admin(&world), requests.clone()).await,
            join(&service, "a", requests).await,
        ];
        for response in responses {
            let problem = response.refused(400, "invalid_argument");
            assert!(problem["detail"].as_str().unwrap().contains(reason), "{problem}");
        }
    }
}

#[tokio::test]
async fn keys_change_only_after_their_peers_are_dead_and_those_cannot_return() {
    let world = World::one().await;
    let service = orders(&world).await;
    let admin = Caller::admin(&world);
    let old = json!({ "keys": ["path:2"] });
    let new = json!({ "keys": ["path:1"] });
    let joined = join(&service, "a", old.clone()).await.expect(200);
    let peer = Caller::new(&world, joined["secret"].as_str().unwrap().to_owned());
    declare(&admin, old.clone()).await.expect(200);

    join(&service, "b", new.clone())
        .await
        .refused(409, "request_rules_differ");
    declare(&admin, new.clone()).await.refused(409, "key_rules_in_use");
    kill(&world, "a").await;
    peer.peer("a:heartbeat").await.expect(200);

    service.join("orders", "sdk", 2).await;
    assert_eq!(
        declare(&admin, new.clone()).await.json()["code"],
        "confirmation_required"
    );
    let mistaken = json!({ "requests": new, "confirm": "carts" });
    admin.post(POLICY, mistaken).await.refused(400, "invalid_argument");
    admin
        .post(POLICY, json!({ "requests": new, "confirm": "orders" }))
        .await
        .expect(200);

    peer.peer("a:heartbeat").await.refused(401, "unauthenticated");
    join(&service, "a", old).await.refused(409, "request_rules_differ");
}

#[tokio::test]
async fn peers_that_disagree_on_an_undeclared_list_are_a_critical_finding() {
    // Later levels refuse a peer whose keys differ.
    let world = World::at_level(1, Config::default(), 6).await;
    let service = orders(&world).await;
    join(&service, "a", json!({ "keys": ["path:2"], "reads": ["GET", "HEAD"] }))
        .await
        .expect(200);
    join(
        &service,
        "b",
        json!({ "keys": ["path:2", "header:id"], "reads": ["HEAD", "GET"] }),
    )
    .await
    .expect(200);
    join(&service, "c", json!({ "keys": ["path:2"], "reads": ["GET"] }))
        .await
        .expect(200);
    finding(&world, DIFFER, false).await;

    join(&service, "d", json!({ "keys": ["path:1"] })).await.expect(200);
    let found = finding(&world, DIFFER, true).await;
    assert_eq!([&found["severity"], &found["service"]], ["critical", "orders"]);
    assert_eq!(found["detail"], "a has `--key path:2`, but d has `--key path:1`");
    assert!(
        found["hint"]
            .as_str()
            .unwrap()
            .ends_with("`mesh namespaces policy orders --key path:2 --key header:id`"),
        "{found}"
    );
    kill(&world, "d").await;
    finding(&world, DIFFER, false).await;

    // Each of two lists is a part of the longest, but neither is a part of the other.
    join(&service, "e", json!({ "keys": ["path:2"], "reads": ["HEAD"] }))
        .await
        .expect(200);
    let detail = finding(&world, DIFFER, true).await["detail"].to_string();
    assert!(
        detail.contains("c has `--reads GET`") && detail.contains("e has `--reads HEAD`"),
        "{detail}"
    );
    declare(&Caller::admin(&world), json!({ "reads": ["GET"] }))
        .await
        .expect(200);
    finding(&world, DIFFER, false).await;
}

#[tokio::test]
async fn peer_without_rules_in_a_namespace_that_declares_keys_is_a_notice() {
    const UNKNOWN: &str = "REQUEST_RULES_UNKNOWN";
    let world = World::one().await;
    let service = orders(&world).await;
    let keys = json!({ "keys": ["path:2"] });
    declare(&Caller::admin(&world), keys.clone()).await.expect(200);
    join(&service, "a", keys).await.expect(200);
    finding(&world, UNKNOWN, false).await;

    service.post(JOIN, process("old", 1)).await.expect(200);
    let found = finding(&world, UNKNOWN, true).await;
    assert!(found["detail"].as_str().unwrap().starts_with("old has"), "{found}");
    kill(&world, "old").await;
    finding(&world, UNKNOWN, false).await;
}
