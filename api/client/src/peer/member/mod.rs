//! A peer that registers itself with the credential that all processes of its service share.

mod call_order;
mod isolated;
mod join;
pub(super) mod registrar;
mod service_credential;
#[cfg(feature = "simulation")]
mod simulated;
mod supervisor;
mod unsaved;

use std::{
    collections::BTreeMap,
    fmt,
    fs::File,
    sync::{Arc, OnceLock},
    time::Duration,
};

use tokio::{sync::watch, time::timeout};

use super::{Claim, Hold, ReadClaim, Serving, ShardKey, Work, run::Contact};
use crate::{Client, Error, Result, exit_proof::Holder, shards::Token};

pub use join::Join;
#[cfg(feature = "simulation")]
pub use simulated::Simulator;

const PLACEABLE_WAIT_MAX: Duration = Duration::from_secs(10);

/// A process that has joined a service; see [`Peer::join`](super::Peer::join). Cheap to clone.
///
/// A background task sends heartbeats, follows the peer's shards, and joins again if the mesh has forgotten the peer.
/// Dropping the last clone begins [`Member::stop`] without waiting for it.
#[derive(Clone)]
#[must_use = "a member leaves its service when it is dropped"]
pub struct Member {
    id: Arc<str>,
    service: Arc<str>,
    serving: Serving,
    contact: watch::Receiver<Contact>,
    /// Dropped before `stop`.
    failure_flag: Arc<FailureFlag>,
    stop: watch::Sender<bool>,
    outcome: watch::Receiver<Option<Result<()>>>,
    holder: Option<Arc<Holder>>,
}

/// Holds a reason, which may be empty, once the program has failed. A panic that drops the last [`Member`] sets it.
#[derive(Default)]
struct FailureFlag(Arc<OnceLock<String>>);

impl Drop for FailureFlag {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.0.get_or_init(|| "the program has panicked".to_owned());
        }
    }
}

impl Member {
    /// Returns the peer's name.
    pub fn id(&self) -> &str {
        &self.id
    }

    /// Returns the name of the peer's service.
    pub fn service(&self) -> &str {
        &self.service
    }

    /// Returns the client that has the peer's secret; `None` once the peer has ended.
    pub(crate) fn client(&self) -> Option<Client> {
        self.contact.borrow().client.clone()
    }

    /// Returns a duplicate of the [exit proof](crate::exit_proof)'s locked file, if there is one.
    /// A subprocess that keeps it open delays the proof until it has exited too.
    pub fn exit_proof(&self) -> Option<File> {
        self.holder.as_ref()?.duplicate()
    }

    /// Returns the shards that the peer serves now, with their fencing tokens.
    pub fn shards(&self) -> BTreeMap<ShardKey, Token> {
        self.serving.tokens()
    }

    /// Holds the claim to a key of the namespace that has the service's name; `None` if the request must be refused.
    /// Keep the result until the request has ended.
    pub fn hold(&self, key: impl AsRef<[u8]>) -> Option<Hold> {
        self.hold_in(&self.service, key)
    }

    /// Holds the claim to a key of any namespace of the service; `None` if the request must be refused.
    pub fn hold_in(&self, namespace: &str, key: impl AsRef<[u8]>) -> Option<Hold> {
        self.serving.hold_key(namespace, key.as_ref())
    }

    /// Holds the claim to a key, if the request is meant for this peer. Clients send the namespace and [`Route::peer`](crate::Route::peer).
    /// That keeps a process from serving the requests of another one that had its port.
    pub fn hold_as(&self, peer: &str, namespace: &str, key: impl AsRef<[u8]>) -> Option<Hold> {
        (*self.id == *peer).then(|| self.hold_in(namespace, key))?
    }

    /// Returns the claim to a key at this instant. Unlike [`Member::hold`], it does not delay a hand-over.
    pub fn claim(&self, key: impl AsRef<[u8]>) -> Option<Claim> {
        self.claim_in(&self.service, key)
    }

    /// Returns the claim to a key of any namespace of the service at this instant.
    pub fn claim_in(&self, namespace: &str, key: impl AsRef<[u8]>) -> Option<Claim> {
        self.serving.claim_key(namespace, key.as_ref())
    }

    /// Holds the claim to read a key, on its owner or on one of its readers; `None` if the request must be refused.
    /// A reader's data may be stale, and the claim has no token.
    pub fn hold_read(&self, key: impl AsRef<[u8]>) -> Option<Hold<ReadClaim>> {
        self.hold_read_in(&self.service, key)
    }

    /// Holds the claim to read a key of any namespace of the service.
    pub fn hold_read_in(&self, namespace: &str, key: impl AsRef<[u8]>) -> Option<Hold<ReadClaim>> {
        self.serving.hold_read(namespace, key.as_ref())
    }

    /// Holds the claim to read a key, if the request is meant for this peer. See [`Member::hold_as`].
    pub fn hold_read_as(&self, peer: &str, namespace: &str, key: impl AsRef<[u8]>) -> Option<Hold<ReadClaim>> {
        (*self.id == *peer).then(|| self.hold_read_in(namespace, key))?
    }

    /// Returns the claim to read a key at this instant. Unlike [`Member::hold_read`], it does not delay a hand-over.
    pub fn claim_read(&self, key: impl AsRef<[u8]>) -> Option<ReadClaim> {
        self.claim_read_in(&self.service, key)
    }

    /// Returns the claim to read a key of any namespace of the service at this instant.
    pub fn claim_read_in(&self, namespace: &str, key: impl AsRef<[u8]>) -> Option<ReadClaim> {
        self.serving.claim_read(namespace, key.as_ref())
    }

    /// Adds the cost of a request to the load of its key's shard: see [`Serving::record_claim`].
    pub fn record(&self, claim: &Claim, cost: u64) {
        self.serving.record_claim(claim, cost);
    }

    /// Adds the cost of a read to the load of its key's shard: see [`Serving::record_read`].
    pub fn record_read(&self, claim: &ReadClaim, cost: u64) {
        self.serving.record_read(claim, cost);
    }

    /// Records a request's cost as [`Member::record`] does, and measures the request until the result is dropped.
    pub fn begin(&self, claim: &Claim, cost: u64) -> Work {
        self.serving.begin(&claim.shard, cost, claim.hash, false)
    }

    /// Records a read's cost as [`Member::record_read`] does, and measures the read until the result is dropped.
    pub fn begin_read(&self, claim: &ReadClaim, cost: u64) -> Work {
        self.serving.begin(&claim.shard, cost, Some(claim.hash), true)
    }

    /// Returns the handle that looks shards up by number and records their load.
    pub fn serving(&self) -> Serving {
        self.serving.clone()
    }

    /// Waits until the mesh counts the peer as alive, and so can give it shards. Cancel-safe.
    ///
    /// Report readiness only afterwards, or a deploy stops the next peer before this one can take over.
    /// It ignores a cordon, and also returns once the peer has ended, or after 10 s.
    pub async fn placeable(&self) {
        let mut contact = self.contact.clone();
        timeout(PLACEABLE_WAIT_MAX, contact.wait_for(|contact| contact.has_lease))
            .await
            .ok();
    }

    /// Waits until the peer has ended. Cancel-safe.
    ///
    /// # Errors
    /// The mesh's refusal to take the peer back, or the failure of its [`Duty`](super::Duty). The process should then exit.
    pub async fn wait(&self) -> Result<()> {
        let mut outcome = self.outcome.clone();
        let outcome = outcome.wait_for(Option::is_some).await;
        let outcome = outcome.ok().and_then(|outcome| outcome.clone());
        outcome.unwrap_or_else(|| Err(task_lost()))
    }

    /// Hands the shards over as [`Peer::run`](super::Peer::run) does, and frees the name. Keep serving until this returns.
    /// It waits for every [`Hold`], so drop the caller's own first.
    ///
    /// # Errors
    /// As [`Member::wait`]. If a claim stays held or a [`Duty::stop`](super::Duty::stop) did not complete, the name stays taken until the lease expires.
    pub async fn stop(&self) -> Result<()> {
        self.stop.send_replace(true);
        self.wait().await
    }

    /// Makes the mesh record a later [`Member::stop`] as a crash, so that the service does not seem stopped on purpose.
    pub fn mark_failed(&self) {
        self.mark_failed_because("");
    }

    /// Like [`Member::mark_failed`], with a reason for the status and the audit trail, such as "its disk is full".
    /// Only the first reason counts, and it must hold no secret.
    pub fn mark_failed_because(&self, reason: &str) {
        self.failure_flag.0.get_or_init(|| registrar::crash_reason(reason));
    }

    /// Reports a crash, so that the shards move at once and without a hand-over. The peer then stops in the background.
    ///
    /// **All work on the shards must have ended**, for example because the subprocess that did it has exited.
    /// Without an exit proof, this only begins [`Member::stop`].
    pub async fn abort(&self) {
        self.mark_failed();
        self.serving.close();
        if let Some(holder) = &self.holder {
            let reason = self.failure_flag.0.get().filter(|reason| !reason.is_empty());
            holder.report_own_crash(reason.map(String::as_str)).await;
        }
        self.stop.send_replace(true);
    }
}

impl fmt::Debug for Member {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Member")
            .field("id", &self.id)
            .field("service", &self.service)
            .finish_non_exhaustive()
    }
}

fn task_lost() -> Error {
    let detail = "the member's task panicked, or its runtime was shut down";
    Error::local("internal", tonic::Code::Internal, detail, "")
}
