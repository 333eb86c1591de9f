//! Runs a fleet from its first heartbeat to its report.

use std::{
    io::{self, BufRead as _, Write as _},
    path::Path,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use serde::Serialize;
use tokio::{
    sync::mpsc,
    time::{Instant, MissedTickBehavior},
};

use super::{
    options::Options,
    orders::{Order, ToPeer},
    peer::Simulated,
    report::Report,
    setup::{self, Failure, Fleet},
    watchman::Watchman,
};

/// Interval between the watchman's checks.
const LOOK_EVERY: Duration = Duration::from_millis(50);
/// The peers' starts are spread over this time, to spread their heartbeats.
const BEGIN_WITHIN: Duration = Duration::from_secs(1);
/// Timeout for all shards to be served again after each batch of a rolling restart.
const ROUND_WITHIN: Duration = Duration::from_secs(60);
/// Timeout for a new load to reach the leader.
const REPORTED_WITHIN: Duration = Duration::from_secs(60);
/// Maximum number of queued orders.
const ORDERS_MAX: usize = 64;

/// Runs the fleet until `stop` resolves, its time is up, or its orders end.
///
/// # Errors
/// The fleet does not become ready.
pub async fn play(options: &Options, stop: impl Future<Output = ()>) -> Result<Report, Failure> {
    let deadline = Instant::now() + options.ready_within;
    let fleet = setup::fleet(options).await?;
    let mut playing = Runner {
        began: Instant::now(),
        options: options.clone(),
        watchman: Arc::clone(&fleet.watchman),
        fleet,
    };
    let looking = tokio::spawn(look(Arc::clone(&playing.watchman)));
    let outcome = playing.run(deadline, stop).await;
    looking.abort();
    outcome?;
    playing.watchman.look();
    let report = playing.report();
    for peer in &mut playing.fleet.peers {
        peer.crash().await;
    }
    Ok(report)
}

async fn look(watchman: Arc<Watchman>) {
    let mut tick = tokio::time::interval(LOOK_EVERY);
    tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        tick.tick().await;
        watchman.look();
    }
}

struct Runner {
    began: Instant,
    options: Options,
    watchman: Arc<Watchman>,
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
        let pause = BEGIN_WITHIN / self.options.peers.max(1);
        for peer in &mut self.fleet.peers {
            peer.start();
            tokio::time::sleep(pause).await;
        }
        setup::all_alive(&self.fleet.admin, &self.options, deadline).await?;
        setup::namespace(&self.fleet.admin, &self.options, deadline).await?;
        self.served(deadline).await?;
        self.watchman.all_are_to_be_served();
        if self.options.load.is_some() {
            setup::load_reported(&self.fleet, deadline).await?;
        }
        if let Some(file) = &self.options.ready_file {
            write(file, &self.report())?;
        }
        if self.options.orders {
            respond::<()>(Ok(None));
        }
        let end = self.options.lasts.map(|lasts| Instant::now() + lasts);
        let mut stop = std::pin::pin!(stop);
        let mut orders = self.options.orders.then(orders);
        loop {
            tokio::select! {
                () = &mut stop => return Ok(()),
                () = sleep_until(end) => return Ok(()),
                line = next(&mut orders) => match line {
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
                        tell(peer, order).await;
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
                self.fleet.traffic.set(pattern, self.watchman.serving());
                let reported = setup::load_reported(&self.fleet, Instant::now() + REPORTED_WITHIN).await;
                respond::<()>(reported.map(|()| None).map_err(|error| error.to_string()));
            }
            Ok(Order::Served(within)) => {
                let served = self
                    .served(Instant::now() + within)
                    .await
                    .map_err(|error| error.to_string());
                respond(served.map(|()| Some(self.report())));
            }
            Ok(Order::Who) => {
                let serving = self.watchman.serving();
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
            self.served(Instant::now() + ROUND_WITHIN).await?;
        }
        Ok(())
    }

    /// Waits until every shard is served.
    async fn served(&self, deadline: Instant) -> Result<(), Failure> {
        loop {
            self.watchman.look();
            let served = self.watchman.seen().served;
            if served >= self.options.shards {
                return Ok(());
            }
            if Instant::now() >= deadline {
                return Err(format!("{served} of {} shards are served", self.options.shards).into());
            }
            tokio::time::sleep(LOOK_EVERY).await;
        }
    }

    fn report(&self) -> Report {
        let running = self.fleet.peers.iter().filter(|peer| peer.is_running()).count();
        let running = u32::try_from(running).unwrap_or(u32::MAX);
        let Options { peers, shards, .. } = self.options;
        Report::of(peers, running, shards, self.began.elapsed(), self.watchman.seen())
    }
}

async fn tell(peer: &mut Simulated, order: ToPeer) {
    match order {
        ToPeer::Crash => peer.crash().await,
        ToPeer::Stop => peer.stop().await,
        ToPeer::Start => peer.start(),
        ToPeer::CutOff(out) => peer.behaviour.cut_off(out),
        ToPeer::Delay(ms) => peer.behaviour.delay_ms.store(ms, Ordering::Relaxed),
        ToPeer::Mute(mute) => peer.behaviour.mute.store(mute, Ordering::Relaxed),
        ToPeer::Refuse(refuses) => peer.behaviour.refuses.store(refuses, Ordering::Relaxed),
    }
}

fn respond<T: Serialize>(outcome: Result<Option<T>, String>) {
    let respond = match outcome {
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
    say(&respond);
}

/// Writes a line of JSON. Ignores errors, which mean that the reader has exited.
pub fn say(what: &impl Serialize) {
    let mut out = io::stdout().lock();
    if let Ok(line) = serde_json::to_string(what) {
        writeln!(out, "{line}").and_then(|()| out.flush()).ok();
    }
}

/// Returns a channel of the lines of stdin, which closes at the end of input.
fn orders() -> mpsc::Receiver<String> {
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

async fn next(orders: &mut Option<mpsc::Receiver<String>>) -> Option<String> {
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

fn write(file: &Path, report: &Report) -> Result<(), Failure> {
    let beside = file.with_extension("new");
    std::fs::write(&beside, serde_json::to_vec(report)?)?;
    std::fs::rename(&beside, file)?;
    Ok(())
}
