//! The data-plane side of shard ownership: what a peer does so that no two serve one shard.
//!
//! [`Peer`] sends heartbeats, follows which shards are its own, and calls the program's [`Duty`] when a shard is to be
//! prepared, served or given up. The rules are those of the pure [`core`]: a shard is served while the peer owns it in its own
//! view, its lease has not run out (counted on this machine's clock from when the heartbeat was *sent*), and, after the lease
//! had lapsed, once the view is as late as the mesh says it has to be. View and lease have to be of the latest epoch that was
//! seen in any response. After an emergency failover or a restore, the peer requests both again and serves under the new token.
//! A planned failover keeps the epoch, so it stops no shard.
//!
//! In a namespace with affinity ownership, two peers may serve one shard: the owner keeps serving without a lease, and
//! [`Claim::believed`] is then true.
//!
//! [`Peer::join`] registers the process itself and returns a [`Member`]. [`Peer::new`] is for peers that an operator registered.
//!
//! Time is the machine's monotonic clock: setting the wall clock changes nothing. A machine that sleeps, or a virtual one that
//! is paused, may not count the while; then tokens alone keep what it does late from counting.
//!
//! A program serves a request for a shard only while [`Serving::token`] answers one, and sends that token with every write
//! to whatever keeps the data, which refuses lesser ones: work that a stalled process finishes late is caught there.
//!
//! It deliberately does not own: what it means to serve.

mod callbacks;
pub mod core;
pub mod event;
mod member;
mod meter;
mod run;
mod serving;
mod wire;

use std::{collections::BTreeMap, future::Future, sync::Arc, time::Duration};

use futures::future::BoxFuture;

use self::callbacks::{Callbacks, Inline};
use crate::{Client, Error, shards::Token};

pub use event::{Condition, Owner, ShardKey, Why};
pub use member::{Join, Member};
pub use serving::{Claim, Serving};
pub use wire::{ClientWire, Wire};

/// The default of [`Peer::stop_within`].
const STOP_WITHIN: Duration = Duration::from_secs(25);

/// What the program does with its shards. Calls for one shard come one after the other, so a `prepare` that takes long, of use or
/// not, holds up whatever comes next for its shard; those for different shards may run beside each other.
///
/// A `prepare` that panics counts as one that failed. If `abandon` or `start` panics, a registered peer ends: it serves until its
/// lease runs out. A [`Member`] isolates the calls and limits their time: see [`Join::duty`] and [`Join::callback_timeout`].
pub trait Duty: Send + Sync + 'static {
    /// Gets ready to serve a shard that is about to come, such as by reading its data. `Err` gives the move up: the shard
    /// stays where it is.
    fn prepare(&self, shard: &ShardKey) -> BoxFuture<'static, Result<(), String>>;

    /// Prepares a shard with the help of its present owner, for example by copying warm state from the owner's endpoints.
    ///
    /// The peer calls this for every move; the default calls [`Duty::prepare`]. The owner keeps serving meanwhile, so a copy may
    /// miss its last writes. `owner` is `None` if the shard has no owner or the owner is dead.
    fn prepare_from(&self, shard: &ShardKey, owner: Option<&Owner>) -> BoxFuture<'static, Result<(), String>> {
        let _ = owner;
        self.prepare(shard)
    }

    /// The shard does not come after all: what was prepared is of no use. Where `prepare` has not ended yet, whatever it comes to
    /// is of no use either.
    fn abandon(&self, shard: &ShardKey);

    /// The shard is served from now on, under this token.
    fn start(&self, shard: &ShardKey, token: Token);

    /// The shard is not served any more: requests are refused from now on, as [`Serving::token`] has none. Resolves when
    /// work that was begun has ended. In a planned move the next owner begins only then.
    ///
    /// Where it panics, nobody knows whether that work has ended, and the mesh is not told that it has: a planned move waits for
    /// its deadline, is given up, and the shard is started here again.
    fn stop(&self, shard: &ShardKey, token: Token, why: Why) -> BoxFuture<'static, ()>;

    /// Called once if a [`Member`] ends with an error, which [`Member::wait`] then returns. It serves no shards any more.
    fn failed(&self, error: &Error) {
        let _ = error;
    }
}

/// What the peer says of itself with every heartbeat.
#[derive(Debug, Clone, Default)]
pub struct Report {
    /// How it is.
    pub condition: Condition,
    /// The load that it can carry, in its own unit. If 0, [`Serving::record`] supplies a default.
    pub capacity: u64,
    /// The load that it carries. If 0, it is the cost per second from [`Serving::record`].
    pub load: u64,
    /// Other figures; at most 32, of names of at most 64 bytes.
    /// The rebalancer reads `latency_p99_us`, `errors_permille` and `backlog`.
    pub telemetry: BTreeMap<String, u64>,
}

/// A data-plane peer that takes part in the mesh.
///
/// ```no_run
/// # extern crate meshkit_api_client as api_client;
/// # fn example(client: api_client::Client, duty: impl api_client::peer::Duty) {
/// use std::sync::Arc;
/// use api_client::Peer;
///
/// let peer = Peer::new(client, "edge-7", Arc::new(duty));
/// let serving = peer.serving();
/// // With every request: is `serving.token(&shard)` there? Then serve, and send it with every write.
/// tokio::spawn(peer.run(async { tokio::signal::ctrl_c().await.unwrap_or_default() }));
/// # }
/// ```
pub struct Peer {
    id: String,
    wire: Arc<dyn Wire>,
    callbacks: Arc<dyn Callbacks>,
    serving: Serving,
    report: Arc<dyn Fn() -> Report + Send + Sync>,
    stop_within: Duration,
    hands_over: bool,
}

impl Peer {
    /// Joins this process to a service. `endpoint` is the `host:port` at which routers reach it.
    ///
    /// The join resolves once the peer is registered, has had a heartbeat answered, and knows its shards. It may have none yet.
    /// Up to [`Join::timeout`], it waits for the control plane, for a rate limit and for a name in use.
    /// Other errors, such as `service_unknown`, are returned at once. A failed or cancelled join leaves the service again.
    ///
    /// ```no_run
    /// # extern crate meshkit_api_client as api_client;
    /// # async fn example() -> api_client::Result<()> {
    /// let member = api_client::Peer::join("orders", "10.0.0.7:8443").await?;
    /// if let Some(claim) = member.claim("customer-17") {
    ///     println!("serving {} under token {}", claim.shard, claim.token);
    /// }
    /// member.stop().await
    /// # }
    /// ```
    pub fn join(service: impl Into<String>, endpoint: impl Into<String>) -> Join {
        Join::new(service.into(), endpoint.into())
    }

    /// Creates the peer with this id. The client's credential must name it, and needs only `mesh.peer`.
    pub fn new(client: Client, id: &str, duty: Arc<dyn Duty>) -> Self {
        Self::over(Arc::new(ClientWire::new(client)), id, duty)
    }

    /// The same over something else than a client: for simulations.
    pub fn over(wire: Arc<dyn Wire>, id: &str, duty: Arc<dyn Duty>) -> Self {
        Self {
            id: id.to_owned(),
            wire,
            callbacks: Arc::new(Inline(duty)),
            serving: Serving::default(),
            report: Arc::new(Report::default),
            stop_within: STOP_WITHIN,
            hands_over: true,
        }
    }

    /// Asks `report` with every heartbeat; it must not block.
    #[must_use]
    pub fn reports(mut self, report: impl Fn() -> Report + Send + Sync + 'static) -> Self {
        self.report = Arc::new(report);
        self
    }

    /// Limits the time from the stop signal to the end of [`Peer::run`]; 25 s by default.
    /// The hand-over may take nine tenths of it. The shards that remain are then stopped.
    ///
    /// A slow [`Duty::stop`] may overrun the limit: after the hand-over it gets at least 10 s, or `within` if that is shorter.
    #[must_use]
    pub fn stop_within(mut self, within: Duration) -> Self {
        self.stop_within = within;
        self
    }

    /// Makes the peer stop serving at once and keep its shards. Use this if a restart is cheaper than moving the data.
    #[must_use]
    pub fn without_hand_over(mut self) -> Self {
        self.hands_over = false;
        self
    }

    /// What it may serve, to be asked with every request.
    pub fn serving(&self) -> Serving {
        self.serving.clone()
    }

    /// Takes part until `stop` resolves, and then hands its shards over. Failed calls are retried.
    ///
    /// During the hand-over the peer keeps its lease and serves each shard until it moves, so keep accepting requests until this
    /// returns. It returns when the peer owns nothing, when no other peer can take its shards, or after [`Peer::stop_within`].
    /// Shards that remain are stopped, and stay assigned to the peer until it returns or is declared dead.
    pub async fn run(self, stop: impl Future<Output = ()> + Send) {
        run::run(self, stop, std::future::pending(), None).await;
    }
}

#[cfg(test)]
mod tests;
