//! A stand-in for the replication layer. Tests copy units between clusters themselves.

use std::{io, sync::Arc, time::Duration};

use futures::future::BoxFuture;
use meshkit_api_server::{
    AuthConfig, Authenticator,
    ports::{Assessment, FailoverTarget, LinkSender, Replication, Reply, TakeOver},
};
use parking_lot::Mutex;
use proto::{link::Envelope, v1};
use raft::{
    Handle,
    env::{BoxStream, Clock as _, ConnInfo, Dial, Purpose, Target},
    testing::SystemClock,
};
use statemachine::{ClusterId, Conditions, Rejection, Request, Seize, TimelineId, next_epoch};
use tokio::time::Instant;

/// Dials other clusters on a network of their own.
pub struct RegionDialer {
    pub lan: Arc<dyn Dial>,
    pub wan: Arc<dyn Dial>,
}

impl Dial for RegionDialer {
    fn dial<'a>(&'a self, target: &'a Target) -> BoxFuture<'a, io::Result<(BoxStream, ConnInfo)>> {
        if target.purpose == Purpose::Link {
            &self.wan
        } else {
            &self.lan
        }
        .dial(target)
    }
}

pub struct Replicator {
    handle: Handle,
    cluster: ClusterId,
    auth: AuthConfig,
    pub staleness: Mutex<Duration>,
    /// The result of preflights.
    pub refusal: Mutex<Option<Rejection>>,
    pub levels: Mutex<Vec<(ClusterId, u32)>>,
    pub reseeds: Mutex<u32>,
}

impl Replicator {
    pub fn new(handle: Handle, cluster: ClusterId, auth: AuthConfig) -> Self {
        Self {
            handle,
            cluster,
            auth,
            staleness: Mutex::new(Duration::from_millis(40)),
            refusal: Mutex::default(),
            levels: Mutex::default(),
            reseeds: Mutex::default(),
        }
    }

    fn other(&self) -> ClusterId {
        if self.cluster.as_str() == "c1" { "c2" } else { "c1" }.parse().unwrap()
    }

    fn assess(&self, to: ClusterId) -> Assessment {
        let check = v1::preview::Check {
            rule: "the link is up".into(),
            ..Default::default()
        };
        Assessment {
            to,
            preview: v1::Preview {
                checks: vec![check],
                ..Default::default()
            },
            refusal: self.refusal.lock().clone(),
        }
    }
}

fn ready<'a, T: Send + 'a>(value: T) -> Reply<'a, T> {
    Box::pin(async { Ok(Ok(value)) })
}

impl Replication for Replicator {
    /// Responds with the sender's cluster and the size of its payload.
    fn exchange(&self, from: LinkSender, request: Envelope, _: Instant) -> BoxFuture<'_, Result<Envelope, String>> {
        let payload = format!("{} {}", from.cluster, request.payload.len()).into();
        Box::pin(async move { Ok(Envelope { payload, ..request }) })
    }

    fn follows(&self) -> Vec<String> {
        Vec::from_iter((self.cluster.as_str() == "c2").then(|| "c1-1:1".to_owned()))
    }

    fn status(&self, _: Instant) -> BoxFuture<'_, v1::ReplicationStatus> {
        Box::pin(async { self.local_status() })
    }

    fn local_status(&self) -> v1::ReplicationStatus {
        let other = v1::replication_status::Cluster {
            id: self.other().to_string(),
            can_take_over: self.refusal.lock().is_none(),
            ..Default::default()
        };
        v1::ReplicationStatus {
            clusters: vec![other],
            ..Default::default()
        }
    }

    fn staleness(&self) -> Option<Duration> {
        Some(*self.staleness.lock())
    }

    fn feature_levels(&self) -> Vec<(ClusterId, u32)> {
        self.levels.lock().clone()
    }

    fn preflight(&self, _: FailoverTarget, credential: Option<Vec<u8>>, _: Instant) -> Reply<'_, Assessment> {
        assert!(self.handle.status().is_leader());
        let remote = Authenticator::new("m1".parse().unwrap(), self.other(), &self.auth).unwrap();
        let now_s = SystemClock::default().wall_ms() / 1000;
        Box::pin(async move {
            remote.check_admin(&credential.unwrap(), now_s).await.unwrap();
            ready(self.assess(self.other())).await
        })
    }

    fn take_over(&self, request: TakeOver, deadline: Instant) -> Reply<'_, Assessment> {
        Box::pin(async move {
            let view = self.handle.view();
            let mesh = &view.state().mesh;
            let seize = Seize {
                cluster: self.cluster.clone(),
                epoch: next_epoch(mesh.epoch(), mesh.slot_of(&self.cluster)),
                timeline: TimelineId(99),
                from: mesh.term(),
                voters: mesh.topology().unwrap().voters.version,
                manual: request.manual,
            };
            if !request.dry_run {
                let request = Request {
                    origin: request.origin,
                    conditions: Conditions::default(),
                    command: seize.into(),
                };
                self.handle.propose(request, deadline).await?;
            }
            Ok(Ok(self.assess(self.cluster.clone())))
        })
    }

    fn reseed(&self, _: Instant) -> Reply<'_, ()> {
        *self.reseeds.lock() += 1;
        ready(())
    }

    fn tail(&self, _: v1::ListTailRequest, _: Instant) -> Reply<'_, v1::ListTailResponse> {
        ready(v1::ListTailResponse::default())
    }

    fn hand_over(&self, _: Instant) -> Reply<'_, Option<v1::HandOver>> {
        ready(None)
    }

    fn deliver(&self, _: Vec<u8>, _: Instant) -> Reply<'_, ()> {
        ready(())
    }
}
