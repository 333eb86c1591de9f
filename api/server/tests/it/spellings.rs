//! REST bodies and queries as people and their tools write them. Each has the clean request's result, or a clear error.

use serde_json::{Value, json};

use crate::world::{ADMIN, TestResponse, World};

const JSON: &str = "application/json";

async fn post(world: &World, path: &str, content_type: &str, body: &[u8]) -> TestResponse {
    let headers = [("content-type", content_type)];
    let request = world.request(ADMIN, "POST", &format!("/meshkit/{path}"), None, &headers);
    world.h1(1, None, request.map(|_| body.to_vec().into())).await
}

async fn get(world: &World, path: &str) -> TestResponse {
    world.call(ADMIN, "GET", &format!("/meshkit/{path}"), None).await
}

fn utf16(text: &str, bytes: fn(u16) -> [u8; 2]) -> Vec<u8> {
    text.encode_utf16().flat_map(bytes).collect()
}

#[track_caller]
fn assert_explains(problem: &Value, cause: &str) {
    let text = format!("{} {}", problem["detail"], problem["hint"]);
    assert!(text.contains(cause), "`{cause}` is not in {text}");
}

/// A key is replayed only for an equal request, so a replay shows that every field was parsed identically.
#[track_caller]
fn assert_replayed(answer: &TestResponse) {
    answer.expect(200);
    assert_eq!(answer.header("mesh-replayed"), "true");
}

#[tokio::test]
async fn body_variants_equal_the_clean_body() {
    let world = World::one().await;
    let clean = r#"{"id": "p1", "endpoints": ["h:1"], "weight": 200,
        "metadata": {"owner": "Zoë 🦀"}, "reason": "Lüfter", "idempotencyKey": "k"}"#;
    let peer = post(&world, "peers", JSON, clean.as_bytes()).await.expect(200);
    assert_eq!(peer["metadata"], json!({ "owner": "Zoë 🦀" }));
    let marked = format!("\u{feff}{clean}");
    for body in [
        marked.clone(),
        format!("\n{clean}\t\n\n").replace('\n', "  \r\n"),
        clean.replace("ë 🦀", r"\u00eb \ud83e\udd80"),
        clean.replace("200", "200.0"),
        clean.replace("200", "2e2"),
        clean.replace("200", r#""200 ""#),
        clean.replace("200", r#"200, "weight": 200, "idempotency_key": "k""#),
    ] {
        assert_replayed(&post(&world, "peers", JSON, body.as_bytes()).await);
    }
    for (content_type, body) in [
        (JSON, utf16(&marked, u16::to_le_bytes)),
        ("application/json; charset=UTF-16", utf16(&marked, u16::to_be_bytes)),
        ("application/json; charset=utf-16le", utf16(clean, u16::to_le_bytes)),
    ] {
        assert_replayed(&post(&world, "peers", content_type, &body).await);
    }
    post(&world, "peers/p1:cordon", JSON, b"\x0c").await.expect(400);
    let blank = post(&world, "peers/p1:cordon", JSON, b" \r\n").await;
    assert_eq!(blank.expect(200)["status"], "CORDONED");
}

#[tokio::test]
async fn durations_take_the_common_grammar_in_body_and_query() {
    let world = World::one().await;
    world.register("p1").await;
    let drain = async |deadline: Value| {
        let body = json!({ "deadline": deadline, "idempotencyKey": "k" }).to_string();
        post(&world, "peers/p1:drain", JSON, body.as_bytes()).await
    };
    let peer = drain(json!("90s")).await.expect(200);
    let operation = peer["operation"].as_str().unwrap();
    for text in ["1m30s", "1.5m", "90000ms", "90.000s", "90S", "PT1M30S"] {
        assert_replayed(&drain(json!(text)).await);
    }
    assert_eq!(drain(json!("1m31s")).await.json()["code"], "idempotency_key_reused");
    for wrong in [json!(90), json!("90"), json!("soon")] {
        assert_explains(&drain(wrong).await.refused(400, "invalid_argument"), "`1m30s`");
    }
    let poll = async |timeout: &str| {
        get(
            &world,
            &format!("operations/{operation}?waitVersion=0&timeout={timeout}"),
        )
        .await
    };
    for timeout in ["500ms", "0.000000001s", "2+s", "0"] {
        poll(timeout).await.expect(200);
    }
    assert_explains(&poll("20m").await.refused(400, "invalid_argument"), "at most");
}

#[tokio::test]
async fn query_variants_equal_the_clean_query() {
    let world = World::one().await;
    for id in ["p1", "p2"] {
        world.register(id).await;
    }
    post(&world, "peers/p2:cordon", JSON, b"{}").await.expect(200);
    // Python writes booleans with a capital letter.
    let dry = world.call(ADMIN, "DELETE", "/meshkit/peers/p2?dryRun=True", None).await;
    assert!(dry.json()["preview"].is_object(), "{dry:?}");
    for (query, expected) in [
        ("status=Cordoned%20", &["p2"][..]),
        ("status=2", &["p2"]),
        ("status=cordoned&status=CORDONED", &["p2"]),
        ("status=STATUS_UNSPECIFIED", &["p1", "p2"]),
        ("limit=1.0", &["p1"]),
        ("cluster=C1", &["p1", "p2"]),
    ] {
        let page = get(&world, &format!("peers?{query}")).await.expect(200);
        let peers = page["items"].as_array().unwrap();
        let ids: Vec<_> = peers.iter().map(|peer| peer["id"].as_str().unwrap()).collect();
        assert_eq!(ids, expected, "{query}");
    }
}

#[tokio::test]
async fn ambiguous_or_unreadable_requests_name_the_cause() {
    let world = World::one().await;
    for (body, cause) in [
        (&br#"{"id":"a","id":"b"}"#[..], "`id` is given twice"),
        (br#"{"labels":{"zone":"a","zone":"b"}}"#, "`zone` is given twice"),
        (br#"{"dry_run":false,"dryRun":true}"#, "`dryRun`: given twice"),
        (br#"{"dry_run":true,"dryRun":null}"#, "`dryRun`: given twice"),
        (b"{\n\"reason\":\"L\xfcfter\"}", "line 2 is not UTF-8"),
        (br#"{"ENDPOINTS":[]}"#, "`endpoints` is meant"),
        (br#"{"id":"EDGE-1","endpoints":["h:1"]}"#, "a-z"),
    ] {
        let answer = post(&world, "peers", JSON, body).await;
        assert_explains(&answer.refused(400, "invalid_argument"), cause);
    }
    let latin = post(&world, "peers", "application/json; charset=latin1", b"{}").await;
    assert_explains(&latin.refused(415, "unsupported_media_type"), "must be UTF-8");
    for (path, cause) in [
        ("peers?limit=5&limit=0", "`limit` is given twice"),
        ("peers?status=99", "none of ACTIVE"),
        ("peers/EDGE-1", "a-z"),
        ("peers?selector=owner%3DZo%EB", "UTF-8"),
        ("audit?from=2026-01-31T09:30:00+02:00", "%2B"),
    ] {
        assert_explains(&get(&world, path).await.refused(400, "invalid_argument"), cause);
    }
}
