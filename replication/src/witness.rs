//! The witness: a voter in a third region that holds no mesh state. The node provides its listener and its file.
//!
//! It stores the highest term and vote before it responds. It also passes a signed hand-over on to a successor that
//! cannot reach the old active cluster. It never calls a cluster.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use raft::env::Clock;
use serde::{Deserialize, Serialize};
use statemachine::codec::{self, Format};
use statemachine::record::Voter;
use statemachine::{ClusterId, FEATURE_LEVEL, MeshId, Term, TimelineId, audit};
use tokio::sync::Mutex;
use tokio::time::timeout;

use crate::ballot::{Ballot, VoterHardState};
use crate::elector::Elector;
use crate::wire::fencing::{self, Probe, ProbeReply, SignedHandOver};
use crate::wire::{Frame, Header, Refusal, Request, Response};

/// Time that a request waits for the store.
const STORE_TIMEOUT: Duration = Duration::from_secs(2);

/// Durable storage for the witness's state, which is about a hundred bytes.
pub trait Store: Send + Sync + 'static {
    /// Returns the bytes that were saved last, or `None` if the store is new.
    fn load(&self) -> BoxFuture<'_, io::Result<Option<Vec<u8>>>>;

    /// Replaces the bytes atomically, and returns once they are synced. Calls never overlap.
    fn save(&self, bytes: Vec<u8>) -> BoxFuture<'_, io::Result<()>>;
}

/// The stored state. It is followed by its hash.
#[derive(Debug, Default, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct StoredState {
    /// The first timeline of the mesh that made the first contact.
    root: Option<TimelineId>,
    known: VoterHardState,
    active: Option<ClusterId>,
    informed: bool,
}

impl StoredState {
    fn encode(&self) -> Vec<u8> {
        let mut bytes = codec::encode(Format::Witness, self);
        bytes.extend(audit::request_hash(&[&bytes]).0);
        bytes
    }

    fn decode(bytes: &[u8]) -> Result<Self, String> {
        match bytes.split_last_chunk() {
            Some((frame, hash)) if audit::request_hash(&[frame]).0 == *hash => {
                codec::decode(Format::Witness, frame).map_err(|error| error.to_string())
            }
            _ => Err("its checksum does not match".to_owned()),
        }
    }
}

/// A witness. Clones share it.
#[derive(Clone)]
pub struct Witness {
    mesh: MeshId,
    core: Arc<Mutex<Core>>,
}

struct Core {
    clock: Arc<dyn Clock>,
    store: Arc<dyn Store>,
    saved: StoredState,
    root: Option<TimelineId>,
    elector: Elector,
    /// The latest hand-over and the term that it begins. The old active cluster sends it again after a restart.
    hand_over: Option<(Term, SignedHandOver)>,
}

impl Witness {
    /// Loads the witness's state. With a new store it abstains until every cluster has reported.
    ///
    /// # Errors
    /// The store cannot be read, or its content is damaged ([`io::ErrorKind::InvalidData`]).
    pub async fn open(mesh: MeshId, clock: Arc<dyn Clock>, store: Arc<dyn Store>) -> io::Result<Self> {
        let saved = store.load().await?.map(|bytes| StoredState::decode(&bytes)).transpose();
        let saved = saved
            .map_err(|why| io::Error::new(io::ErrorKind::InvalidData, why))?
            .unwrap_or_default();
        let ballot = Ballot::start(saved.known, saved.informed, clock.monotonic());
        let elector = Elector::new(ballot, saved.active.clone(), clock.monotonic());
        let core = Core {
            clock,
            store,
            root: saved.root,
            saved,
            elector,
            hand_over: None,
        };
        Ok(Self {
            mesh,
            core: Arc::new(Mutex::new(core)),
        })
    }

    /// Serves one call. `from` is the cluster in the caller's certificate.
    pub async fn exchange(&self, from: &ClusterId, payload: Bytes) -> Bytes {
        let body = match timeout(STORE_TIMEOUT, self.serve(from, &payload)).await {
            Ok(served) => served.unwrap_or_else(Response::Refused),
            Err(_) => Response::Unavailable("the witness's disk does not respond".to_owned()),
        };
        Frame {
            header: self.header(None),
            body,
        }
        .encode()
    }

    fn header(&self, root: Option<TimelineId>) -> Header {
        Header {
            mesh: self.mesh.clone(),
            root,
            cluster: None,
            level: FEATURE_LEVEL,
        }
    }

    async fn serve(&self, from: &ClusterId, payload: &[u8]) -> Result<Response, Refusal> {
        let Frame { header, body } = Frame::decode(payload)?;
        if let Request::Fencing(fencing::Request::Hearing) = body {
            let core = self.core.lock().await;
            self.header(core.root).check_same_mesh(&header)?;
            let hearing = core.elector.hearing(core.clock.monotonic());
            return Ok(Response::Fencing(fencing::Response::Hearing(hearing)));
        }
        let (Request::Fencing(fencing::Request::Probe(probe)), Some(root)) = (body, header.root) else {
            return Err(Refusal::Unreadable(
                "a witness serves only probes of seeded clusters".to_owned(),
            ));
        };
        if header.cluster.as_ref() != Some(from) || probe.cluster.claim.cluster != *from {
            return Err(Refusal::WrongSender(from.clone()));
        }
        let mut core = self.core.clone().lock_owned().await;
        self.header(core.root).check_same_mesh(&header)?;
        core.root = Some(root);
        let reply = core.decide(*probe);
        // The task keeps the lock if the caller hangs up, so an old save can never overwrite a newer one.
        let saved = tokio::spawn(async move { core.save().await }).await;
        Ok(match saved.unwrap_or_else(|error| Err(error.into())) {
            Ok(()) => Response::Fencing(fencing::Response::Probe(reply.into())),
            Err(error) => Response::Unavailable(format!("the witness cannot store its state: {error}")),
        })
    }
}

impl Core {
    fn decide(&mut self, probe: Probe) -> ProbeReply {
        let (claim, now) = (&probe.cluster.claim, self.clock.monotonic());
        self.elector.merge_probe(&probe);
        let known = self.elector.ballot.known;
        if (claim.term, claim.version) == (known.term, known.version) {
            self.elector
                .rejoin(probe.cluster.roster.iter().cloned().map(Voter::Cluster));
            if let Some(hand_over) = probe.hand_over {
                self.hand_over = Some((claim.term, hand_over));
            }
        }
        self.hand_over.take_if(|(term, _)| *term < known.term);
        let next = probe.cluster.position.revision.next();
        let lacking = self
            .hand_over
            .as_ref()
            .filter(|(term, unit)| claim.term < *term && unit.revision == next);
        ProbeReply {
            cluster: None,
            verdict: self.elector.decide(claim, probe.motion, known.term.epoch, now),
            voter: self.elector.report(now),
            hand_over: lacking.map(|(_, unit)| unit.clone()),
        }
    }

    async fn save(&mut self) -> io::Result<()> {
        let Ballot { known, informed, .. } = self.elector.ballot;
        let state = StoredState {
            root: self.root,
            known,
            active: self.elector.active.clone(),
            informed,
        };
        if state != self.saved {
            let saved = self.store.save(state.encode()).await;
            saved.inspect_err(|error| tracing::error!(%error, "cannot store the witness's state"))?;
            tracing::info!(term = %known.term, vote = %known.vote, informed, "witness state changed");
            self.saved = state;
        }
        Ok(())
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests;
