//! A program for the tower layer of release 0.5.0. Its functions never change, and the test is that they compile.
#![allow(dead_code, reason = "it only has to compile")]

use std::{path::PathBuf, time::Duration};

use meshkit::{
    Claim, Hold, Join, Listener, Member, ReadClaim, Result,
    layer::{ByteBody, Options, RequestBody, ResponseBody, ShardLayer, Sharded},
};

fn types(_: Hold<Claim>, _: ReadClaim, _: &dyn Listener) {}

fn options_without_a_key() -> Options {
    Options::default()
}

fn bodies(_: impl ByteBody, _: RequestBody, _: ResponseBody, _: Sharded<axum::Router>) {}

async fn serve(join: Join) -> Result<axum::Router> {
    let mut options = Options::key("path:2");
    options.keys.push("header:tenant".to_owned());
    options.reads.push("GET".to_owned());
    options.streams.push("GET:/poll".to_owned());
    options.namespace = Some("orders".to_owned());
    options.serves_keyless = true;
    options.ready_path = Some("/readyz".to_owned());
    [options.hold, options.drain, options.linger, options.response_timeout] = [Duration::ZERO; 4];
    options.settle = Duration::ZERO;
    options.max_requests = 1_usize;
    options.tls_ca = Some(PathBuf::new());
    options.access_log = Some(PathBuf::new());
    options.counts_keys = true;

    let shards = ShardLayer::join(join, options).await?;
    let _: (&Member, String, Option<String>) = (shards.member(), shards.metrics(), shards.hot_keys());
    shards.leave().await?;
    tokio::spawn(shards.clone().shutdown());
    Ok(axum::Router::new().layer(shards))
}
