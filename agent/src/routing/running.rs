//! The claim of a request that the service is working on, and its end once the shard stops.

use std::{sync::Arc, time::Duration};

use api_client::peer::{Claim, Hold, Member};
use http::{HeaderMap, Response};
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

impl Owner {
    /// Returns the right to serve one request, if this peer serves the key.
    pub fn admit(self: &Arc<Self>, namespace: &str, key: Option<&[u8]>) -> Option<Running> {
        let hold = match key {
            Some(key) => Some(self.member.hold_in(namespace, key)?),
            None => None,
        };
        Some(Running {
            leased_until: self.member.serving().until(),
            owner: Arc::clone(self),
            hold,
            revoked: None,
            service: None,
            overdue: None,
        })
    }
}

pub(crate) struct Running {
    owner: Arc<Owner>,
    /// `None` for a request without a key, and for an overdue one.
    hold: Option<Hold>,
    /// The time at which the shard began to stop.
    revoked: Option<Instant>,
    /// The end of the last lease that the request has seen. A peer that leaves forgets its lease early.
    leased_until: Option<Instant>,
    /// The other process that works on the request. Unlike a handler in this one, it cannot be cancelled.
    pub(super) service: Option<(Arc<Service>, OwnedSemaphorePermit)>,
    overdue: Option<Overdue>,
}

impl Running {
    /// Writes the claim into a request's headers, and returns it.
    pub fn announce(&self, headers: &mut HeaderMap) -> Option<&Claim> {
        let claim = self.hold.as_deref()?;
        headers::set(headers, headers::SHARD, claim.shard.shard);
        headers::set(headers, headers::TOKEN, claim.token);
        Some(claim)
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
        if let Some(hold) = &self.hold {
            self.owner.member.serving().record(&hold.shard, 1);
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
    /// After the time of `drain`, a request in another process makes its shard's stop fail, so that the shard stays.
    pub async fn until_cut(&mut self, grace: impl Fn() -> Option<Duration>) {
        let began = Instant::now();
        let revoked = match (self.revoked, &mut self.hold) {
            (Some(revoked), _) => revoked,
            (None, Some(hold)) => {
                hold.revoked().await;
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
                let Some((service, _)) = &self.service else { return };
                if let Some(hold) = self.hold.take() {
                    self.overdue = Some(service.mark_overdue(&hold.shard));
                }
            }
            sleep(CHECK_EVERY).await;
        }
    }
}
