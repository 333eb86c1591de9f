//! A data-plane peer that logs what it does with its shards.
//!
//! Register the peer, then run this with its id as the argument, the environment of `mesh`, and the peer's own token
//! (`meshkit-node certs token --peer rs-peer --own-shards-only`).
//! It hands its shards over and exits on SIGTERM, on Ctrl-C, or after ten minutes.

#![allow(clippy::print_stdout, reason = "it is what an example does")]

use std::{
    sync::Arc,
    time::{Duration, UNIX_EPOCH},
};

use api_client::{
    Client, Context, Peer,
    context::Environment,
    peer::{Duty, Owner, Serving, ShardKey, Why},
    shards::Token,
};
use futures::{FutureExt as _, future::BoxFuture};
use meshkit_api_client as api_client;
use tokio::signal::unix::{SignalKind, signal};

/// Prints an event after the time in microseconds since 1970.
fn log(event: &str) {
    println!("{} {event}", UNIX_EPOCH.elapsed().unwrap_or_default().as_micros());
}

struct Logger;

impl Duty for Logger {
    fn prepare(&self, shard: &ShardKey) -> BoxFuture<'static, Result<(), String>> {
        log(&format!("prepare {shard}"));
        // Load the shard's data here. An error cancels the move.
        async { Ok(()) }.boxed()
    }

    fn prepare_from(&self, shard: &ShardKey, owner: Option<&Owner>) -> BoxFuture<'static, Result<(), String>> {
        let Some(owner) = owner else {
            return self.prepare(shard);
        };
        log(&format!("copy {shard} {} {}", owner.id, owner.endpoints.join(",")));
        // Copy warm state from the owner, which still serves the shard.
        async { Ok(()) }.boxed()
    }

    fn abandon(&self, shard: &ShardKey) {
        log(&format!("abandon {shard}"));
    }

    fn start(&self, shard: &ShardKey, token: Token) {
        log(&format!("start {shard} {token}"));
    }

    fn stop(&self, shard: &ShardKey, token: Token, why: Why) -> BoxFuture<'static, ()> {
        log(&format!("stop {shard} {token} {why:?}"));
        // No claim is held any more. Flush the shard here. The next owner starts only afterwards.
        async {}.boxed()
    }
}

/// Simulates 20 requests a second for each shard.
async fn serve(serving: Serving) {
    let mut requests = tokio::time::interval(Duration::from_millis(50));
    loop {
        requests.tick().await;
        // A real handler refuses the request without a hold, and sends its token with every write.
        for hold in serving.tokens().keys().filter_map(|shard| serving.hold(shard)) {
            serving.record(&hold.shard, 5);
        }
    }
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let mut terminate = signal(SignalKind::terminate())?;
    let id = std::env::args().nth(1).unwrap_or_else(|| "rs-peer".to_owned());
    let client = Client::new(&Context::load(&Default::default(), &Environment::from_process())?)?;
    let peer = Peer::new(client, &id, Arc::new(Logger));
    tokio::spawn(serve(peer.serving()));
    peer.run(async {
        tokio::select! {
            _ = terminate.recv() => {}
            _ = tokio::signal::ctrl_c() => {}
            () = tokio::time::sleep(Duration::from_secs(600)) => {}
        }
    })
    .await;
    Ok(())
}
