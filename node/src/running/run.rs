//! Startup and shutdown of a node.
//!
//! [`run`] runs a node to completion. [`Node`] offers the same steps to callers that need access to the running node.

use std::future::Future;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use api_server::ports::{AuthFailure, Credentials, Refusals};
use api_server::{Parts, Server};
use controllers::RefusalLog;
use raft::{Fatal, Handle, Identity};
use rand::Rng;
use statemachine::record::Settings;
use statemachine::{ClusterId, FEATURE_LEVEL, InitMesh, MeshId, NodeId, Refusal, TimelineId};
use tokio::task::JoinHandle;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

use crate::config::Config;
use crate::config::address::host_and_port;
use crate::exit::{Exit, Failure};
use crate::machine::disk;
use crate::running::credentials::NodeCredentials;
use crate::running::env::Env;
use crate::running::facts::Facts;
use crate::running::founding::{bootstrap_cluster, log_while_waiting, members};
use crate::running::link::Connector;
use crate::running::presence::Presence;
use crate::running::rebalancer::{self, RebalancerPort};
use crate::running::replication;
use crate::telemetry::audit_log;
use crate::telemetry::backups;
use crate::telemetry::vitals::Vitals;

/// Timeout for the leadership transfer at shutdown. After it, the other nodes elect a leader as after a crash.
const TRANSFER_TIMEOUT: Duration = Duration::from_millis(1_500);

/// Number of disk checks per forecast of the disk space.
const FORECAST_EVERY_CHECKS: u32 = 10;

/// Runs a node until `stop` resolves or a fatal error occurs.
///
/// # Errors
/// The node cannot start, or stops after a fatal error.
pub async fn run(config: Config, env: Env, stop: impl Future<Output = ()> + Send) -> Result<(), Failure> {
    let node = Node::start(config, env).await?;
    let failed = tokio::select! {
        () = stop => None,
        fatal = node.handle().fatal() => Some(fatal),
    };
    match failed {
        None => {
            node.stop().await;
            Ok(())
        }
        Some(fatal) => Err(node.fail(fatal).await),
    }
}

/// A running node.
pub struct Node {
    config: Config,
    handle: Handle,
    facts: Arc<Facts>,
    registry: api_server::metrics::SharedRegistry,
    loops: controllers::Running,
    replication: replication::Running,
    api: Server,
    server: JoinHandle<()>,
    waiting_logger: JoinHandle<()>,
    _monitors: [AbortOnDropHandle<()>; 4],
    _forecast: Option<AbortOnDropHandle<()>>,
    _credentials: Option<AbortOnDropHandle<()>>,
    _audit_log: Option<audit_log::Running>,
    api_stop: CancellationToken,
}

impl Node {
    /// Starts a node: consensus, the controllers, replication and the API, in this order.
    ///
    /// # Errors
    /// The stores are damaged or belong to another node, or the configuration is inconsistent.
    pub async fn start(config: Config, env: Env) -> Result<Self, Failure> {
        let Env {
            log,
            state,
            api: tcp,
            quic,
            api_runtime,
            raft,
            dial,
            clock,
            mut rng,
            threads,
            scorers,
            signer,
            auth,
            alarms,
            certificate_expiry,
            credentials,
            inspect,
            disk,
            authorities,
            audit_log,
            incarnation,
            pinned,
            founder,
            link,
            keys,
            tail_files,
        } = env;
        let identity = identity(&config)?;
        let own = config.own_addresses().map_err(|why| Failure::new(Exit::Config, why))?;

        let state_store = Arc::downgrade(&state);

        // Consensus. From here on the node takes part in its cluster, if it is a member of one.
        let handle = raft::start(raft::Boot {
            identity: identity.clone(),
            config: config.consensus(threads),
            log,
            state,
            clock: clock.clone(),
            dial: dial.clone(),
            listen: raft,
            seed: rng.next_u64(),
            incarnation,
            // A founder accepts no other node until it has founded the cluster.
            pinned: if founder { Some(Vec::new()) } else { pinned },
        })
        .await?;
        if founder {
            bootstrap_cluster(&config, &handle).await?;
        }
        let disk_interval = Duration::from_millis(config.storage.disk_check_interval_ms);
        for name in handle.view().state().mesh.settings().unknown.keys() {
            tracing::warn!(%name, "the mesh stores a setting that this release does not know; `mesh config list` shows it");
        }
        let disk_task = disk::monitor(
            disk,
            disk::Thresholds::of(&config.storage),
            disk_interval,
            handle.health().clone(),
            threads,
        );
        let disk_task = AbortOnDropHandle::new(tokio::spawn(disk_task));
        let waiting = tokio::spawn(log_while_waiting(handle.clone(), members(&config)));

        // The controllers. The first leader initializes the mesh, and any node may be that leader.
        let refusals = Arc::new(RefusalLog::default());
        let init = InitMesh {
            mesh: identity.mesh.clone(),
            cluster: identity.cluster.clone(),
            timeline: random_timeline(&mut *rng),
            settings: Settings {
                history_archived_ms: config.retention.initial_history_ms,
                ..Settings::default()
            }
            .overrides(),
            feature_level: FEATURE_LEVEL,
        };
        // Replication starts after the controllers. Until then, no other cluster is in contact.
        let started_replication = Arc::new(OnceLock::<::replication::Handle>::new());
        let cluster_levels = {
            let started = started_replication.clone();
            move || started.get().map(|handle| handle.feature_levels()).unwrap_or_default()
        };
        let loops = controllers::start(
            handle.clone(),
            controllers::Config {
                // A cluster that follows another gets its mesh from there.
                init: config.replication.follow.0.is_empty().then_some(init),
                cluster: identity.cluster.clone(),
                facts: statemachine::cluster::NodeFacts {
                    api: format!("https://{}", own.api),
                    raft: own.raft,
                    version: crate::VERSION.to_owned(),
                    feature_level: FEATURE_LEVEL,
                    incarnation,
                },
                cluster_levels: Arc::new(cluster_levels),
                checkpoints: config.audit_checkpoints(),
                checkup_interval: Duration::from_millis(config.raft.checkup_interval_ms),
                drain_settle: Duration::from_millis(config.mesh.drain_settle_ms),
                signer,
                threads,
                scorers,
                clock: clock.clone(),
                refusals: refusals.clone(),
            },
        );

        // The forecast needs a thread that may block, which a simulation lacks.
        let forecast = (threads == raft::Threads::Dedicated).then(|| {
            let interval = disk_interval * FORECAST_EVERY_CHECKS;
            let run = disk::forecast::run(handle.clone(), loops.measurements(), clock.clone(), interval);
            AbortOnDropHandle::new(tokio::spawn(run))
        });

        let registry = api_server::metrics::SharedRegistry::default();
        let replication = replication::Parts {
            follow: config.replication.follow.0.clone(),
            connector: Connector {
                mesh: identity.mesh,
                dial: dial.clone(),
                clock: clock.clone(),
                options: link,
            },
            host: replication::Host {
                raft: handle.clone(),
                state: state_store,
                keys,
                auth: auth.clone(),
                clock: clock.clone(),
                heartbeats: loops.heartbeats(),
            },
            rng,
            tail_files,
        };
        let replication = replication::start(replication, &mut registry.lock());
        started_replication.get_or_init(|| replication.port.handle.clone());

        let credentials = credentials.map(|own| {
            let (port, work) = NodeCredentials::start(own, auth.clone(), handle.clone(), clock.clone(), dial.clone());
            (port as Arc<dyn Credentials>, AbortOnDropHandle::new(tokio::spawn(work)))
        });
        let (credentials, credentials_task) = credentials.unzip();

        // Start the API last, so that everything behind it is running when a client connects.
        let facts = Arc::new(Facts {
            handle: handle.clone(),
            stopping: AtomicBool::new(false),
            strain: Arc::default(),
            read_only: config.node.read_only,
            alarms,
            certificate_expiry,
            credentials,
            authorities,
            inspect,
            raft: config.raft.clone(),
            connections_max: config.limits.connections_max,
        });
        let warnings_task = AbortOnDropHandle::new(tokio::spawn(facts.clone().log_warnings()));
        let api_stop = CancellationToken::new();
        let audit_log = audit_log.map(|log| log.start(handle.clone(), &mut registry.lock()));
        let refusals = RefusalSink {
            trail: refusals,
            files: audit_log.as_ref().map(|running| running.sink.clone()),
        };
        let vitals = Vitals {
            handle: handle.clone(),
            facts: facts.clone(),
            measurements: loops.measurements(),
            heartbeats: loops.heartbeats(),
        };
        vitals.register(&mut registry.lock());
        backups::register(&config.backup, &mut registry.lock());
        let metrics_task = rebalancer::metrics::start(handle.clone(), loops.rebalancer(), &mut registry.lock());
        let parts = Parts {
            cluster: identity.cluster,
            handle: handle.clone(),
            auth,
            clock,
            dial,
            refusals: Arc::new(refusals),
            facts: facts.clone(),
            presence: Arc::new(Presence(loops.heartbeats())),
            rebalancer: Arc::new(RebalancerPort(loops.rebalancer())),
            replication: replication.port.clone(),
            registry: registry.clone(),
            threads,
            config: api_server::Config {
                http3_port: quic.as_ref().and_then(|_| Some(host_and_port(&own.api).ok()?.1)),
                ..config.api_server()
            },
        };
        let api_runtime = api_runtime.unwrap_or_else(tokio::runtime::Handle::current);
        let (health, heartbeats) = (handle.health().clone(), loops.heartbeats());
        let strain_task = facts.strain.clone().measure(api_runtime.clone(), move |sample| {
            heartbeats.set_strained(sample.is_strained);
            health.set_api_stall(sample.stall);
        });
        let strain_task = AbortOnDropHandle::new(tokio::spawn(strain_task));
        let _in_api_runtime = api_runtime.enter();
        let server = Server::new(parts, api_stop.clone())
            .map_err(|error| Failure::new(Exit::Failed, format!("cannot serve the API: {error}")))?;
        let api = server.clone();
        let server = tokio::spawn(async move {
            let over_quic = async {
                if let Some(quic) = quic {
                    server.serve_quic(quic).await;
                }
            };
            tokio::join!(server.serve(tcp), over_quic);
        });
        tracing::info!(node = config.node.id, cluster = %config.mesh.cluster, mesh = %config.mesh.id, "the node runs");
        Ok(Self {
            config,
            handle,
            facts,
            registry,
            loops,
            replication,
            api,
            server,
            waiting_logger: waiting,
            _monitors: [disk_task, warnings_task, metrics_task, strain_task],
            _forecast: forecast,
            _credentials: credentials_task,
            _audit_log: audit_log,
            api_stop,
        })
    }

    /// Returns the Raft handle.
    pub fn handle(&self) -> &Handle {
        &self.handle
    }

    /// Returns the node's replication.
    pub fn replication(&self) -> &::replication::Handle {
        &self.replication.port.handle
    }

    /// Returns the node's API server.
    pub fn api(&self) -> &Server {
        &self.api
    }

    /// Returns the node's metrics registry.
    pub fn registry(&self) -> &api_server::metrics::SharedRegistry {
        &self.registry
    }

    /// Shuts down gracefully within the configured timeout.
    ///
    /// Transfers leadership and finishes active requests, including those forwarded to the leader. Then stops Raft and
    /// flushes.
    pub async fn stop(self) {
        let deadline = Instant::now() + Duration::from_millis(self.config.node.shutdown_timeout_ms);
        tracing::info!("the node stops");
        if self.handle.status().is_leader() {
            let hand_over = deadline.min(Instant::now() + TRANSFER_TIMEOUT);
            if let Err(error) = self.handle.transfer_leadership(None, hand_over).await {
                tracing::info!(%error, "leadership transfer failed");
            }
        }
        // Reject mutations only after the transfer, so that a new leader can take them if there is one.
        self.facts.stopping.store(true, Ordering::Relaxed);
        self.stop_components(deadline).await;
        tracing::info!("the node has stopped");
    }

    /// Stops after a fatal error. The node acknowledges nothing from the moment that Raft reported the error.
    pub async fn fail(self, fatal: Fatal) -> Failure {
        self.facts.stopping.store(true, Ordering::Relaxed);
        // Fail waiting requests immediately. There is no leadership to transfer.
        self.api.abort_requests();
        let deadline = Instant::now() + Duration::from_millis(self.config.node.shutdown_timeout_ms.min(2_000));
        self.stop_components(deadline).await;
        fatal.into()
    }

    async fn stop_components(self, deadline: Instant) {
        self.waiting_logger.abort();
        self.api_stop.cancel();
        let abort = self.server.abort_handle();
        if tokio::time::timeout_at(deadline, self.server).await.is_err() {
            abort.abort();
            tracing::warn!("shutdown timed out: aborting active requests");
        }
        // Requests need the mesh lease until they have ended.
        self.replication.stop().await;
        if tokio::time::timeout_at(deadline, self.loops.stop()).await.is_err() {
            tracing::warn!("shutdown timed out: controllers did not stop");
        }
        // Allow time for flushing even after the deadline, because it speeds up the next start.
        let remaining = deadline
            .saturating_duration_since(Instant::now())
            .max(Duration::from_secs(1));
        if let Err(error) = self.handle.shutdown(remaining).await {
            tracing::warn!(%error, "stores were not closed cleanly; the next start recovers them");
        }
    }
}

fn identity(config: &Config) -> Result<Identity, Failure> {
    let invalid = |error: statemachine::InvalidId| Failure::new(Exit::Config, error.to_string());
    Ok(Identity {
        mesh: MeshId::new(&config.mesh.id).map_err(invalid)?,
        cluster: ClusterId::new(&config.mesh.cluster).map_err(invalid)?,
        node: NodeId(config.node.id),
    })
}

fn random_timeline(rng: &mut dyn Rng) -> TimelineId {
    TimelineId(u128::from(rng.next_u64()) << 64 | u128::from(rng.next_u64()))
}

/// Passes refusals from the API to the local audit files, and to the controller that commits them.
struct RefusalSink {
    trail: Arc<RefusalLog>,
    files: Option<audit_log::Sink>,
}

impl Refusals for RefusalSink {
    fn note(&self, refusal: Refusal) {
        if let Some(files) = &self.files {
            files.queue_refusal(refusal.clone());
        }
        self.trail.record(refusal);
    }

    fn note_auth_failure(&self, failure: AuthFailure) {
        if let Some(files) = &self.files {
            files.queue_auth_failure(&failure);
        }
    }
}
