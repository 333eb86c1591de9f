//! The address at which a process takes requests, and its health.

use std::{sync::Arc, time::Duration};

use api_client::peer::Claim;
use tokio::time::{Instant, timeout};

use super::child::Child;
use crate::{
    health::{HealthOptions, OnStall, Progress, Sickness},
    http::client::Client,
};

const CHECK_AT_START_EVERY: Duration = Duration::from_millis(25);

/// The processes of an agent.
pub(crate) trait Upstreams: Send + Sync {
    /// Returns the process for a request with this claim and key hash, if it is ready.
    fn for_key(&self, key: Option<(&Claim, u64)>) -> Option<Arc<Upstream>>;
}

pub(crate) struct Upstream {
    pub address: String,
    /// The client for health checks and hooks.
    pub client: Client,
    pub requests: Client,
    pub progress: Arc<Progress>,
    health: HealthOptions,
}

/// The reason why a process cannot go on.
#[derive(Clone)]
pub(crate) enum Ending {
    Exited(u8),
    Sick(Sickness),
}

impl Upstream {
    pub fn new(address: String, health: &HealthOptions) -> Arc<Self> {
        Arc::new(Self {
            address,
            client: Client::own(),
            requests: Client::plain(),
            progress: Arc::default(),
            health: health.clone(),
        })
    }

    /// Waits until a new process is healthy.
    pub(super) async fn started(&self, child: &Child) -> Result<(), String> {
        let (began, limit) = (Instant::now(), self.health.start_timeout);
        while let Err(why) = self.health.health.run(&self.client, &self.address).await {
            if let Ok(code) = timeout(CHECK_AT_START_EVERY, child.exited()).await {
                return Err(format!("it exited with code {code} before it was healthy"));
            }
            if began.elapsed() >= limit {
                return Err(format!("it is not healthy after {limit:?}: {why}"));
            }
        }
        self.progress.reset();
        Ok(())
    }

    /// Waits until a started process exits or becomes unhealthy.
    pub(super) async fn ending(&self, child: &Child, on_stall: OnStall<'_>) -> Ending {
        tokio::select! {
            biased;
            code = child.exited() => Ending::Exited(code),
            sickness = self.health.watch(&self.client, &self.address, &self.progress, on_stall) => {
                Ending::Sick(sickness)
            }
        }
    }
}
