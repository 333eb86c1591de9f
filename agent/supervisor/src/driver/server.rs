//! The address at which a process takes requests, and its health.

use std::{sync::Arc, time::Duration};

use agent_relay::{Client, Filter, Guard, Upstream};
use agent_store::{KeyFolder, Withheld};
use tokio::{
    sync::Notify,
    time::{Instant, sleep},
};

use super::Job;
use crate::{
    health::{Health, History, OnStall, Sickness},
    ports::Port,
    telemetry::Telemetry,
};

/// A request may wait for the start. So the pause between its checks is a small part of its time so far, within these limits.
const START_PAUSE_DIVISOR: u32 = 50;
const START_PAUSE_MIN: Duration = Duration::from_millis(1);
const START_PAUSE_MAX: Duration = Duration::from_millis(25);
/// A start that takes longer is logged, because the service may listen on another port than the agent expects.
const SLOW_START: Duration = Duration::from_secs(10);

pub(crate) struct Server {
    pub way: Arc<Upstream>,
    /// The client for health checks.
    client: Client,
    history: History,
    pub(super) telemetry: Telemetry,
    pub(super) has_visit: Notify,
}

impl Server {
    pub(super) fn new(address: String, port: Option<Port>, job: &Job) -> Arc<Self> {
        let gate = job.folder.as_ref().map(KeyFolder::gate);
        let filter =
            gate.map(|gate| -> Filter { Box::new(move |stream| Box::new(Withheld::new(stream, gate.clone()))) });
        let way = Upstream {
            address,
            requests: Client::behind(filter),
            progress: Arc::default(),
            fence: job.fence.clone(),
            reservation: port.map(|port| -> Guard { Box::new(port) }),
        };

        Arc::new(Self {
            way: Arc::new(way),
            client: Client::own(),
            history: History::default(),
            telemetry: Telemetry::default(),
            has_visit: Notify::new(),
        })
    }

    pub(super) fn port(&self) -> Option<u16> {
        let (_, port) = self.way.address.rsplit_once(':')?;
        port.parse().ok()
    }

    /// Waits until a new process is healthy.
    pub(super) async fn until_healthy(&self, health: &Health) -> Result<(), String> {
        let began = Instant::now();
        let limit = health.start_timeout;
        let mut has_warned = false;
        while let Err(why) = health.check.run(&self.client, &self.way.address).await {
            sleep((began.elapsed() / START_PAUSE_DIVISOR).clamp(START_PAUSE_MIN, START_PAUSE_MAX)).await;
            if began.elapsed() >= limit {
                return Err(format!("it is not healthy after {limit:?}: {why}"));
            }
            if !has_warned && began.elapsed() >= SLOW_START {
                has_warned = true;
                tracing::warn!(%why, "the service is not healthy yet; the agent waits up to {limit:?} for it");
            }
        }
        Ok(())
    }

    /// Waits until a started process fails its checks, or answers nothing.
    pub async fn until_sick(&self, health: &Health, on_stall: OnStall<'_>) -> Sickness {
        health
            .watch(&self.client, &self.way, &self.history, &self.telemetry, on_stall)
            .await
    }
}
