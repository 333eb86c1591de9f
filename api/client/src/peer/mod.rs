//! The data-plane side of shard ownership, which ensures that no two peers serve one shard.
//!
//! [`Peer`] sends heartbeats and watches its own shards. It calls the program's [`Duty`] to prepare, start or stop a
//! shard. The pure [`core`] serves a shard only while all of these hold:
//!
//! - The peer owns the shard in its own view.
//! - Its lease has not expired, counted on this machine's clock from when the heartbeat was *sent*.
//! - After an expired lease, the view has reached the revision that the mesh requires.
//! - The view and the lease are from the latest epoch seen in any response.
//!
//! After an emergency failover or a restore, the peer requests both again and serves under the new token. A planned
//! failover keeps the epoch, so it stops no shard.
//!
//! In a namespace with affinity ownership, two peers may serve one shard: the owner keeps serving without a lease, and
//! [`Claim::believed`] is then true.
//!
//! Every [`Shard`] is a range of key hashes. In an elastic namespace, shards split and merge on their owner, and numbers are reused.
//! A [`Listener`] learns the ranges, and can keep its state across such a change. A hot shard may also have readers: see
//! [`Member::hold_read`].
//!
//! [`Peer::join`] registers the process itself and returns a [`Member`]. [`Peer::new`] is for peers that an operator registered.
//!
//! Setting the wall clock has no effect on a lease, and on Linux a suspend counts against it. A paused VM may not count
//! the pause. Only fencing tokens then protect against its late writes.
//!
//! A program serves a request only while it has a [`Hold`]. It sends the hold's token with every write to the data store,
//! which rejects lower tokens. That catches late writes from a stalled process.
//!
//! This module must not contain the application's serving logic.

mod callbacks;
mod claim;
pub mod core;
mod drain;
pub mod event;
mod failures;
mod listener;
mod member;
mod meter;
mod obstacles;
mod range_map;
mod run;
mod serving;
mod shard;
mod wire;

use std::{collections::BTreeMap, future::Future, sync::Arc, time::Duration};

use futures::future::BoxFuture;
use tokio::sync::watch;

use self::callbacks::{Callbacks, Inline};
use crate::{Client, Error, shards::Token};

pub use claim::{Claim, Hold, ReadClaim};
pub use drain::{Blocker, Drain, DrainGuard};
pub use event::{Condition, Owner, ShardKey, StopReason, Why};
pub use failures::fail_stop;
pub use listener::{Listener, Resizing};
#[cfg(feature = "simulation")]
pub use member::Simulator;
pub use member::{Join, Member};
pub use meter::counts::RequestEnd;
pub use serving::{Lease, Serving, Work};
pub use shard::Shard;
pub use wire::{ClientWire, Wire};

/// The default of [`Peer::stop_within`].
pub const STOP_WITHIN: Duration = Duration::from_secs(25);
/// The time for which the stop of a registered peer's shard waits for held claims.
const HOLD_TIMEOUT: Duration = Duration::from_secs(30);

/// The program's callbacks for its shards. Calls for one shard run in sequence, so a slow `prepare` delays the next
/// call for that shard, even if it was abandoned. Calls for different shards may run concurrently.
///
/// A duty knows shards only by number. In an elastic namespace, implement [`Listener`] instead.
///
/// A `prepare` that panics counts as one that failed. If `abandon` or `start` panics, a registered peer ends: it serves until its
/// lease runs out. A [`Member`] isolates the calls and limits their time: see [`Join::duty`] and [`Join::callback_timeout`].
pub trait Duty: Send + Sync + 'static {
    /// Prepares to serve an incoming shard, for example by loading its data. `Err` cancels the move, and the shard
    /// stays with its owner.
    fn prepare(&self, shard: &ShardKey) -> BoxFuture<'static, Result<(), String>>;

    /// Prepares a shard with the help of its present owner, for example by copying warm state from the owner's endpoints.
    ///
    /// The peer calls this for every move; the default calls [`Duty::prepare`]. The owner keeps serving meanwhile, so a copy may
    /// miss its last writes. `owner` is `None` if the shard has no owner or the owner is dead.
    fn prepare_from(&self, shard: &ShardKey, owner: Option<&Owner>) -> BoxFuture<'static, Result<(), String>> {
        let _ = owner;
        self.prepare(shard)
    }

    /// Discards the preparation of a shard whose move was cancelled. If `prepare` is still running, its result is not
    /// needed either.
    fn abandon(&self, shard: &ShardKey);

    /// Starts serving the shard under this token.
    fn start(&self, shard: &ShardKey, token: Token);

    /// Starts a shard that may fail to start. A [`Member`] calls this; the default calls [`Duty::start`].
    ///
    /// After an `Err` or a panic, the shard cannot be claimed, and [`Duty::stop`] is called to clean up.
    /// The start is repeated with a growing delay, until it works or the mesh has moved the shard.
    ///
    /// # Errors
    /// The cause, which `mesh status` shows.
    fn try_start(&self, shard: &ShardKey, token: Token) -> Result<(), String> {
        self.start(shard, token);
        Ok(())
    }

    /// Makes this peer a standby of a shard: it is a replica, and the first choice if `owner` dies.
    /// It is called again for each new owner. If this peer becomes the owner, [`Duty::start`] ends the following.
    fn follow(&self, shard: &ShardKey, owner: &Owner) {
        let _ = (shard, owner);
    }

    /// Ends the following of a shard that this peer does not start.
    fn unfollow(&self, shard: &ShardKey) {
        let _ = shard;
    }

    /// Stops serving the shard. No claim to it is granted or held any more. The future resolves when other work in
    /// progress has ended. In a planned move, the next owner starts only then.
    ///
    /// If it panics or calls [`fail_stop`], that work may still be running, so the stop is not reported. A planned move is then
    /// cancelled, and the shard is started here again.
    fn stop(&self, shard: &ShardKey, token: Token, why: Why) -> BoxFuture<'static, ()>;

    /// Called once if a [`Member`] ends with an error, which [`Member::wait`] then returns. It serves no shards any more.
    fn failed(&self, error: &Error) {
        let _ = error;
    }
}

/// The data that the peer reports with every heartbeat.
#[derive(Debug, Clone, Default)]
pub struct Report {
    /// The peer's condition.
    pub condition: Condition,
    /// The load that it can carry, in its own unit. If 0, [`Serving::record`] supplies a default.
    pub capacity: u64,
    /// The load that it carries. If 0, it is the cost per second from [`Serving::record`].
    pub load: u64,
    /// Other figures: at most 32, with names of at most 64 bytes. The rebalancer reads `latency_p99_us`,
    /// `errors_permille` and `backlog`.
    pub telemetry: BTreeMap<String, u64>,
    /// For a peer that runs a process for each key, and reports the figures `awake_keys` and `failed_keys`: the keys
    /// whose process has failed lately, newest first. A heartbeat has the first 8, as far as they fit into 16 KiB.
    pub failed_keys: Vec<proto::v1::KeyFailure>,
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
/// // Serve a request only while `serving.hold(&shard)` holds a claim, and send its token with every write.
/// tokio::spawn(peer.run(async { tokio::signal::ctrl_c().await.unwrap_or_default() }));
/// # }
/// ```
pub struct Peer {
    id: String,
    wire: Arc<dyn Wire>,
    callbacks: Arc<dyn Callbacks>,
    drain: Option<Arc<dyn Drain>>,
    serving: Serving,
    report: Arc<dyn Fn() -> Report + Send + Sync>,
    stop_within: Duration,
    hands_over: bool,
    hold_timeout: Duration,
    /// The first error that ends the peer without a hand-over.
    failure: watch::Sender<Option<Error>>,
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
    /// if let Some(claim) = member.hold("customer-17") {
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

    /// Creates a peer on a custom [`Wire`] instead of a client, for simulations.
    pub fn over(wire: Arc<dyn Wire>, id: &str, duty: Arc<dyn Duty>) -> Self {
        Self {
            id: id.to_owned(),
            wire,
            callbacks: Arc::new(Inline(duty)),
            drain: None,
            serving: Serving::default(),
            report: Arc::new(Report::default),
            stop_within: STOP_WITHIN,
            hands_over: true,
            hold_timeout: HOLD_TIMEOUT,
            failure: watch::Sender::new(None),
        }
    }

    /// Calls `report` for every heartbeat; it must not block.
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

    /// Returns the handle that request handlers consult for every request.
    pub fn serving(&self) -> Serving {
        self.serving.clone()
    }

    /// Runs the peer until `stop` resolves, and then hands its shards over. Failed calls are retried.
    ///
    /// During the hand-over the peer keeps its lease and serves each shard until it moves, so keep accepting requests until this
    /// returns. It returns when the peer owns nothing, when no other peer can take its shards, or after [`Peer::stop_within`].
    /// Shards that remain are stopped, and stay assigned to the peer until it returns or is declared dead.
    ///
    /// It also returns, without a hand-over, if a [`Hold`] delays a stop for 30 s.
    pub async fn run(self, stop: impl Future<Output = ()> + Send) {
        run::run(self, stop, None).await;
    }
}

#[cfg(test)]
mod tests;
