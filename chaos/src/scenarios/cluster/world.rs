//! The simulated world: time, machines, links, and the observations made at each step.

use std::{collections::BTreeSet, error::Error, sync::Arc, sync::atomic::Ordering, time::Duration};

use futures::future::{try_join, try_join_all};
use rand::{Rng, rngs::StdRng};
use statemachine::NodeId;
use tokio::sync::mpsc;
use turmoil::Sim;

use super::{
    Options, PHASE_TIMEOUT,
    evidence::RebuildResult,
    majority,
    network::{Links, host},
    node::Machine,
    orders::TakenBackup,
    rebuild::Transfers,
    schedule::Target,
    single::{self, RecoveryResult},
    topology::Topology,
    workload::{CLIENTS, Client, PROBER, Probe, Signals},
};
use crate::world::{clock, history::History, random::rng};

/// The simulated time of one step. Inside a step, a host's timers still fire at their own millisecond.
const TICK: Duration = Duration::from_millis(2);
/// Interval at which the disks' latency changes.
const DISK_CHANGE_INTERVAL: Duration = Duration::from_millis(400);
/// Interval between checks for a majority.
const CHECK_INTERVAL: Duration = Duration::from_millis(20);
/// Maximum round trip between near nodes.
const FAR_ROUND_TRIP: Duration = Duration::from_millis(40);
/// A node whose applied index jumps by this much has installed a snapshot.
const SNAPSHOT_JUMP: u64 = 100;

/// More probes than one run has.
const PROBES_QUEUED_MAX: usize = 8;

/// The machines of a world.
pub(crate) struct Layout {
    pub(crate) topology: Topology,
    /// The nodes that get a machine.
    pub(crate) nodes: Vec<NodeId>,
    /// The number of data-plane peers that the nodes accept.
    pub(crate) peers: u16,
    /// The simulated time of one step.
    pub(crate) tick: Duration,
}

/// A running simulation: machines, links, clients and their history.
pub(crate) struct World {
    pub(crate) sim: Sim<'static>,
    pub(crate) topology: Topology,
    pub(crate) machines: Vec<Arc<Machine>>,
    pub(crate) links: Arc<Links>,
    pub(crate) history: History,
    pub(crate) signals: Signals,
    /// Orders for the probing client. Dropping the sender stops it.
    pub(crate) probes: Option<mpsc::Sender<Probe>>,
    pub(crate) rng: StdRng,
    pub(crate) clients_ended: bool,
    pub(crate) next_disk_change: Duration,
    /// The voters after the last acknowledged change.
    pub(crate) voters: BTreeSet<NodeId>,
    /// The new voters, while a membership change is in progress.
    pub(crate) voters_next: Option<BTreeSet<NodeId>>,
    pub(crate) removed: Vec<(NodeId, Duration)>,
    pub(crate) backups: Vec<TakenBackup>,
    pub(crate) rebuilt: Vec<RebuildResult>,
    /// Set while a node is rebuilt.
    pub(crate) transfers: Option<Transfers>,
    pub(crate) majority: majority::Tracker,
    pub(crate) next_check: Duration,
    /// Per machine: the number of state store syncs, and the applied index at the last one.
    pub(crate) flushed: Vec<(u64, u64)>,
    pub(crate) survivors: Vec<RecoveryResult>,
    /// Number of log pages lost in power cuts.
    pub(crate) pages_lost: u64,
}

impl World {
    pub(crate) fn new(options: Options) -> Self {
        let Options { seed } = options;
        let topology = Topology::of(seed);
        let layout = Layout {
            topology,
            nodes: topology.nodes().collect(),
            peers: 0,
            tick: TICK,
        };
        let mut world = Self::without_clients(seed, layout);
        let (sender, probes) = mpsc::channel(PROBES_QUEUED_MAX);
        world.probes = Some(sender);
        let client = |number| Client::new(number, topology, seed, world.history.clone(), world.signals.clone());
        // Every host costs time in every step. Only SDK clients need their own, because it gives them their identity.
        let (prober, mut direct) = (client(PROBER), Vec::new());
        for number in 1..=CLIENTS {
            let client = client(number);
            if client.as_ref().is_ok_and(Client::uses_sdk) {
                world
                    .sim
                    .client(format!("c{number}"), async move { Ok(client?.run().await?) });
            } else {
                direct.push(client);
            }
        }
        world.sim.client("direct", async move {
            let direct = direct.into_iter().collect::<Result<Vec<_>, _>>()?;
            let direct = try_join_all(direct.into_iter().map(Client::run));
            try_join(direct, prober?.run_probes(probes)).await?;
            Ok(())
        });
        world
    }

    pub(crate) fn without_clients(seed: u64, layout: Layout) -> Self {
        let Layout {
            topology,
            nodes,
            peers,
            tick,
        } = layout;
        let mut rng = rng(seed, u64::from_be_bytes(*b"network."));
        let mut sim = turmoil::Builder::new()
            .rng_seed(seed)
            .epoch(std::time::UNIX_EPOCH + Duration::from_millis(clock::EPOCH_MS))
            .simulation_duration(Duration::from_secs(86_400))
            .tick_duration(tick)
            .min_message_latency(Duration::from_millis(1))
            .max_message_latency(topology.client_latency_max())
            .tcp_capacity(4096)
            .enable_random_order()
            .build();
        let (history, links, signals) = (History::default(), Arc::new(Links::default()), Signals::default());
        let machine = |id| Arc::new(Machine::new(id, topology, seed, links.clone(), history.clone()).with_peers(peers));
        let machines: Vec<_> = nodes.into_iter().map(machine).collect();
        for machine in &machines {
            let software = machine.clone();
            sim.host(host(machine.id), move || software.clone().run());
        }
        if topology.is_far() {
            for (a, b) in topology.pairs() {
                let (shortest, longest) = topology.far_link(&mut rng);
                sim.set_link_latency(host(a), host(b), shortest);
                sim.set_link_max_message_latency(host(a), host(b), longest);
            }
        }
        Self {
            sim,
            topology,
            flushed: vec![(0, 0); machines.len()],
            machines,
            links,
            history,
            signals,
            probes: None,
            rng,
            clients_ended: false,
            next_disk_change: Duration::ZERO,
            voters: topology.founders().collect(),
            voters_next: None,
            removed: Vec::new(),
            backups: Vec::new(),
            rebuilt: Vec::new(),
            transfers: None,
            majority: majority::Tracker::default(),
            next_check: Duration::ZERO,
            survivors: Vec::new(),
            pages_lost: 0,
        }
    }

    pub(crate) fn step(&mut self) -> Result<(), Box<dyn Error>> {
        if self.sim.elapsed() >= self.next_disk_change {
            self.next_disk_change = self.sim.elapsed() + DISK_CHANGE_INTERVAL;
            self.vary_disk_latency();
        }
        self.links.impairments.step(self.sim.elapsed());
        self.clients_ended = self.sim.step()?;
        if self.sim.elapsed() >= self.next_check {
            self.next_check = self.sim.elapsed() + CHECK_INTERVAL;
            let has_majority = self.signals.ready.load(Ordering::Relaxed) && self.has_majority();
            self.majority.record(self.sim.elapsed(), has_majority);
            self.throttle_transfers();
        }
        self.recover_copies();
        Ok(())
    }

    /// Returns true if a majority of the voters could serve: they are running, not recovering, not short of space, and
    /// connected.
    fn has_majority(&self) -> bool {
        let healthy = |machine: &&Arc<Machine>| {
            let handle = machine.handle.lock().clone();
            let status = handle.map(|handle| handle.status());
            status.is_some_and(|status| !status.recovering) && !machine.space.is_nearly_full()
        };
        let healthy: Vec<_> = self.machines.iter().filter(healthy).map(|machine| machine.id).collect();
        let voters: Vec<_> = std::iter::once(&self.voters)
            .chain(&self.voters_next)
            .cloned()
            .collect();
        majority::exists(&voters, &healthy, |a, b| self.links.connected(a, b))
    }

    /// The number of round trips between distant nodes that the nodes themselves measured.
    pub(crate) fn far_round_trips(&self) -> u64 {
        let statuses = self
            .machines
            .iter()
            .filter_map(|machine| Some(machine.handle.lock().as_ref()?.status()));
        let measured = statuses
            .flat_map(|status| status.members)
            .filter_map(|member| member.round_trip);
        measured.map(|time| u64::from(time > FAR_ROUND_TRIP)).sum()
    }

    /// Tests single-node recovery on a copy of each node that has just installed a snapshot. Its log and state are
    /// furthest apart then.
    fn recover_copies(&mut self) {
        for (machine, (syncs, applied)) in self.machines.iter().zip(&mut self.flushed) {
            let now = machine.state.syncs();
            if now == *syncs {
                continue;
            }
            *syncs = now;
            let handle = machine.handle.lock().clone();
            let index = handle.and_then(|handle| handle.view().applied_index()).unwrap_or(0);
            let installed_snapshot = index > *applied + SNAPSHOT_JUMP;
            *applied = index;
            if installed_snapshot {
                let copies = single::copy_disks(&machine.log, &machine.state);
                let survivor = single::check_recovery(machine.id, self.sim.elapsed(), &copies);
                self.survivors.extend(survivor);
            }
        }
    }

    /// Gives most disks a sync latency of a few milliseconds, and some a long one. A slow disk then often lacks writes
    /// that the others have acknowledged.
    fn vary_disk_latency(&mut self) {
        for machine in &self.machines {
            let slow = self.rng.random_ratio(1, 6);
            let ms = if slow {
                self.rng.random_range(30..150)
            } else {
                self.rng.random_range(0..4)
            };
            machine.log.set_delay(Duration::from_millis(ms));
        }
    }

    /// Advances simulated time.
    pub(crate) fn advance(&mut self, time: Duration) -> Result<(), Box<dyn Error>> {
        let end = self.sim.elapsed() + time;
        while self.sim.elapsed() < end {
            self.step()?;
        }
        Ok(())
    }

    /// Advances time until `holds` is true or `limit` has passed. Returns true in the first case.
    pub(crate) fn run_until(&mut self, limit: Duration, holds: impl Fn(&Self) -> bool) -> Result<bool, Box<dyn Error>> {
        let end = self.sim.elapsed() + limit;
        while self.sim.elapsed() < end {
            if holds(self) {
                return Ok(true);
            }
            self.step()?;
        }
        Ok(false)
    }

    pub(crate) fn log_line(&self, text: String) {
        self.history.add_line(self.sim.elapsed(), text);
    }

    /// Returns the node that considers itself leader in the highest term.
    pub(crate) fn leader(&self) -> Option<NodeId> {
        let leads = |machine: &Arc<Machine>| Some((machine.handle.lock().as_ref()?.leader_term()?, machine.id));
        self.machines.iter().filter_map(leads).max().map(|(_, node)| node)
    }

    pub(crate) fn resolve(&mut self, target: Target) -> Result<Option<NodeId>, Box<dyn Error>> {
        match target {
            Target::Node(node) => Ok(Some(self.node_or_replacement(node))),
            Target::Leader => {
                self.run_until(PHASE_TIMEOUT, |world| world.leader().is_some())?;
                Ok(self.leader())
            }
        }
    }

    /// Returns all nodes that were not removed.
    pub(crate) fn members(&self) -> Vec<NodeId> {
        let all = self.machines.iter().map(|machine| machine.id);
        all.filter(|node| self.removed.iter().all(|(gone, _)| gone != node))
            .collect()
    }

    /// Returns `node`, or its replacement if it was removed.
    pub(crate) fn node_or_replacement(&self, node: NodeId) -> NodeId {
        if self.members().contains(&node) {
            node
        } else {
            self.topology.newcomer()
        }
    }

    pub(crate) fn machine(&self, node: NodeId) -> Option<Arc<Machine>> {
        self.machines.iter().find(|machine| machine.id == node).cloned()
    }
}
