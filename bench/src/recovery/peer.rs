//! The Rust peer of the recovery benchmark. `bench/python/recovery_peer.py` does the same with the Python SDK.

use std::time::Duration;

use api_client::Peer;
use tokio::net::UdpSocket;

use crate::{Error, Result, service::call_error};

/// The arguments of a peer. It reads its context and its name from the environment.
#[derive(Debug, Clone, clap::Args)]
pub struct Options {
    service: String,
    /// The lease to ask for, in seconds.
    lease: u64,
    /// The wait for a successor, in seconds.
    restart_wait: u64,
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
        let socket = UdpSocket::bind("127.0.0.1:0").await.map_err(failed)?;
        let join = Peer::join(&options.service, socket.local_addr().map_err(failed)?.to_string())
            .lease(Duration::from_secs(options.lease))
            .restart_wait(Duration::from_secs(options.restart_wait));
        std::io::Write::write_all(&mut std::io::stdout(), b"joining\n").map_err(failed)?;
        let member = join.await.map_err(call_error("joining"))?;
        let mut key = [0; 64];
        loop {
            let (length, client) = socket.recv_from(&mut key).await.map_err(failed)?;
            let reply = member.hold(&key[..length]).map_or("no", |_| "yes");
            socket.send_to(reply.as_bytes(), client).await.map_err(failed)?;
        }
    })
}
