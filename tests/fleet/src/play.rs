//! Runs a fleet from its first heartbeat to its report.

use std::{
    io::{self, BufRead as _, Write as _},
    path::Path,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use harness::ownership::OwnershipChecker;
use serde::Serialize;
use tokio::{
    sync::mpsc,
    time::{Instant, MissedTickBehavior},
};

use super::{
    options::Options,
    orders::{Order, PeerOrder},
    peer::SimulatedPeer,
    report::Report,
    setup::{self, Failure, Fleet},
};

/// Interval between ownership checks.
const CHECK_INTERVAL: Duration = Duration::from_millis(50);
/// The peers' starts are spread over this time, to spread their heartbeats.
const START_SPREAD: Duration = Duration::from_secs(1);
/// Timeout for all shards to be served again after each batch of a rolling restart.
const BATCH_TIMEOUT: Duration = Duration::from_secs(60);
/// Timeout for a new load to reach the leader.
const LOAD_TIMEOUT: Duration = Duration::from_secs(60);
/// Maximum number of queued orders.
const ORDERS_MAX: usize = 64;

/// Runs the fleet until `stop` resolves, its time is up, or its orders end.
///
/// # Errors
/// The fleet does not become ready.
pub async fn play(options: &Options, stop: impl Future<Output = ()>) -> Result<Report, Failure> {
    let deadline = Instant::now() + options.ready_within;
    let fleet = setup::create_fleet(options).await?;
    let mut runner = Runner {
        started: Instant::now(),
        options: options.clone(),
        checker: Arc::clone(&fleet.checker),
        fleet,
    };
    let checks = tokio::spawn(check_periodically(Arc::clone(&runner.checker)));
    let outcome = runner.run(deadline, stop).await;
    checks.abort();
    outcome?;
    runner.checker.check();
    let report = runner.report();
    for peer in &mut runner.fleet.peers {
        peer.crash().await;
    }
    Ok(report)
}

async fn check_periodically(checker: Arc<OwnershipChecker>) {
    let mut tick = tokio::time::interval(CHECK_INTERVAL);
    tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        tick.tick().await;
        checker.check();
    }
}

struct Runner {
    started: Instant,
    options: Options,
    checker: Arc<OwnershipChecker>,
    fleet: Fleet,
}

/// The response to an order.
#[derive(Serialize)]
struct Response<T> {
    ok: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<String>,
    #[serde(flatten)]
    more: Option<T>,
}

impl Runner {
    async fn run(&mut self, deadline: Instant, stop: impl Future<Output = ()>) -> Result<(), Failure> {
        let pause = START_SPREAD / self.options.peers.max(1);
        for peer in &mut self.fleet.peers {
            peer.start();
            tokio::time::sleep(pause).await;
        }
        setup::wait_all_alive(&self.fleet.admin, &self.options, deadline).await?;
        setup::ensure_namespace(&self.fleet.admin, &self.options, deadline).await?;
        self.wait_served(deadline).await?;
        self.checker.require_all_served();
        if self.options.load.is_some() {
            setup::wait_load_reported(&self.fleet, deadline).await?;
        }
        if let Some(file) = &self.options.ready_file {
            write_report(file, &self.report())?;
        }
        if self.options.orders {
            respond::<()>(Ok(None));
        }
        let end = self.options.lasts.map(|lasts| Instant::now() + lasts);
        let mut stop = std::pin::pin!(stop);
        let mut orders = self.options.orders.then(read_orders);
        loop {
            tokio::select! {
                () = &mut stop => return Ok(()),
                () = sleep_until(end) => return Ok(()),
                line = next_order(&mut orders) => match line {
                    Some(line) => if !self.execute(&line).await { return Ok(()) },
                    None => return Ok(()),
                },
            }
        }
    }

    /// Executes one order. Returns false if the fleet must stop.
    async fn execute(&mut self, line: &str) -> bool {
        match line.parse() {
            Ok(Order::Peer(id, order)) => {
                let peer = self.fleet.peers.iter_mut().find(|peer| **peer.id() == *id);
                let done = match peer {
                    Some(peer) => {
                        apply_order(peer, order).await;
                        Ok(None)
                    }
                    None => Err(format!("there is no peer {id}")),
                };
                respond::<()>(done);
            }
            Ok(Order::Roll { at_once, down }) => {
                let rolled = self.roll(at_once, down).await.map_err(|error| error.to_string());
                respond(rolled.map(|()| Some(self.report())));
            }
            Ok(Order::Load(pattern)) => {
                self.fleet.traffic.set(pattern, self.checker.serving());
                let reported = setup::wait_load_reported(&self.fleet, Instant::now() + LOAD_TIMEOUT).await;
                respond::<()>(reported.map(|()| None).map_err(|error| error.to_string()));
            }
            Ok(Order::Served(within)) => {
                let served = self
                    .wait_served(Instant::now() + within)
                    .await
                    .map_err(|error| error.to_string());
                respond(served.map(|()| Some(self.report())));
            }
            Ok(Order::Who) => {
                let serving = self.checker.serving();
                let who = serving
                    .into_iter()
                    .map(|(shard, peer)| (shard.to_string(), peer.to_string()));
                respond(Ok(Some(std::collections::BTreeMap::from([(
                    "who",
                    who.collect::<std::collections::BTreeMap<_, _>>(),
                )]))));
            }
            Ok(Order::Report) => respond(Ok(Some(self.report()))),
            Ok(Order::End) => return false,
            Err(why) => respond::<()>(Err(why)),
        }
        true
    }

    /// Crashes and restarts all peers in batches of `at_once`.
    async fn roll(&mut self, at_once: usize, down: Duration) -> Result<(), Failure> {
        for first in (0..self.fleet.peers.len()).step_by(at_once) {
            let end = (first + at_once).min(self.fleet.peers.len());
            for peer in &mut self.fleet.peers[first..end] {
                peer.crash().await;
            }
            tokio::time::sleep(down).await;
            for peer in &mut self.fleet.peers[first..end] {
                peer.start();
            }
            self.wait_served(Instant::now() + BATCH_TIMEOUT).await?;
        }
        Ok(())
    }

    /// Waits until every shard is served.
    async fn wait_served(&self, deadline: Instant) -> Result<(), Failure> {
        loop {
            self.checker.check();
            let served = self.checker.observations().served;
            if served >= self.options.shards {
                return Ok(());
            }
            if Instant::now() >= deadline {
                return Err(format!("timed out: only {served} of {} shards are served", self.options.shards).into());
            }
            tokio::time::sleep(CHECK_INTERVAL).await;
        }
    }

    fn report(&self) -> Report {
        let running = self.fleet.peers.iter().filter(|peer| peer.is_running()).count();
        let running = u32::try_from(running).unwrap_or(u32::MAX);
        let Options { peers, shards, .. } = self.options;
        Report::new(
            peers,
            running,
            shards,
            self.started.elapsed(),
            self.checker.observations(),
        )
    }
}

async fn apply_order(peer: &mut SimulatedPeer, order: PeerOrder) {
    match order {
        PeerOrder::Crash => peer.crash().await,
        PeerOrder::Stop => peer.stop().await,
        PeerOrder::Start => peer.start(),
        PeerOrder::CutOff(is_cut) => peer.behaviour.set_partitioned(is_cut),
        PeerOrder::Delay(ms) => peer.behaviour.delay_ms.store(ms, Ordering::Relaxed),
        PeerOrder::Mute(mute) => peer.behaviour.mute.store(mute, Ordering::Relaxed),
        PeerOrder::Refuse(refuses) => peer.behaviour.fails_prepare.store(refuses, Ordering::Relaxed),
    }
}

fn respond<T: Serialize>(outcome: Result<Option<T>, String>) {
    let response = match outcome {
        Ok(more) => Response {
            ok: true,
            error: None,
            more,
        },
        Err(why) => Response {
            ok: false,
            error: Some(why),
            more: None,
        },
    };
    print_json(&response);
}

/// Writes a line of JSON. Ignores errors, which mean that the reader has exited.
pub fn print_json(message: &impl Serialize) {
    let mut out = io::stdout().lock();
    if let Ok(line) = serde_json::to_string(message) {
        writeln!(out, "{line}").and_then(|()| out.flush()).ok();
    }
}

/// Returns a channel of the lines of stdin, which closes at the end of input.
fn read_orders() -> mpsc::Receiver<String> {
    let (sender, lines) = mpsc::channel(ORDERS_MAX);
    // The thread ends with stdin, or with the process.
    std::thread::spawn(move || {
        for line in io::stdin().lock().lines().map_while(Result::ok) {
            if sender.blocking_send(line).is_err() {
                return;
            }
        }
    });
    lines
}

async fn next_order(orders: &mut Option<mpsc::Receiver<String>>) -> Option<String> {
    match orders {
        Some(orders) => orders.recv().await,
        None => std::future::pending().await,
    }
}

async fn sleep_until(at: Option<Instant>) {
    match at {
        Some(at) => tokio::time::sleep_until(at).await,
        None => std::future::pending().await,
    }
}

fn write_report(file: &Path, report: &Report) -> Result<(), Failure> {
    let temporary = file.with_extension("new");
    std::fs::write(&temporary, serde_json::to_vec(report)?)?;
    std::fs::rename(&temporary, file)?;
    Ok(())
}
