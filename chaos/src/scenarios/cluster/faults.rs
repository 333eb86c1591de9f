//! Faults of machines and links.

use std::{error::Error, sync::Arc, time::Duration};

use raft::engine::memory::{LostWrites, Tail};
use rand::{Rng, rngs::StdRng, seq::SliceRandom};
use statemachine::NodeId;

use super::{
    PHASE_TIMEOUT, World,
    network::{Direction, host},
    node::Machine,
    schedule::CutDirection,
};

/// Maximum extension of a fault that has had no effect yet.
const EFFECT_TIMEOUT: Duration = Duration::from_secs(2);

/// The result of a fault: true if it fired, and a description of its effect.
pub(crate) type Effect = Result<(bool, String), Box<dyn Error>>;

impl World {
    /// Ends a node's process. Returns true if there was one.
    pub(crate) fn stop(&mut self, machine: &Machine) -> bool {
        let running = self.sim.is_host_running(host(machine.id));
        drop(machine.handle.lock().take());
        self.sim.crash(host(machine.id));
        running
    }

    pub(crate) fn kill(&mut self, node: NodeId, duration: Duration) -> Effect {
        let Some(machine) = self.machine(node) else {
            return Ok((false, "no such node".to_owned()));
        };
        let running = self.stop(&machine);
        machine.log.process_death();
        machine.state.process_death();
        self.advance(duration)?;
        self.sim.bounce(host(node));
        Ok((running, if running { "killed" } else { "was not running" }.to_owned()))
    }

    /// Cuts the power of several machines at once. It counts as fired only if unsynced writes were lost.
    pub(crate) fn power_loss(&mut self, nodes: Vec<NodeId>, duration: Duration) -> Effect {
        let machines: Vec<_> = nodes.iter().filter_map(|node| self.machine(*node)).collect();
        let has_unsynced = |machine: &Arc<Machine>| machine.state.unsynced() > 0 && machine.log.unsynced() > 0;
        self.run_until(PHASE_TIMEOUT, |_| machines.iter().any(has_unsynced))?;
        let running = machines.iter().filter(|machine| self.stop(machine)).count();
        let pages_before = self.pages_lost;
        let lost: u64 = machines.iter().map(|machine| self.lose_unsynced(machine)).sum();
        let pages = self.pages_lost - pages_before;
        self.advance(duration)?;
        for machine in &machines {
            self.sim.bounce(host(machine.id));
            let apart = Duration::from_millis(self.rng.random_range(0..150));
            self.advance(apart)?;
        }
        Ok((
            running == machines.len() && lost > 0,
            format!("{running} running nodes lost {lost} writes, and {pages} pages of their logs"),
        ))
    }

    /// Cuts the power of a stopped machine's disks. Returns the number of lost writes.
    pub(crate) fn lose_unsynced(&mut self, machine: &Machine) -> u64 {
        // Applied entries that were not flushed are always lost; the log may survive whole.
        let is_first = self.pages_lost == 0;
        let tear = |tail: &mut Tail<'_>| self.pages_lost += tear(tail, is_first, &mut self.rng);
        let losses = [machine.log.power_loss_torn(tear), machine.state.power_loss(|_| 0)];
        losses
            .iter()
            .map(|LostWrites { logged, unlogged }| (logged + unlogged) as u64)
            .sum()
    }

    /// Cuts a node off from the others, both ways.
    pub(crate) fn partition(&mut self, node: NodeId, duration: Duration) -> Effect {
        self.cut(&self.links_of(node), duration)
    }

    /// Returns the links between a node and all others, in both directions.
    pub(crate) fn links_of(&self, node: NodeId) -> Vec<Direction> {
        let others = self
            .machines
            .iter()
            .map(|machine| machine.id)
            .filter(|other| *other != node);
        others.flat_map(|other| [(node, other), (other, node)]).collect()
    }

    /// Cuts a node off from the others in one direction.
    pub(crate) fn partition_one_way(&mut self, node: NodeId, direction: CutDirection, duration: Duration) -> Effect {
        let others = self.topology.nodes().filter(|other| *other != node);
        let link = |other| match direction {
            CutDirection::Out => (node, other),
            CutDirection::In => (other, node),
        };
        let links: Vec<_> = others.map(link).collect();
        self.cut(&links, duration)
    }

    /// Cuts links at random, in one direction or both, but leaves a majority of the voters connected.
    ///
    /// The other nodes usually keep a link to one node of that majority. The leader is usually outside it.
    pub(crate) fn partition_partly(&mut self, duration: Duration) -> Effect {
        self.run_until(PHASE_TIMEOUT, |world| world.leader().is_some())?;
        let mut nodes: Vec<_> = self.voters.iter().copied().collect();
        nodes.shuffle(&mut self.rng);
        if self.rng.random_ratio(3, 4) {
            let leader = self.leader();
            nodes.sort_by_key(|node| Some(*node) == leader);
        }
        let majority = nodes.len() / 2 + 1;
        let mut links = Vec::new();
        for (at, a) in nodes.iter().enumerate().skip(majority) {
            let stays = usize::from(self.rng.random_ratio(4, 5));
            for b in &nodes[stays..at] {
                let cut = self.rng.random_range(0..4);
                links.extend((cut != 0).then_some((*a, *b)));
                links.extend((cut != 1).then_some((*b, *a)));
            }
        }
        let (fired, effect) = self.cut(&links, duration)?;
        let names: Vec<_> = links.iter().map(|(from, to)| format!("n{from} to n{to}")).collect();
        Ok((fired, format!("{effect}, from {}", names.join(", "))))
    }

    /// Cuts links, each in one direction.
    fn cut(&mut self, links: &[Direction], duration: Duration) -> Effect {
        let in_flight = self.count_in_flight(links);
        self.sever(links);
        self.advance(duration)?;
        // A node that waits for the response to a dropped message may send nothing more.
        self.run_until(EFFECT_TIMEOUT, |world| world.links.lost() > 0)?;
        let lost = self.heal(links) + in_flight;
        Ok((lost > 0, format!("{lost} sends were lost")))
    }

    /// Counts the messages that are on their way over these links.
    fn count_in_flight(&self, links: &[Direction]) -> u64 {
        let address = |node: &NodeId| self.sim.lookup(host(*node));
        let links = Vec::from_iter(links.iter().map(|(from, to)| (address(from), address(to))));
        let mut count = 0;
        self.sim.links(|all| {
            let ends = all.flatten().map(|message| message.pair());
            count = ends.filter(|(from, to)| links.contains(&(from.ip(), to.ip()))).count();
        });
        count as u64
    }

    pub(crate) fn sever(&mut self, links: &[Direction]) {
        for link in links {
            self.sim.partition_oneway(host(link.0), host(link.1));
            self.links.cut(*link);
        }
    }

    /// Repairs severed links. Returns the number of sends that were lost in them.
    pub(crate) fn heal(&mut self, links: &[Direction]) -> u64 {
        let mut lost = 0;
        for link in links {
            lost += self.links.heal(*link);
            self.sim.repair_oneway(host(link.0), host(link.1));
        }
        lost
    }

    /// Makes a node's disk nearly full for a while.
    pub(crate) fn fill_disk(&mut self, node: NodeId, duration: Duration) -> Effect {
        let Some(machine) = self.machine(node) else {
            return Ok((false, "no such node".to_owned()));
        };
        let noticed = |machine: &Machine| {
            let handle = machine.handle.lock().clone();
            handle.is_some_and(|handle| handle.health().is_disk_low())
        };
        machine.space.set_nearly_full(true);
        self.advance(duration)?;
        self.run_until(EFFECT_TIMEOUT, |_| noticed(&machine))?;
        let fired = noticed(&machine);
        machine.space.set_nearly_full(false);
        Ok((
            fired,
            if fired {
                "low space detected"
            } else {
                "low space not detected"
            }
            .to_owned(),
        ))
    }
}

/// Tears the unsynced tail of a log as a power cut would. Returns the number of lost pages.
///
/// Each page may be lost independently, and sometimes the file is truncated. If `is_first`, the run has lost no page
/// yet, so at least one is lost.
fn tear(tail: &mut Tail<'_>, is_first: bool, rng: &mut StdRng) -> u64 {
    let mut lost = 0;
    for page in 0..tail.pages() {
        if rng.random() || (is_first && lost == 0) {
            tail.lose_page(page);
            lost += 1;
        }
    }
    if rng.random_ratio(1, 4) {
        tail.cut(rng.random_range(0..=tail.bytes()));
    }
    lost
}
