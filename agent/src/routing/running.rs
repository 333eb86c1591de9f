//! The claim of a request that the service is working on, and its end once the shard stops.

use std::{sync::Arc, time::Duration};

use api_client::peer::{Claim, Hold};
use tokio::{
    sync::OwnedSemaphorePermit,
    time::{Instant, sleep},
};

use super::local::Local;
use crate::process::service::Overdue;

const CHECK_EVERY: Duration = Duration::from_millis(50);

pub(super) struct Running {
    pub local: Arc<Local>,
    /// `None` for a request without a key, and for an overdue one.
    hold: Option<Hold>,
    /// The time at which the shard began to stop.
    revoked: Option<Instant>,
    /// The end of the last lease that the request has seen. A peer that leaves forgets its lease early.
    leased_until: Option<Instant>,
    overdue: Option<Overdue>,
    _permit: OwnedSemaphorePermit,
}

impl Running {
    pub fn new(local: Arc<Local>, hold: Option<Hold>, permit: OwnedSemaphorePermit) -> Self {
        Self {
            leased_until: local.member.serving().until(),
            local,
            hold,
            revoked: None,
            overdue: None,
            _permit: permit,
        }
    }

    pub fn claim(&self) -> Option<&Claim> {
        self.hold.as_deref()
    }

    pub fn record_load(&self) {
        if let Some(claim) = self.claim() {
            self.local.member.serving().record(&claim.shard, 1);
        }
    }

    /// Resolves once the request must end: its shard has stopped, and its `grace` or the lease is over.
    ///
    /// A request without a grace goes on. After `--drain`, it makes its shard's stop fail, so that the shard stays.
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
            self.leased_until = self.leased_until.max(self.local.member.serving().until());
            let is_unleased = self.local.is_exclusive && self.leased_until <= Some(Instant::now());
            if is_unleased || grace().is_some_and(|grace| revoked.max(began).elapsed() >= grace) {
                return;
            }
            if let Some(hold) = self.hold.take_if(|_| revoked.elapsed() >= self.local.drain) {
                self.overdue = Some(self.local.service.mark_overdue(&hold.shard));
            }
            sleep(CHECK_EVERY).await;
        }
    }
}
