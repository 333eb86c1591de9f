//! The simulated world: time, machines, links, and what is noted while time passes.

use std::{collections::BTreeSet, error::Error, sync::Arc, sync::atomic::Ordering, time::Duration};

use rand::{Rng, rngs::StdRng};
use statemachine::NodeId;
use turmoil::Sim;

use super::{Options, PATIENCE, rebuild::Transfers};
use crate::{
    clock,
    evidence::Rebuilt,
    history::History,
    majority,
    network::{Links, host},
    node::Machine,
    orders::Taken,
    plant::Plant,
    schedule::{Target, rng},
    single::{self, Survivor},
    topology::Topology,
    workload::{CLIENTS, Client, Signals},
};

/// How often the disks' speed changes.
const DISKS_CHANGE: Duration = Duration::from_millis(400);
/// How often it is looked if a majority is there.
const LOOK_EVERY: Duration = Duration::from_millis(20);
/// Round trips between near nodes are not longer.
const FAR_ROUND_TRIP: Duration = Duration::from_millis(40);
/// A node that has applied so many entries at once has taken in a snapshot.
const LEAP: u64 = 100;

/// The machines of a world.
pub(super) struct Layout {
    pub(super) topology: Topology,
    /// The nodes that get a machine.
    pub(super) nodes: Vec<NodeId>,
    /// The number of data-plane peers that the nodes accept.
    pub(super) peers: u16,
    /// The simulated time of one step.
    pub(super) tick: Duration,
}

/// The simulation as it runs: machines, links, clients, and what was noted of them.
pub(super) struct World {
    pub(super) sim: Sim<'static>,
    pub(super) topology: Topology,
    pub(super) machines: Vec<Arc<Machine>>,
    pub(super) links: Arc<Links>,
    pub(super) history: History,
    pub(super) signals: Signals,
    pub(super) rng: StdRng,
    pub(super) clients_ended: bool,
    pub(super) disks_change: Duration,
    /// The voters, as far as changes of them were acknowledged.
    pub(super) voters: BTreeSet<NodeId>,
    /// The next voters, while a change of them is under way.
    pub(super) voters_next: Option<BTreeSet<NodeId>>,
    pub(super) removed: Vec<(NodeId, Duration)>,
    pub(super) backups: Vec<Taken>,
    pub(super) rebuilt: Vec<Rebuilt>,
    /// Set while a node is rebuilt.
    pub(super) transfers: Option<Transfers>,
    pub(super) majority: majority::Watch,
    pub(super) look_next: Duration,
    /// Of each machine: syncs of its state store, and the last entry applied then.
    pub(super) flushed: Vec<(u64, u64)>,
    pub(super) survivors: Vec<Survivor>,
    /// Pages of logs that power cuts took.
    pub(super) pages_lost: u64,
    plant: Option<Plant>,
}

impl World {
    pub(super) fn new(options: Options) -> Self {
        let Options { seed, plant } = options;
        let topology = Topology::of(seed);
        let layout = Layout {
            topology,
            nodes: topology.nodes().collect(),
            peers: 0,
            tick: Duration::from_millis(1),
        };
        let mut world = Self::without_clients(seed, layout, plant);
        for number in 1..=CLIENTS {
            let client = Client::new(number, topology, seed, world.history.clone(), world.signals.clone());
            world
                .sim
                .client(format!("c{number}"), async move { Ok(client?.run().await?) });
        }
        world
    }

    pub(super) fn without_clients(seed: u64, layout: Layout, plant: Option<Plant>) -> Self {
        let Layout {
            topology,
            nodes,
            peers,
            tick,
        } = layout;
        let mut rng = rng(seed, u64::from_be_bytes(*b"network."));
        // Clients are near all nodes.
        let near = topology.latency_max.min(Topology::SMALL.latency_max * 2);
        let mut sim = turmoil::Builder::new()
            .rng_seed(seed)
            .epoch(std::time::UNIX_EPOCH + Duration::from_millis(clock::EPOCH_MS))
            .simulation_duration(Duration::from_secs(86_400))
            .tick_duration(tick)
            .min_message_latency(Duration::from_millis(1))
            .max_message_latency(near)
            .tcp_capacity(4096)
            .enable_random_order()
            .build();
        let (history, links, signals) = (History::default(), Arc::new(Links::default()), Signals::default());
        let machine =
            |id| Arc::new(Machine::new(id, topology, seed, links.clone(), history.clone(), plant).with_peers(peers));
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
            rng,
            clients_ended: false,
            disks_change: Duration::ZERO,
            voters: topology.founders().collect(),
            voters_next: None,
            removed: Vec::new(),
            backups: Vec::new(),
            rebuilt: Vec::new(),
            transfers: None,
            majority: majority::Watch::default(),
            look_next: Duration::ZERO,
            survivors: Vec::new(),
            pages_lost: 0,
            plant,
        }
    }

    pub(super) fn step(&mut self) -> Result<(), Box<dyn Error>> {
        if self.sim.elapsed() >= self.disks_change {
            self.disks_change = self.sim.elapsed() + DISKS_CHANGE;
            self.change_disks();
        }
        self.clients_ended = self.sim.step()?;
        if self.sim.elapsed() >= self.look_next {
            self.look_next = self.sim.elapsed() + LOOK_EVERY;
            let there = self.signals.ready.load(Ordering::Relaxed) && self.has_majority();
            self.majority.note(self.sim.elapsed(), there);
            self.tend_transfers();
        }
        self.recover_copies();
        Ok(())
    }

    /// Returns true if a majority of the voters could serve: they run, have all that they once had, have space, and reach each
    /// other.
    fn has_majority(&self) -> bool {
        let fit = |machine: &&Arc<Machine>| {
            let handle = machine.handle.lock().clone();
            let status = handle.map(|handle| handle.status());
            status.is_some_and(|status| !status.recovering) && !machine.space.is_short()
        };
        let fit: Vec<_> = self.machines.iter().filter(fit).map(|machine| machine.id).collect();
        let voters: Vec<_> = std::iter::once(&self.voters)
            .chain(&self.voters_next)
            .cloned()
            .collect();
        majority::exists(&voters, &fit, |a, b| self.links.connected(a, b))
    }

    /// The number of round trips between distant nodes that the nodes themselves measured.
    pub(super) fn far_round_trips(&self) -> u64 {
        let statuses = self
            .machines
            .iter()
            .filter_map(|machine| Some(machine.handle.lock().as_ref()?.status()));
        let measured = statuses
            .flat_map(|status| status.members)
            .filter_map(|member| member.round_trip);
        measured.map(|time| u64::from(time > FAR_ROUND_TRIP)).sum()
    }

    /// Right after a node has taken in a snapshot, its log and state are furthest apart: would its disks do alone?
    fn recover_copies(&mut self) {
        for (machine, (syncs, applied)) in self.machines.iter().zip(&mut self.flushed) {
            let now = machine.state.syncs();
            if now == *syncs {
                continue;
            }
            *syncs = now;
            let handle = machine.handle.lock().clone();
            let index = handle.and_then(|handle| handle.view().applied_index()).unwrap_or(0);
            let leapt = index > *applied + LEAP;
            *applied = index;
            if leapt {
                let copies = single::copies(&machine.log, &machine.state);
                let survivor = single::recovered(machine.id, self.sim.elapsed(), &copies, self.plant);
                self.survivors.extend(survivor);
            }
        }
    }

    /// Most disks sync within a few milliseconds, now and then one takes long: what others have synced, and so what is
    /// acknowledged, is then often not yet on this one.
    fn change_disks(&mut self) {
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

    /// Lets time pass.
    pub(super) fn pass(&mut self, time: Duration) -> Result<(), Box<dyn Error>> {
        let end = self.sim.elapsed() + time;
        while self.sim.elapsed() < end {
            self.step()?;
        }
        Ok(())
    }

    /// Lets time pass until something is so, or too much of it has passed; answers which.
    pub(super) fn until(&mut self, limit: Duration, holds: impl Fn(&Self) -> bool) -> Result<bool, Box<dyn Error>> {
        let end = self.sim.elapsed() + limit;
        while self.sim.elapsed() < end {
            if holds(self) {
                return Ok(true);
            }
            self.step()?;
        }
        Ok(false)
    }

    pub(super) fn note(&self, text: String) {
        self.history.line(self.sim.elapsed(), text);
    }

    /// The node that leads in the highest term, as far as any node knows.
    pub(super) fn leader(&self) -> Option<NodeId> {
        let leads = |machine: &Arc<Machine>| {
            let status = machine.handle.lock().as_ref()?.status();
            status.is_leader().then_some((status.term, machine.id))
        };
        self.machines.iter().filter_map(leads).max().map(|(_, node)| node)
    }

    pub(super) fn resolve(&mut self, target: Target) -> Result<Option<NodeId>, Box<dyn Error>> {
        match target {
            Target::Node(node) => Ok(Some(self.present(node))),
            Target::Leader => {
                self.until(PATIENCE, |world| world.leader().is_some())?;
                Ok(self.leader())
            }
        }
    }

    /// The nodes that run: all that were not removed.
    pub(super) fn members(&self) -> Vec<NodeId> {
        let all = self.machines.iter().map(|machine| machine.id);
        all.filter(|node| self.removed.iter().all(|(gone, _)| gone != node))
            .collect()
    }

    /// A node, or the one that took its place.
    pub(super) fn present(&self, node: NodeId) -> NodeId {
        if self.members().contains(&node) {
            node
        } else {
            self.topology.newcomer()
        }
    }

    pub(super) fn machine(&self, node: NodeId) -> Option<Arc<Machine>> {
        self.machines.iter().find(|machine| machine.id == node).cloned()
    }
}
