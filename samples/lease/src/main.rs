//! A sharded lease service: a client leases a named resource for some seconds.
//!
//! The peer that owns a resource's shard grants its leases. It reads and writes the store in two steps without a
//! transaction. That is safe because a shard has one owner, and the store refuses the tokens of earlier owners.

#![allow(clippy::print_stdout, clippy::print_stderr, reason = "a command-line program")]

mod store;
mod wire;

use std::{process::ExitCode, sync::Arc, time::UNIX_EPOCH};

use meshkit::prelude::*;
use tokio::{
    net::TcpListener,
    signal::unix::{SignalKind, signal},
    sync::Mutex,
};

use wire::Result;

const SERVICE: &str = "leases";
const USAGE: &str = "usage: meshkit-sample-lease store ADDRESS | serve ADDRESS STORE | acquire RESOURCE HOLDER SECONDS";

#[tokio::main(flavor = "current_thread")]
async fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let result = match arguments.iter().map(String::as_str).collect::<Vec<_>>()[..] {
        ["store", address] => store::run(address).await,
        ["serve", address, store] => serve(address, store).await,
        ["acquire", resource, holder, seconds] => acquire(resource, holder, seconds).await,
        _ => Err(USAGE.into()),
    };
    if let Err(error) = &result {
        eprintln!("{error}");
    }
    ExitCode::from(u8::from(result.is_err()))
}

/// The client: sends a request to the owner of the resource, and retries while the shard moves.
async fn acquire(resource: &str, holder: &str, seconds: &str) -> Result<()> {
    let request = &format!("{resource} {holder} {seconds}");
    parse(request)?;
    let router = Router::connect(SERVICE).await?;
    let reply = router.call(resource, |route| async move {
        // Another process may have the owner's port by now, so the request names its namespace and its peer.
        let request = format!("{SERVICE} {} {request}", route.peer());
        wire::request(route.endpoints().first().ok_or("no endpoint")?, &request).await
    });
    println!("{}", reply.await?);
    Ok(())
}

/// A peer: joins, serves until a signal arrives, and hands its shards over.
async fn serve(address: &str, store: &str) -> Result<()> {
    let listener = TcpListener::bind(address).await?;
    let member = Peer::join(SERVICE, listener.local_addr()?.to_string()).await?;
    let (mut interrupt, mut terminate) = (signal(SignalKind::interrupt())?, signal(SignalKind::terminate())?);
    println!("{} serves on {}", member.id(), listener.local_addr()?);
    let store = Mutex::new(store::Client::new(store));
    let service = Arc::new(Service { member, store });
    let handler = Arc::clone(&service);
    tokio::spawn(wire::serve(listener, move |request| {
        Arc::clone(&handler).grant_lease(request)
    }));
    tokio::select! {
        ended = service.member.wait() => ended?,
        _ = interrupt.recv() => {}
        _ = terminate.recv() => {}
    }
    service.member.stop().await?;
    Ok(())
}

struct Service {
    member: Member,
    store: Mutex<store::Client>,
}

impl Service {
    /// Grants or renews a lease, unless another holder's lease still runs.
    async fn grant_lease(self: Arc<Self>, request: String) -> Result<String> {
        let [namespace, peer, request] = request.splitn(3, ' ').collect::<Vec<_>>()[..] else {
            return Err("expected NAMESPACE PEER RESOURCE HOLDER SECONDS".into());
        };
        let (resource, holder, seconds) = parse(request)?;
        let mut store = self.store.lock().await;
        // A hand-over waits until this is dropped.
        let claim = self.member.hold_as(peer, namespace, resource).ok_or("not the owner")?;
        let record = store.get(&claim, resource).await?;
        let now = UNIX_EPOCH.elapsed()?.as_secs();
        let (current, expiry) = record.split_once(' ').unwrap_or((holder, "0"));
        let expiry: u64 = expiry.parse()?;
        if current != holder && now <= expiry {
            return Ok(format!("{resource} is held by {current}"));
        }
        // This process may have stalled beyond its lease and lost the shard. The store then refuses the write.
        let expiry = expiry.max(now + u64::from(seconds));
        store.put(&claim, resource, &format!("{holder} {expiry}")).await?;
        Ok(format!("{resource} is granted to {holder}"))
    }
}

fn parse(request: &str) -> Result<(&str, &str, u32)> {
    let is_name = |name: &str| (1..=200).contains(&name.len());
    match request.split(char::is_whitespace).collect::<Vec<_>>()[..] {
        [resource, holder, seconds] if is_name(resource) && is_name(holder) => Ok((
            resource,
            holder,
            seconds.parse().or(Err("SECONDS must be a whole number"))?,
        )),
        _ => Err("RESOURCE and HOLDER must have 1 to 200 bytes, without spaces".into()),
    }
}
