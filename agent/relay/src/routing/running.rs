//! The admission of a request to this peer's service, and the claims that it runs under.

use std::{
    collections::BTreeMap,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicUsize, Ordering},
    },
};

use api_client::{
    peer::{Claim, Hold, Member, ReadClaim},
    shards::{Token, key_hash},
};
use http::{Extensions, HeaderMap, HeaderValue};
use parking_lot::Mutex;
use tokio::time::{Instant, sleep_until};

use super::{
    Call,
    load::{Carried, Load},
};
use crate::{
    backend::Visit,
    custody::{Custody, Refusal, SLOW, Work, WorkKind},
    http::headers,
    report::{Cause, Fault},
};

const TOKEN_TEXTS_MAX: usize = 1_024;
/// Maximum number of streams and responses under way, beside the requests of `--max-requests`.
const STREAMS_MAX: usize = 30_000;

/// The peer that serves requests here.
pub(super) struct Owner {
    pub member: Member,
    /// The address that it has joined with.
    pub endpoint: String,
    pub custody: Arc<Custody>,
    /// The fate of a service that has failed, such as "has exited with code 1".
    pub ending: OnceLock<String>,
    /// The two headers of recent tokens, so that no request formats them again.
    token_texts: Mutex<BTreeMap<Token, [Option<HeaderValue>; 2]>>,
    load: Load,
    /// The requests that the service has not begun to answer, including those whose client has left.
    unanswered: AtomicUsize,
    unanswered_max: usize,
}

/// The claim that a request needs.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Access {
    Write,
    ReadOnOwner,
    /// The owner's or a reader's.
    Read,
}

impl Owner {
    pub fn new(member: Member, endpoint: String, custody: Arc<Custody>, unanswered_max: usize) -> Self {
        Self {
            load: Load::new(member.clone()),
            member,
            endpoint,
            custody,
            ending: OnceLock::new(),
            token_texts: Mutex::default(),
            unanswered: AtomicUsize::new(0),
            unanswered_max,
        }
    }

    /// Returns the right to serve one request.
    pub fn admit(self: &Arc<Self>, key: Option<&[u8]>, access: Access, call: &Call) -> Result<Running, Refusal> {
        let (member, namespace) = (&self.member, &self.custody.namespace);
        // A process that saves at its exit could never save again after it has loaded another peer's key.
        let may_be_reader = access == Access::Read && !self.custody.limits.exits_first;
        let read = key.filter(|_| access != Access::Write).map(|key| {
            let hold = member.hold_read_in(namespace, key);
            hold.filter(|hold| !hold.is_reader || may_be_reader)
                .ok_or(Refusal::NotOwner)
        });
        let hold = read.transpose()?;
        let (read, reader) = (hold.as_deref().cloned(), hold.filter(|hold| hold.is_reader));
        let owned = key.filter(|_| reader.is_none());
        let (work, claim) = self
            .custody
            .admit(owned.map(key_hash), call.is_nested, call.label, || {
                member.claim_in(namespace, owned?)
            })?;
        Ok(Running {
            owner: Arc::clone(self),
            work,
            kind: WorkKind::Request,
            claim,
            read,
            reader,
            revoked: None,
            has_place: false,
            visit: None,
        })
    }
}

pub(crate) struct Running {
    owner: Arc<Owner>,
    pub(super) work: Work,
    pub(super) kind: WorkKind,
    /// `None` for a request without a key, and on a reader.
    pub(super) claim: Option<Claim>,
    /// Present for a read, also on the owner.
    read: Option<ReadClaim>,
    reader: Option<Hold<ReadClaim>>,
    /// The time at which this peer ceased to be a reader of the key.
    revoked: Option<Instant>,
    /// True while it counts as unanswered.
    has_place: bool,
    /// Present if an agent's process serves it.
    pub(super) visit: Option<Visit>,
}

impl Drop for Running {
    fn drop(&mut self) {
        self.free_place();
    }
}

impl Running {
    /// Counts the request as unanswered. Returns false if the service has no room for it.
    pub(super) fn take_place(&mut self, is_stream: bool) -> bool {
        let owner = &self.owner;
        self.has_place = !is_stream;
        let unanswered = owner.unanswered.fetch_add(self.has_place.into(), Ordering::Relaxed);
        // Each piece of work has a clone of the owner.
        let streams = Arc::strong_count(owner).saturating_sub(unanswered);
        let has_room = streams <= STREAMS_MAX && (is_stream || unanswered < owner.unanswered_max);
        self.work.is_ended = !has_room;
        has_room
    }

    pub(super) fn free_place(&mut self) {
        if std::mem::take(&mut self.has_place) {
            self.owner.unanswered.fetch_sub(1, Ordering::Relaxed);
        }
    }

    pub fn is_reader(&self) -> bool {
        self.reader.is_some()
    }

    pub(super) fn shard(&self) -> Option<u32> {
        let read = self.read.as_ref().map(|read| read.shard.shard);
        self.claim.as_ref().map(|claim| claim.shard.shard).or(read)
    }

    /// Returns the reason why it was cut.
    pub(super) fn explain_cut(&self) -> Fault {
        let outage = self.owner.outage().filter(|fault| fault.cause != Cause::NoOwner);
        let cause = if self.kind == WorkKind::Request {
            Cause::Moving
        } else {
            Cause::Cut
        };
        outage.unwrap_or(cause.with("the key's shard has stopped here"))
    }

    /// Writes the claim into a request's headers.
    pub fn announce(&self, headers: &mut HeaderMap) {
        let (shard, range) = match (&self.claim, &self.reader) {
            (Some(claim), _) => {
                let mut texts = self.owner.token_texts.lock();
                if texts.len() >= TOKEN_TEXTS_MAX {
                    texts.clear();
                }
                let format = || [claim.token.to_string(), claim.token.fence()].map(|text| text.parse().ok());
                if let [Some(token), Some(fence)] = texts.entry(claim.token).or_insert_with(format) {
                    headers.insert(headers::TOKEN, token.clone());
                    let of_run = self.visit.as_ref().and_then(|visit| visit.upstream.fence.clone());
                    headers.insert(headers::FENCE, of_run.unwrap_or_else(|| fence.clone()));
                }
                (&claim.shard, claim.range)
            }
            (None, Some(claim)) => {
                headers::set(headers, headers::READER, 1);
                (&claim.shard, claim.range)
            }
            (None, None) => return,
        };
        headers.insert(headers::SHARD, shard.shard.into());
        if let Some(range) = range {
            headers::set(headers, headers::RANGE, range);
        }
    }

    /// Gives the claims to a handler in this process.
    pub fn attach(&self, extensions: &mut Extensions) {
        if let Some(claim) = &self.claim {
            extensions.insert(claim.clone());
        }
        if let Some(read) = &self.read {
            extensions.insert(read.clone());
        }
    }

    pub(super) fn begin_load(&self, is_backlog: bool) -> Carried {
        self.owner
            .load
            .begin(self.claim.as_ref(), self.read.as_ref(), is_backlog)
    }

    pub(super) fn classify(&mut self, kind: WorkKind) {
        if self.kind != WorkKind::NamedStream && std::mem::replace(&mut self.kind, kind) != kind {
            self.work.classify(kind);
        }
    }

    /// Resolves when the request must end.
    pub(super) async fn until_cut(&mut self) {
        let Some(hold) = &mut self.reader else {
            return self.work.until_cut().await;
        };
        let grace = match self.kind {
            WorkKind::Request => self.owner.custody.limits.drain,
            WorkKind::PossibleStream | WorkKind::Stream | WorkKind::NamedStream => SLOW,
        };
        let reading_ends = async {
            hold.revoked().await;
            let end = sleep_until(*self.revoked.get_or_insert_with(Instant::now) + grace);
            futures::future::select(Box::pin(end), Box::pin(self.owner.custody.lease_ended())).await;
        };
        tokio::select! {
            biased;
            () = self.work.until_cut() => {}
            () = Box::pin(reading_ends) => {}
        }
    }
}
