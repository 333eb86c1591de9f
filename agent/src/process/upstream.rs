//! The address at which a process takes requests, and its health.

use std::{fmt, sync::Arc, time::Duration};

use agent_keeper::Child;
use agent_relay::{Backend, Backends, Client, Filter, Refusal, Visit};
use agent_store::Withheld;
use tokio::time::{Instant, timeout};

use super::{launcher::Job, ports::Port};
use crate::{
    health::{HealthOptions, History, OnStall, Sickness},
    telemetry::{Figures, Telemetry},
};

/// A request may wait for the start. So the pause between its checks is a small part of its time so far, within these limits.
const START_PAUSE_DIVISOR: u32 = 50;
const START_PAUSE_MIN: Duration = Duration::from_millis(1);
const START_PAUSE_MAX: Duration = Duration::from_millis(25);
/// A start that takes longer is logged, because the service may listen on another port than the agent expects.
const SLOW_START: Duration = Duration::from_secs(10);

/// The processes of an agent.
pub(crate) trait Upstreams: Backends {
    /// Returns the sums of the figures that the processes report.
    fn telemetry(&self) -> Figures;
}

pub(crate) struct Upstream {
    pub way: Arc<agent_relay::Upstream>,
    /// The client for health checks and hooks.
    pub client: Client,
    pub telemetry: Telemetry,
    history: History,
    health: HealthOptions,
}

/// The reason why a process cannot go on.
#[derive(Clone)]
pub(crate) enum Ending {
    Exited(u8),
    Sick(Sickness),
}

impl fmt::Display for Ending {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Exited(code) => write!(f, "it exited with code {code}"),
            Self::Sick(sickness) => f.write_str(&sickness.why),
        }
    }
}

impl Upstream {
    pub fn new(address: String, health: &HealthOptions) -> Arc<Self> {
        let way = agent_relay::Upstream {
            address,
            requests: Client::behind(None),
            progress: Arc::default(),
            fence: None,
            reservation: None,
        };
        Self::with_way(way, health)
    }

    pub(super) fn on_port(port: Port, job: &Job, health: &HealthOptions) -> Arc<Self> {
        let filter = job
            .gate
            .clone()
            .map(|gate| -> Filter { Box::new(move |stream| Box::new(Withheld::new(stream, gate.clone()))) });
        let way = agent_relay::Upstream {
            address: format!("127.0.0.1:{}", port.number),
            requests: Client::behind(filter),
            progress: Arc::default(),
            fence: job.fence.clone(),
            reservation: Some(Box::new(port)),
        };
        Self::with_way(way, health)
    }

    fn with_way(way: agent_relay::Upstream, health: &HealthOptions) -> Arc<Self> {
        Arc::new(Self {
            way: Arc::new(way),
            client: Client::own(),
            telemetry: Telemetry::default(),
            history: History::default(),
            health: health.clone(),
        })
    }

    /// Returns the backend for a process that is ready, or else is missing.
    pub(super) fn backend(ready: Option<&Arc<Self>>) -> Backend {
        match ready {
            Some(ready) => Backend::Ready(Visit {
                upstream: Arc::clone(&ready.way),
                guard: Box::new(()),
            }),
            None => Backend::Refused(Refusal::NotRunning),
        }
    }

    /// Waits until a new process is healthy.
    pub(super) async fn started(&self, child: &Child) -> Result<(), String> {
        let began = Instant::now();
        let limit = self.health.start_timeout;
        let mut has_warned = false;
        while let Err(why) = self.health.health.run(&self.client, &self.way.address).await {
            let pause = (began.elapsed() / START_PAUSE_DIVISOR).clamp(START_PAUSE_MIN, START_PAUSE_MAX);
            if let Ok(code) = timeout(pause, child.exited()).await {
                return Err(format!("it exited with code {code} before it was healthy"));
            }
            if began.elapsed() >= limit {
                return Err(format!("it is not healthy after {limit:?}: {why}"));
            }
            if !has_warned && began.elapsed() >= SLOW_START {
                has_warned = true;
                tracing::warn!(%why, "the service is not healthy yet; the agent waits up to {limit:?} for it");
            }
        }
        self.history.reset();
        Ok(())
    }

    /// Waits until a started process exits or becomes unhealthy.
    pub(super) async fn ending(&self, child: &Child, on_stall: OnStall<'_>) -> Ending {
        let watch = self
            .health
            .watch(&self.client, &self.way, &self.history, &self.telemetry, on_stall);
        tokio::select! {
            biased;
            code = child.exited() => Ending::Exited(code),
            sickness = watch => Ending::Sick(sickness),
        }
    }
}
