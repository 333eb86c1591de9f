//! The one thing that a relay knows of an agent's processes: a key's backend is ready, coming or refused.

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering},
};

use api_client::peer::Claim;
use futures::future::BoxFuture;
use http::{HeaderValue, StatusCode};

use crate::{http::client::Client, report::Fault};

/// The processes of an agent.
pub trait Backends: Send + Sync {
    /// Finds the process for a request that this peer has admitted. It must not block.
    /// A request without a key, and a read of another peer's key, have no `key`.
    fn find(&self, key: Option<OwnedKey<'_>>) -> Backend;
}

/// A request's key, which this peer may serve now.
#[derive(Clone, Copy)]
pub struct OwnedKey<'a> {
    /// The key, as the request has it.
    pub bytes: &'a [u8],
    /// The hash that decides its shard.
    pub hash: u64,
    /// The claim under which the request was admitted.
    pub claim: &'a Claim,
}

/// A value whose drop tells its maker that the relay has finished with something.
pub type Guard = Box<dyn Send + Sync>;

/// The state of the process for a request.
pub enum Backend {
    /// The request may go to the process now.
    Ready(Visit),
    /// The process is starting or stopping. The request asks again once this resolves, and keeps the guard until then.
    Coming(BoxFuture<'static, Guard>),
    /// The request gets no process.
    Refused(Refusal),
}

/// The reason why a request gets no process.
pub enum Refusal {
    /// The request may wait for another attempt, here or at a new owner.
    NotRunning,
    /// No other attempt would help, so the client gets this response.
    Final(StatusCode, Fault),
}

/// A request or stream at a process, until this is dropped.
pub struct Visit {
    /// The way to the process.
    pub upstream: Arc<Upstream>,
    /// It is dropped once the process has ended the request.
    pub guard: Guard,
}

/// The way to one process.
pub struct Upstream {
    /// Its host and port.
    pub address: String,
    /// The connections for clients' requests.
    pub requests: Client,
    /// Its signs of life.
    pub progress: Arc<Progress>,
    /// The value of `Mesh-Fence`, if the process has another fence than its shard.
    pub fence: Option<HeaderValue>,
    /// Reserves the address, because a request that still knows it must not reach a later process there.
    pub reservation: Option<Guard>,
}

/// The signs of life that a process gives to requests and health checks.
#[derive(Default)]
pub struct Progress {
    owes_response: AtomicBool,
    has_response: AtomicBool,
}

impl Progress {
    pub(crate) fn note_request(&self) {
        self.owes_response.store(true, Ordering::Relaxed);
    }

    /// Records that the process has sent a part of a response.
    pub fn note(&self) {
        self.has_response.store(true, Ordering::Relaxed);
        self.owes_response.store(false, Ordering::Relaxed);
    }

    /// Returns true from a request until the process next sends anything.
    pub fn owes_response(&self) -> bool {
        self.owes_response.load(Ordering::Relaxed)
    }

    /// Returns true if the process has sent anything since the last call.
    pub fn take_response(&self) -> bool {
        self.has_response.swap(false, Ordering::Relaxed)
    }
}
