//! A process that runs members or routers of one service, each with its own connections.
//!
//! It prints an empty line once all have started. It then reads one order per line, and replies with lines of numbers:
//!
//! - `tally`: the members' counters.
//! - `deploy SECONDS`: replaces members in turn for that long, and replies with their count.
//! - `expect NAME`: replies at once, and again with the time at which each router knew the successors of that member.

use std::{collections::VecDeque, io::Write as _, path::PathBuf, time::Duration};

use api_client::Endpoint;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use tokio::{
    sync::mpsc,
    task::JoinSet,
    time::{Instant, MissedTickBehavior, interval, timeout},
};

use super::{
    clients::{Clients, EtcdClients, MeshClients, Servers},
    terms::{DEFAULT_LEASE_S, PATIENCE, Tally, now_us},
};
use crate::{Error, Result};

/// One thread makes the handshakes of all these clients. With more, it would delay the heartbeats of the others.
const STARTS_IN_FLIGHT: usize = 16;
/// A change reaches all routers at once. If all read it before any applied it, their copies would not fit the CPU's cache.
const ROUTER_READS_IN_FLIGHT: usize = 8;
/// The shortest time between two replacements of a rolling deploy.
const DEPLOY_INTERVAL: Duration = Duration::from_millis(500);
/// Real clients have machines of their own. At the servers' priority, ten workers would leave the leader a sixth of the CPU.
const NICENESS: i32 = 10;

/// The arguments of a worker. On the mesh, it reads its context from the environment.
#[derive(Debug, Clone, clap::Args)]
pub struct Options {
    service: String,
    /// The number of the first member.
    #[arg(long, default_value_t = 0)]
    first: usize,
    #[arg(long, default_value_t = 0)]
    members: usize,
    #[arg(long, default_value_t = 0)]
    routers: usize,
    #[arg(long)]
    lease: Option<u64>,
    /// Keep an exit proof in this folder.
    #[arg(long)]
    run_dir: Option<PathBuf>,
    /// Use etcd, and trust this CA.
    #[arg(long)]
    etcd_ca: Option<PathBuf>,
    #[arg(long)]
    etcd_endpoint: Vec<Endpoint>,
}

/// Runs the worker until its input ends.
///
/// # Errors
/// A member or a router cannot start, or an order is unknown.
pub fn run(options: &Options) -> Result<()> {
    rustix::process::nice(NICENESS).map_err(std::io::Error::from)?;
    let (sender, orders) = mpsc::channel(1);
    std::thread::spawn(move || {
        let mut lines = std::io::stdin().lines().map_while(std::io::Result::ok);
        lines.try_for_each(|line| sender.blocking_send(line)).ok();
        std::process::exit(0)
    });
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    if options.routers > 0 {
        runtime.max_io_events_per_tick(ROUTER_READS_IN_FLIGHT);
    }
    runtime.enable_all().build().map_err(Error::Runtime)?.block_on(async {
        let Some(ca) = &options.etcd_ca else {
            let clients = MeshClients::new(&options.service, options.lease, options.run_dir.clone())?;
            return serve(&clients, options, orders).await;
        };
        let clients = EtcdClients {
            servers: Servers::new(ca, options.etcd_endpoint.clone())?,
            service: options.service.clone(),
            lease: Duration::from_secs(options.lease.unwrap_or(DEFAULT_LEASE_S)),
        };
        serve(&clients, options, orders).await
    })
}

async fn serve<C: Clients>(clients: &C, options: &Options, mut orders: mpsc::Receiver<String>) -> Result<()> {
    let mut next = options.first + options.members;
    let joins = stream::iter(options.first..next).map(|number| clients.join(number));
    let mut members: VecDeque<C::Member> = joins.buffered(STARTS_IN_FLIGHT).try_collect().await?;
    let starts = stream::iter(0..options.routers).map(|number| clients.follow(number));
    let routers: Vec<C::Router> = starts.buffer_unordered(STARTS_IN_FLIGHT).try_collect().await?;
    let mut replaced = Tally::default();
    reply(&[])?;
    while let Some(order) = orders.recv().await {
        let unknown = || Error::Invalid(format!("cannot follow the order {order:?}: it is unknown"));
        match order.split_once(' ').unwrap_or((&order, "")) {
            ("tally", "") => {
                let tally: Tally = members.iter().map(C::tally).chain([replaced]).sum();
                reply(&tally.to_numbers())?;
            }
            ("deploy", seconds) => {
                let end = Instant::now() + Duration::from_secs(seconds.parse().map_err(|_| unknown())?);
                let (first, mut pace) = (next, interval(DEPLOY_INTERVAL));
                pace.set_missed_tick_behavior(MissedTickBehavior::Delay);
                // The old member leaves first, because the fleet may be at `limits.peers`.
                while pace.tick().await < end
                    && let Some(oldest) = members.pop_front()
                {
                    replaced = [replaced, C::stop(oldest).await?].into_iter().sum();
                    members.push_back(clients.join(next).await?);
                    next += 1;
                }
                reply(&[(next - first) as u64])?;
            }
            ("expect", victim) => {
                let waits = routers.iter().filter_map(|router| C::expect_successors(router, victim));
                let timed = waits.map(|wait| async { timeout(PATIENCE, wait).await.ok().map(|()| now_us()) });
                let waits: JoinSet<Option<u64>> = timed.collect();
                tokio::task::yield_now().await;
                reply(&[])?;
                reply(&Vec::from_iter(waits.join_all().await.into_iter().flatten()))?;
            }
            _ => return Err(unknown()),
        }
    }
    Ok(())
}

fn reply(numbers: &[u64]) -> Result<()> {
    let words: Vec<String> = numbers.iter().map(u64::to_string).collect();
    Ok(writeln!(std::io::stdout(), "{}", words.join(" "))?)
}
