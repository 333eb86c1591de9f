//! The claim of a request that the service is working on, and its end once the shard stops.

use std::{sync::Arc, time::Duration};

use api_client::peer::{Claim, Hold, Member, ReadClaim};
use http::{Extensions, HeaderMap, Response};
use tokio::{
    sync::OwnedSemaphorePermit,
    time::{Instant, sleep},
};

use super::call::{Failure, STREAM_GRACE};
use crate::{
    http::{
        ByteBody, headers,
        reply::{self, Body},
    },
    process::service::{Overdue, Service},
};

const CHECK_EVERY: Duration = Duration::from_millis(50);

/// The peer that serves requests here.
pub(super) struct Owner {
    pub member: Member,
    pub drain: Duration,
    pub is_exclusive: bool,
}

/// The claim that a request needs.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Access {
    Write,
    ReadOnOwner,
    /// The owner's or a reader's.
    Read,
}

enum Right {
    Owner(Hold),
    Reader(Hold<ReadClaim>),
}

impl Owner {
    /// Returns the right to serve one request, if this peer serves the key.
    pub fn admit(self: &Arc<Self>, namespace: &str, key: Option<&[u8]>, access: Access) -> Option<Running> {
        let member = &self.member;
        let right = match key.map(|key| (key, member.hold_in(namespace, key))) {
            Some((_, Some(hold))) => Some(Right::Owner(hold)),
            Some((key, None)) if access == Access::Read => {
                let hold = member.hold_read_in(namespace, key);
                Some(Right::Reader(hold.filter(|hold| hold.is_reader)?))
            }
            Some((_, None)) => return None,
            None => None,
        };
        let read = match (&right, key) {
            (Some(Right::Reader(hold)), _) => Some(ReadClaim::clone(hold)),
            (_, Some(key)) if access != Access::Write => Some(member.claim_read_in(namespace, key)?),
            _ => None,
        };
        Some(Running {
            leased_until: member.serving().until(),
            owner: Arc::clone(self),
            right,
            read,
            revoked: None,
            service: None,
            overdue: None,
        })
    }
}

pub(crate) struct Running {
    owner: Arc<Owner>,
    /// `None` for a request without a key, and for an overdue one.
    right: Option<Right>,
    /// Present for a read, also on the owner.
    read: Option<ReadClaim>,
    /// The time at which the shard began to stop.
    revoked: Option<Instant>,
    /// The end of the last lease that the request has seen. A peer that leaves forgets its lease early.
    leased_until: Option<Instant>,
    /// The other process that works on the request. Unlike a handler in this one, it cannot be cancelled.
    pub(super) service: Option<(Arc<Service>, OwnedSemaphorePermit)>,
    overdue: Option<Overdue>,
}

impl Running {
    pub fn is_reader(&self) -> bool {
        matches!(self.right, Some(Right::Reader(_)))
    }

    /// Writes the claim into a request's headers.
    pub fn announce(&self, headers: &mut HeaderMap) {
        let (shard, range) = match &self.right {
            Some(Right::Owner(claim)) => {
                headers::set(headers, headers::TOKEN, claim.token);
                (&claim.shard, claim.range)
            }
            Some(Right::Reader(claim)) => {
                headers::set(headers, headers::READER, 1);
                (&claim.shard, claim.range)
            }
            None => return,
        };
        headers::set(headers, headers::SHARD, shard.shard);
        if let Some(range) = range {
            headers::set(headers, headers::RANGE, range);
        }
    }

    /// Gives the claims to a handler in this process.
    pub fn attach(&self, extensions: &mut Extensions) {
        if let Some(Right::Owner(hold)) = &self.right {
            extensions.insert(Claim::clone(hold));
        }
        if let Some(read) = &self.read {
            extensions.insert(read.clone());
        }
    }

    /// Waits for the start of the response, unless the request must end first. Records the request's load.
    pub async fn wait_for<T>(
        &mut self,
        response: impl Future<Output = T> + Unpin,
        grace: impl Fn() -> Option<Duration>,
    ) -> Result<T, Failure> {
        let response = tokio::select! {
            biased;
            response = response => response,
            () = self.until_cut(grace) => return Err(Failure::Broken("the key's shard stopped during the request".to_owned())),
        };
        match (&self.read, &self.right) {
            (Some(read), _) => self.owner.member.record_read(read, 1),
            (None, Some(Right::Owner(hold))) => self.owner.member.record(hold, 1),
            (None, Some(Right::Reader(_)) | None) => {}
        }
        Ok(response)
    }

    /// Returns the response for the client. The claim is held until its body has ended or is cut.
    pub fn pass(mut self, response: Response<impl ByteBody>) -> Response<Body> {
        let is_stream = response.body().size_hint().exact().is_none();
        // A client that stalls in a download must not keep the shard.
        let grace = Some(if is_stream { STREAM_GRACE } else { self.owner.drain });
        let mut response = reply::pass(response);
        if let Some(mut cutter) = response.body_mut().cutter() {
            tokio::spawn(async move {
                tokio::select! {
                    biased;
                    () = cutter.closed() => {}
                    () = self.until_cut(|| grace) => drop(cutter.send(())),
                }
            });
        }
        response
    }

    /// Resolves once the request must end: its shard has stopped, and its `grace` or the lease is over.
    ///
    /// After the time of `drain`, an owner's request in another process makes its shard's stop fail, so that the shard stays.
    pub async fn until_cut(&mut self, grace: impl Fn() -> Option<Duration>) {
        let began = Instant::now();
        let revoked = match (self.revoked, &mut self.right) {
            (Some(revoked), _) => revoked,
            (None, Some(right)) => {
                match right {
                    Right::Owner(hold) => hold.revoked().await,
                    Right::Reader(hold) => hold.revoked().await,
                }
                *self.revoked.insert(Instant::now())
            }
            (None, None) => std::future::pending().await,
        };
        loop {
            self.leased_until = self.leased_until.max(self.owner.member.serving().until());
            let is_unleased = self.owner.is_exclusive && self.leased_until <= Some(Instant::now());
            if is_unleased || grace().is_some_and(|grace| revoked.max(began).elapsed() >= grace) {
                return;
            }
            if revoked.elapsed() >= self.owner.drain {
                let Some((service, _)) = self.service.as_ref().filter(|_| !self.is_reader()) else {
                    return;
                };
                if let Some(Right::Owner(hold)) = self.right.take() {
                    self.overdue = Some(service.mark_overdue(&hold));
                }
            }
            sleep(CHECK_EVERY).await;
        }
    }
}
