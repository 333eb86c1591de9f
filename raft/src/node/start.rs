//! Builds a node from the bottom layer up, then spawns its tasks.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use parking_lot::Mutex;
use tokio::sync::watch;

use crate::consensus::abandoned_change;
use crate::consensus::campaign::Campaign;
use crate::consensus::checkup::HealthProber;
use crate::consensus::client::Factory;
use crate::consensus::lead::LeaderRole;
use crate::consensus::pace::Sampler;
use crate::consensus::propose::Proposer;
use crate::consensus::purge::Purger;
use crate::consensus::raft::Raft;
use crate::consensus::reads::{ReadRounds, Reads};
use crate::consensus::recovery::Recovery;
use crate::consensus::timing::Timing;
use crate::engine::fatal::FatalLatch;
use crate::env::Listen;
use crate::error::{Fatal, FatalKind};
use crate::log::store::LogProgress;
use crate::net::incarnation::NodeVerifier;
use crate::net::link::Dialer;
use crate::net::pins::PinnedNodes;
use crate::net::pool::Pool;
use crate::net::refused_by::RefusedBy;
use crate::node::Node;
use crate::node::boot::Boot;
use crate::node::open::{StoreOpener, run_writer};
use crate::runtime::task::{AbortOnDrop, spawn};
use crate::server::Server;
use crate::state::health::Integrity;
use crate::state::publish::Publisher;
use crate::state::scrub;
use crate::status::watchdog::StatusMonitor;
use crate::status::{Status, serving};

impl Node {
    /// Starts a node. Must run with the random numbers that are seeded with `Boot::seed`.
    pub(crate) async fn start(boot: Boot) -> Result<Self, Fatal> {
        let (own, config) = (boot.identity.node, &boot.config);
        let fatal = FatalLatch::new();
        let (opener, latch) = (StoreOpener::new(&boot), fatal.clone());
        let opened = config.threads.run(move || opener.open(latch)).await;
        let (log_store, writer, machine, recovery) = opened.map_err(internal)?.map_err(|e| e.to_fatal())?;
        let writer_done = run_writer(writer, config.threads);
        let (log_counters, log_progress) = (log_store.counters.clone(), log_store.progress());
        let commit_marks = log_store.clone().save_commit_marks();
        let publisher = machine.publisher().clone();

        let pool = Pool::new(dialer(&boot, &recovery, &publisher));
        let soundness = Integrity::new(own, publisher.clone());
        let timing = Arc::new(Timing::new(config.into()));
        let factory = Factory {
            pool: pool.clone(),
            integrity: soundness.clone(),
            timing: timing.clone(),
        };
        let settings = config.to_openraft(boot.identity.cluster.as_str()).map_err(internal)?;
        let raft = Raft::new(own.0, Arc::new(settings), factory, log_store.clone(), machine.clone()).await;
        let raft = raft.map_err(|e| fatal.get().unwrap_or_else(|| internal(e)))?;

        let campaign = Campaign::new(
            raft.clone(),
            soundness.clone(),
            recovery.clone(),
            timing.clone(),
            pool.clone(),
        );
        let lead = Arc::new(LeaderRole::new(own, raft.clone(), publisher.clone(), timing.clone()));
        let (proposer, submitter) = Proposer::new(lead, boot.clock.clone(), fatal.clone(), config.proposals.clone());
        let (campaign, proposer) = (Arc::new(campaign), Arc::new(proposer));
        let monitor = StatusMonitor::new(proposer.clone(), campaign.clone(), machine.clone(), pool.clone());
        let (mode, queue, lease) = (config.reads, config.reads_waiting, proposer.lease.clone());
        let (reads, read_rounds) = Reads::new(raft.clone(), pool.clone(), mode, queue, timing.clone(), lease);
        let (status_sender, status) = watch::channel(monitor.status());
        let sampler = Sampler {
            raft: raft.clone(),
            log: log_store,
            clock: boot.clock.clone(),
            integrity: soundness.clone(),
            timing: timing.clone(),
        };
        let node = Self {
            own: boot.identity,
            config: boot.config,
            prober: Arc::new(HealthProber {
                clock: boot.clock,
                raft: raft.clone(),
                integrity: soundness.clone(),
                recovery: recovery.clone(),
            }),
            lead: proposer.lead.clone(),
            raft,
            machine,
            publisher,
            proposer,
            reads,
            pool,
            fatal,
            log_counters,
            recovery,
            pins: PinnedNodes::new(boot.pinned.as_deref()),
            refusals: Arc::default(),
            monitor: Arc::new(monitor),
            integrity: soundness,
            timing,
            campaign,
            status,
            tasks: Mutex::default(),
            writer_done: Mutex::new(Some(writer_done)),
            stopped: AtomicBool::new(false),
        };
        node.spawn_tasks(boot.listen, read_rounds, status_sender, log_progress);
        let proposer = node.proposer.clone();
        node.spawn(submitter.run(move || proposer.linger()));
        node.spawn(commit_marks);
        node.spawn(sampler.run());
        Ok(node)
    }

    /// Spawns the background tasks. Each derives its seed when it is spawned, so their order affects every simulated run.
    fn spawn_tasks(
        &self,
        listen: Box<dyn Listen>,
        read_rounds: ReadRounds,
        status: watch::Sender<Status>,
        log: LogProgress,
    ) {
        let Self {
            raft, reads, timing, ..
        } = self;
        let (state, health) = (&self.machine.shared, &self.integrity.health);
        let (recovery, contacts) = (self.recovery.clone(), timing.contacts.clone());
        let (leader_check, leader_contact) = (self.monitor.leader_check.clone(), self.campaign.leader_contact.clone());
        let purger = Purger {
            raft: raft.clone(),
            log,
            state: state.clone(),
            health: health.clone(),
            config: self.config.clone(),
        };
        self.spawn(Arc::new(self.server()).run(listen));
        for rounds in read_rounds {
            self.spawn(rounds);
        }
        self.spawn(self.monitor.clone().run(status));
        self.spawn(recovery.run(raft.clone(), reads.clone(), self.publisher.clone()));
        self.spawn(contacts.run(self.own.node, raft.clone(), self.pool.clone(), timing.pace.clone()));
        self.spawn(leader_check.run(raft.clone(), reads.clone(), leader_contact, timing.clone()));
        self.spawn(self.lead.clone().run());
        self.spawn(self.campaign.clone().run());
        self.spawn(scrub::run(state.clone(), health.clone(), self.config.scrub));
        self.spawn(abandoned_change::run(raft.clone()));
        let serving = serving::run(self.proposer.lease.clone(), reads.clone(), self.status.clone());
        self.spawn(purger.run());
        self.spawn(serving);
    }

    /// Spawns a task that ends with this node.
    fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.tasks.lock().push(AbortOnDrop(spawn(task)));
    }

    fn server(&self) -> Server {
        Server {
            own: self.own.clone(),
            clock: self.pool.dialer.clock.clone(),
            raft: self.raft.clone(),
            shared: self.machine.shared.clone(),
            publisher: self.publisher.clone(),
            reads: self.reads.clone(),
            proposer: self.proposer.clone(),
            recovery: self.recovery.clone(),
            integrity: self.integrity.clone(),
            prober: self.prober.clone(),
            leader_contact: self.campaign.leader_contact.clone(),
            timing: self.timing.clone(),
            limits: self.config.net.clone(),
            refusals: self.refusals.clone(),
            verifier: self.pool.dialer.verifier.clone(),
            pins: self.pins.clone(),
        }
    }
}

fn dialer(boot: &Boot, recovery: &Recovery, publisher: &Publisher) -> Dialer {
    Dialer {
        own: boot.identity.clone(),
        dial: boot.dial.clone(),
        clock: boot.clock.clone(),
        limits: boot.config.net.clone(),
        refused_by: RefusedBy::new(),
        verifier: NodeVerifier {
            own: recovery.own_incarnation().clone(),
            records: Some(publisher.clone()),
            unchanged: Arc::default(),
        },
        runtime: tokio::runtime::Handle::current(),
    }
}

fn internal(error: impl std::fmt::Display) -> Fatal {
    Fatal::new(FatalKind::Internal, error.to_string())
}
