//! The Rust peer of the ownership workload. `ownership_peer.py` does the same with the Python SDK.

use std::{convert::Infallible, fs::File, io::Write as _, path::PathBuf, sync::Arc, time::Duration};

use api_client::{
    Peer,
    peer::{Listener, Member, Owner, Resizing, Shard, StopReason},
    shards::Token,
};
use futures::future::{BoxFuture, pending, ready, try_join_all};

use super::{
    counters::server::{Cache, Server},
    store::{Write, machine_time_us},
};
use crate::{Error, Result, error::Doing as _};

/// The pause after a refused claim.
const RETRY_PAUSE: Duration = Duration::from_millis(40);

/// The longest request, in milliseconds. Most outlast a hand-over that does not wait for them.
const REQUEST_MS_MAX: u64 = 400;

/// One in this many calls of `prepare` and `start` fails.
const FAILS_ONE_IN: u32 = 40;

/// A listener whose calls fail now and then.
struct Unreliable {
    cache: Arc<Cache>,
    resizing: Resizing,
}

fn fail_sometimes() -> std::result::Result<(), String> {
    match rand::random_ratio(1, FAILS_ONE_IN) {
        true => Err("the listener fails".to_owned()),
        false => Ok(()),
    }
}

impl Listener for Unreliable {
    fn prepare(&self, _: &Shard, _: Option<&Owner>) -> BoxFuture<'static, std::result::Result<(), String>> {
        Box::pin(ready(fail_sometimes()))
    }

    fn start(&self, _: &Shard, _: Token) -> std::result::Result<(), String> {
        // A shard whose start has failed cannot be resized.
        if self.resizing == Resizing::Call {
            Ok(())
        } else {
            fail_sometimes()
        }
    }

    fn stop(&self, shard: &Shard, _: Token, reason: StopReason) -> BoxFuture<'static, ()> {
        self.cache.drop_entries(shard, reason);
        Box::pin(ready(()))
    }

    fn resizing(&self) -> Resizing {
        self.resizing
    }

    fn resize(
        &self,
        _: &[(Shard, Token)],
        _: &[(Shard, Token)],
    ) -> BoxFuture<'static, std::result::Result<(), String>> {
        Box::pin(ready(Ok(())))
    }
}

/// Arguments of the peer. It reads its context and its name from the environment.
#[derive(Debug, clap::Args)]
pub struct PeerArguments {
    /// The peer's endpoint. Without counters, no router calls it.
    #[arg(long, default_value = "127.0.0.1:1")]
    listen: String,
    /// Serve the counters of the store at this socket.
    #[arg(long)]
    counters: Option<PathBuf>,
    /// Keep the counters in memory across splits and merges.
    #[arg(long)]
    resize: bool,
    /// The service to join.
    service: String,
    /// The store's file.
    store: PathBuf,
    /// The lease to ask for, in seconds.
    lease: u64,
    /// The wait for a successor, in seconds.
    restart_wait: u64,
    /// The keys to serve whenever this peer owns them.
    keys: Vec<String>,
}

/// Joins, and serves one request after another for each key that it owns. Hands its shards over
/// once standard input ends.
///
/// # Errors
/// The peer cannot join, has failed, or cannot write to the store.
pub fn run_peer(arguments: &PeerArguments) -> Result<()> {
    tracing_subscriber::fmt()
        .with_ansi(false)
        .with_writer(std::io::stderr)
        .init();
    let (end_input, input_ended) = tokio::sync::oneshot::channel();
    std::thread::spawn(move || end_input.send(std::io::copy(&mut std::io::stdin(), &mut std::io::sink())));
    let failed = |error| Error::File {
        path: arguments.store.clone(),
        error,
    };
    let store = File::options().append(true).open(&arguments.store).map_err(failed)?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    runtime.map_err(Error::Runtime)?.block_on(async {
        let cache = Arc::<Cache>::default();
        let listener = Unreliable {
            cache: Arc::clone(&cache),
            resizing: if arguments.resize {
                Resizing::Call
            } else {
                Resizing::Restart
            },
        };
        let join = Peer::join(&arguments.service, &arguments.listen)
            .listener(Arc::new(listener))
            .lease(Duration::from_secs(arguments.lease))
            .restart_wait(Duration::from_secs(arguments.restart_wait));
        let member = join.await.doing("joining")?;
        let requests = try_join_all(
            arguments
                .keys
                .iter()
                .map(|key| serve(&member, arguments.lease, key, &store)),
        );
        let counters = async {
            let Some(store) = arguments.counters.clone() else {
                return pending().await;
            };
            let member = member.clone();
            Server { member, cache, store }.serve(&arguments.listen).await
        };
        let stop = async {
            drop(input_ended.await);
            member.stop().await
        };
        tokio::select! {
            served = requests => served.map(drop).map_err(failed),
            Err(error) = counters => Err(harness::Error::new(format!("cannot serve counters: {error}")).into()),
            ended = member.wait() => ended.doing("serving"),
            stopped = stop => stopped.doing("handing over"),
        }
    })
}

async fn serve(member: &Member, lease_s: u64, key: &str, mut store: &File) -> std::io::Result<Infallible> {
    loop {
        let asked_us = machine_time_us();
        let Some(claim) = member.hold(key) else {
            tokio::time::sleep(RETRY_PAUSE).await;
            continue;
        };
        let granted_us = machine_time_us();
        tokio::time::sleep(Duration::from_millis(rand::random_range(0..REQUEST_MS_MAX))).await;
        let mut line = serde_json::to_vec(&Write {
            peer: member.id().to_owned(),
            process: std::process::id(),
            lease_s,
            key: key.to_owned(),
            token: (claim.token.mesh_epoch, claim.token.shard_epoch),
            asked_us,
            granted_us,
            written_us: machine_time_us(),
        })?;
        line.push(b'\n');
        store.write_all(&line)?;
    }
}
