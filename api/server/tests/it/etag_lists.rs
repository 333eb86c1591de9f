//! Lists and weak ETags in `If-Match` and `If-None-Match`.

use futures::future::join_all;
use serde_json::json;

use crate::world::{OPERATE, READ, TestResponse, World};

const PEER: &str = "/meshkit/peers/p1";

async fn world() -> World {
    let world = World::one().await;
    world.register("p1").await;
    world
}

async fn etag(world: &World) -> String {
    world.call(READ, "GET", PEER, None).await.header("etag").to_owned()
}

async fn label(world: &World, value: usize, headers: &[(&str, &str)]) -> TestResponse {
    let body = json!({ "labels": { "n": value.to_string() } });
    world.with(OPERATE, "PATCH", PEER, Some(body), headers).await
}

#[tokio::test]
async fn conditions_follow_rfc_9110() {
    let world = world().await;
    let too_many = format!("if-match:{}ETAG", "\"x\",".repeat(64));
    // `|` separates header lines.
    let cases = [
        (r#"if-match:"x", ETAG"#, 200, ""),
        (r#"if-match:W/"x",,"a,b" ,ETAG,"#, 200, ""),
        (r#"if-match:"x"|if-match:ETAG"#, 200, ""),
        ("if-match:*", 200, ""),
        (r#"if-match:"x", "y""#, 412, "not `x, y`"),
        ("if-match:W/ETAG", 412, "weak"),
        (r#"if-match:"x", W/ETAG"#, 412, "weak"),
        (r#"if-none-match:"x", W/"y""#, 200, ""),
        (r#"if-none-match:"x", W/ETAG"#, 412, "excludes"),
        ("if-match:ETAG|if-none-match:ETAG", 412, "excludes"),
        (r#"if-match:"x"|if-none-match:"y""#, 412, "not `x`"),
        ("if-match:", 400, "takes"),
        ("if-match:,", 400, "takes"),
        (r#"if-match:"""#, 400, "takes"),
        (r#"if-match:"*""#, 400, "takes"),
        (r#"if-match:"x", *"#, 400, "takes"),
        (r#"if-match:"x, ETAG"#, 400, "takes"),
        (too_many.as_str(), 400, "1 to 64"),
    ];
    for (number, (lines, status, detail)) in cases.into_iter().enumerate() {
        let before = etag(&world).await;
        let lines = lines.replace("ETAG", &before);
        let headers: Vec<_> = lines.split('|').map(|line| line.split_once(':').unwrap()).collect();
        let answer = label(&world, number, &headers).await;
        assert_eq!(answer.status, status, "{lines}: {answer:?}");
        assert!(answer.json()["detail"].to_string().contains(detail), "{answer:?}");
        assert_eq!(etag(&world).await != before, status == 200, "{lines}");
    }
    let cached = format!("\"x\", W/{}", etag(&world).await);
    let read = world.with(READ, "GET", PEER, None, &[("if-none-match", &cached)]).await;
    assert_eq!(read.status, 304);
}

#[tokio::test]
async fn only_one_of_concurrent_changes_with_the_same_list_is_applied() {
    let world = world().await;
    let list = format!("\"x\", {}", etag(&world).await);
    let headers = [("if-match", list.as_str())];
    let answers = join_all((0..8).map(|value| label(&world, value, &headers))).await;
    let count = |status: u16| answers.iter().filter(|answer| answer.status == status).count();
    assert_eq!((count(200), count(412)), (1, 7));
}

#[tokio::test]
async fn retry_with_a_list_is_replayed_after_the_etag_has_changed() {
    let world = world().await;
    let list = format!("\"x\", {}", etag(&world).await);
    for (value, name) in ["if-match", "if-none-match"].into_iter().enumerate() {
        let headers = [(name, list.as_str()), ("idempotency-key", name)];
        let first = label(&world, value, &headers).await.expect(200);
        let retry = label(&world, value, &headers).await;
        assert_eq!(retry.expect(200), first);
        assert_eq!(retry.header(meshkit_api_server::error::REPLAYED), "true");
        let other = label(&world, value, &[(name, "\"y\", \"z\""), headers[1]]).await;
        assert_eq!(other.json()["code"], "idempotency_key_reused");
    }
}
