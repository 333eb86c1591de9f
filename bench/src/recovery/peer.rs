//! The Rust peer of the recovery benchmark. `bench/python/recovery_peer.py` does the same with the Python SDK.

use std::{
    collections::BTreeSet,
    sync::{
        Arc, Mutex,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use api_client::{
    Peer,
    peer::{Duty, Owner, ShardKey, Why},
    shards::Token,
};
use futures::{FutureExt as _, future::BoxFuture};
use tokio::net::UdpSocket;

use crate::{Error, Result, service::call_error};

/// The key that crashes its owner.
pub(super) const POISON: &str = "poison";
/// The datagram that asks for the number of `stop` calls.
pub(super) const STOPS: &str = "stops";

/// The arguments of a peer. It reads its context and its name from the environment.
#[derive(Debug, Clone, clap::Args)]
pub struct Options {
    service: String,
    endpoint: String,
    #[command(flatten)]
    terms: Terms,
}

/// The behaviour of a peer, in seconds.
#[derive(Debug, Clone, Copy, clap::Args)]
pub(super) struct Terms {
    /// The lease to ask for.
    pub lease: u64,
    /// The wait for a successor.
    pub restart_wait: u64,
    /// The time to prepare a dead owner's shard without having followed it. Above 0, each shard has a standby.
    pub cold_prepare: u64,
}

#[derive(Default)]
struct Listener {
    cold_prepare: Duration,
    followed: Mutex<BTreeSet<u32>>,
    stops: AtomicUsize,
}

impl Duty for Listener {
    fn prepare(&self, shard: &ShardKey) -> BoxFuture<'static, std::result::Result<(), String>> {
        let is_warm = self
            .followed
            .lock()
            .is_ok_and(|followed| followed.contains(&shard.shard));
        let time = self.cold_prepare * u32::from(!is_warm);
        async move { tokio::time::sleep(time).map(Ok).await }.boxed()
    }

    fn prepare_from(
        &self,
        shard: &ShardKey,
        owner: Option<&Owner>,
    ) -> BoxFuture<'static, std::result::Result<(), String>> {
        match owner {
            None if !self.cold_prepare.is_zero() => self.prepare(shard),
            _ => async { Ok(()) }.boxed(),
        }
    }

    fn abandon(&self, _: &ShardKey) {}

    fn start(&self, _: &ShardKey, _: Token) {}

    fn follow(&self, shard: &ShardKey, _: &Owner) {
        self.followed
            .lock()
            .map(|mut followed| followed.insert(shard.shard))
            .ok();
    }

    fn unfollow(&self, shard: &ShardKey) {
        self.followed
            .lock()
            .map(|mut followed| followed.remove(&shard.shard))
            .ok();
    }

    fn stop(&self, _: &ShardKey, _: Token, _: Why) -> BoxFuture<'static, ()> {
        self.stops.fetch_add(1, Ordering::Relaxed);
        async {}.boxed()
    }
}

/// Prints a line, joins, and answers each datagram that names a key with `yes` or `no`. It exits at the end of its input.
///
/// # Errors
/// It cannot join, or its socket fails.
pub fn run(options: &Options) -> Result<()> {
    std::thread::spawn(|| {
        std::io::copy(&mut std::io::stdin(), &mut std::io::sink()).ok();
        std::process::exit(0)
    });
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    runtime.map_err(Error::Runtime)?.block_on(async {
        let failed = |error: std::io::Error| Error::Invalid(format!("cannot serve: {error}"));
        let socket = UdpSocket::bind(&options.endpoint).await.map_err(failed)?;
        let listener = Arc::new(Listener {
            cold_prepare: Duration::from_secs(options.terms.cold_prepare),
            ..Listener::default()
        });
        let join = Peer::join(&options.service, &options.endpoint)
            .duty(listener.clone())
            .lease(Duration::from_secs(options.terms.lease))
            .restart_wait(Duration::from_secs(options.terms.restart_wait));
        std::io::Write::write_all(&mut std::io::stdout(), b"joining\n").map_err(failed)?;
        let member = join.await.map_err(call_error("joining"))?;
        let mut datagram = [0; 64];
        loop {
            let (length, client) = socket.recv_from(&mut datagram).await.map_err(failed)?;
            let key = &datagram[..length];
            let reply = match member.hold(key) {
                _ if key == STOPS.as_bytes() => listener.stops.load(Ordering::Relaxed).to_string(),
                Some(_) if key == POISON.as_bytes() => std::process::exit(9),
                Some(_) => "yes".to_owned(),
                None => "no".to_owned(),
            };
            socket.send_to(reply.as_bytes(), client).await.map_err(failed)?;
        }
    })
}
