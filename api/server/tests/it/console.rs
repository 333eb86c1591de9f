//! The files of the web console, and the status that it polls. `console/tests` uses both in a browser.

use std::io::Read as _;

use flate2::read::GzDecoder;

use crate::world::{OPERATE, READ, TestResponse, World};

const PAGE: &[u8] = include_bytes!("../../../../console/dist/index.html");
const SCRIPT: &[u8] = include_bytes!("../../../../console/dist/console.js");
const SCRIPT_PATH: &str = "/console/assets/console.js";

/// Sends a request without a credential.
async fn send(world: &World, verb: &str, path: &str, headers: &[(&str, &str)]) -> TestResponse {
    let mut request = http::Request::builder().method(verb).uri(path).header("host", "api");
    for (name, value) in headers {
        request = request.header(*name, *value);
    }
    world.h1(1, None, request.body(Default::default()).unwrap()).await
}

#[tokio::test]
async fn deep_links_get_the_page_without_a_credential_but_data_needs_one() {
    let world = World::one().await;
    for path in ["/console", "/console/", "/console/peers/web-1.eu?tab=history"] {
        let page = send(&world, "GET", path, &[]).await;
        assert_eq!((page.status.as_u16(), &page.body[..]), (200, PAGE), "{path}");
        assert_eq!(page.header("content-type"), "text/html; charset=utf-8");
        assert_eq!(page.header("x-content-type-options"), "nosniff");
        let policy = page.header("content-security-policy");
        assert!(policy.starts_with("default-src 'none'; script-src 'self';"), "{policy}");
        assert!(policy.contains("frame-ancestors 'none'"), "{policy}");
        assert!(!policy.contains("unsafe"), "{policy}");
    }
    let status = send(&world, "GET", "/meshkit/status", &[]).await;
    status.refused(401, "unauthenticated");
}

#[tokio::test]
async fn unknown_assets_and_other_verbs_are_refused() {
    let world = World::one().await;
    for path in ["/consoles", "/console/assets/", "/console/assets/../../Cargo.toml"] {
        send(&world, "GET", path, &[]).await.refused(404, "not_found");
    }
    let post = send(&world, "POST", "/console", &[]).await;
    post.refused(405, "method_not_allowed");
}

#[tokio::test]
async fn root_redirects_only_browsers() {
    let world = World::one().await;
    let browser = send(&world, "GET", "/", &[("accept", "text/html,*/*;q=0.8")]).await;
    assert_eq!((browser.status.as_u16(), browser.header("location")), (302, "/console"));
    let program = send(&world, "GET", "/", &[("accept", "*/*")]).await;
    program.refused(404, "not_found");
}

#[tokio::test]
async fn assets_are_compressed_only_if_the_client_accepts_gzip() {
    let world = World::one().await;
    let packed = send(&world, "GET", SCRIPT_PATH, &[("accept-encoding", "br, GZIP;q=0.5")]).await;
    assert_eq!(packed.header("content-encoding"), "gzip");
    let mut unpacked = Vec::new();
    GzDecoder::new(&packed.body[..]).read_to_end(&mut unpacked).unwrap();
    assert_eq!(unpacked, SCRIPT);
    for encodings in ["identity", "br", "gzip; q=0.0"] {
        let plain = send(&world, "GET", SCRIPT_PATH, &[("accept-encoding", encodings)]).await;
        assert_eq!((plain.header("content-encoding"), &plain.body[..]), ("", SCRIPT));
    }
}

#[tokio::test]
async fn assets_are_revalidated_by_their_own_etag() {
    let world = World::one().await;
    let first = send(&world, "GET", SCRIPT_PATH, &[]).await;
    assert_eq!(first.header("cache-control"), "no-cache");
    let condition = [("if-none-match", first.header("etag"))];
    let again = send(&world, "GET", SCRIPT_PATH, &condition).await;
    assert_eq!((again.status.as_u16(), again.body.len()), (304, 0));
    let other = send(&world, "GET", "/console/assets/console.css", &condition).await;
    assert_eq!(other.status, 200);
}

#[tokio::test]
async fn polled_status_counts_peers_anew_after_each_change() {
    let world = World::one().await;
    let expect_counts = async |cordoned: u64, unknown: u64| {
        for _ in 0..2 {
            let status = world.call(READ, "GET", "/meshkit/status", None).await.expect(200);
            assert_eq!(status["peers"]["cordoned"], cordoned);
            assert_eq!(status["peersByHealth"]["unknown"], unknown);
        }
    };
    expect_counts(0, 0).await;
    world.register("p1").await;
    expect_counts(0, 1).await;
    let cordoned = world.call(OPERATE, "POST", "/meshkit/peers/p1:cordon", None).await;
    cordoned.expect(200);
    expect_counts(1, 1).await;
}
