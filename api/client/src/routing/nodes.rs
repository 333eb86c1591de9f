//! The nodes that a cluster advertises, and the ones that this client prefers. No IO.
//!
//! A client may be unable to reach an advertised address. So a watch moves to a node only after a probe has reached it.

use std::time::Duration;

use proto::v1::NodeEndpoints;
use statemachine_rules::backoff::Backoff;
use tokio::time::Instant;

use crate::{
    Endpoint, Entropy,
    rng::{jitter, up_to},
};

/// Maximum number of voters, and of read-only nodes, that are kept.
const NODES_MAX: usize = 64;
/// The backoff of a node's probes. A node that has been up for the longest delay starts with the first one again.
const BACKOFF: Backoff = Backoff::from_secs(1, 30);
/// The backoff if no node of that kind was ever reached, as from another network.
const BACKOFF_UNREACHED: Backoff = Backoff::from_secs(1, 600);
/// Maximum interval between requests on a standby connection. By default a node closes it after 300 s.
const KEEP_ALIVE: Duration = Duration::from_secs(240);
/// Maximum interval at which a router of a small mesh asks for the list again.
const REFRESH: Duration = Duration::from_secs(20);
/// Minimum interval at which changes of the mesh make a client ask for the list again.
const RECHECK_EVERY: Duration = Duration::from_millis(500);
/// All clients see a change at once, so they spread those requests over this many times the spread of background work.
const RECHECK_SPREADS: u32 = 4;
/// Background work is spread over this many times the spread of retries.
const BACKGROUND_SPREADS: u32 = 12;
const SPREAD_MAX: Duration = Duration::from_secs(10);
/// A lower spread is ignored for this long. A node that has just restarted has few connections, but gets many.
const SPREAD_HOLD: Duration = Duration::from_secs(60);
/// If this many read-only nodes are down, the others may be too. A router then asks the voters before untried ones.
const DOWN_MAX: usize = 2;

/// The kind of long-running client, which decides the nodes that it uses.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Role {
    /// Stays connected to all voters, and watches one of them.
    Peer,
    /// Watches a read-only node, if it reaches one.
    Router,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Health {
    Untried,
    UpSince(Instant),
    Down,
}

struct Node {
    endpoint: Endpoint,
    used_by: Role,
    /// A random number. Each client prefers its lowest, so clients spread evenly, and a new node takes only its share.
    rank: u64,
    health: Health,
    was_reached: bool,
    failures: u32,
    probe_at: Option<Instant>,
}

impl Node {
    fn is_up(&self) -> bool {
        matches!(self.health, Health::UpSince(_))
    }
}

/// The voters and read-only nodes of one cluster.
#[derive(Default)]
pub(crate) struct Nodes {
    pub(super) cluster: String,
    /// In order of rank.
    nodes: Vec<Node>,
    spread: Duration,
    spread_at: Option<Instant>,
    refresh_at: Option<Instant>,
    /// The time at which to ask for the list because the mesh has changed, and the last time at which that was done.
    recheck_at: Option<Instant>,
    rechecked_at: Option<Instant>,
    /// True if a peer shares this client, and needs its connections to the voters.
    pub(crate) has_peer: bool,
}

impl Nodes {
    /// Takes the list that `from` sent. Only a ready node sends one, so `from` counts as up.
    pub(super) fn learn(&mut self, from: &Endpoint, list: NodeEndpoints, entropy: &dyn Entropy) {
        let mut known = std::mem::take(&mut self.nodes);
        let is_first_list = known.is_empty();
        for (used_by, texts) in [(Role::Peer, &list.voters), (Role::Router, &list.read_only)] {
            let endpoints = texts.iter().filter_map(|text| text.parse::<Endpoint>().ok());
            // A list must not make the client send its token without TLS.
            let usable = endpoints.filter(|endpoint| endpoint.is_tls() || from.is_plain_loopback());
            for endpoint in usable.take(NODES_MAX) {
                let is_same = |node: &Node| node.endpoint == endpoint && node.used_by == used_by;
                self.nodes.push(match known.iter().position(is_same) {
                    Some(index) => known.swap_remove(index),
                    None => Node {
                        endpoint,
                        used_by,
                        rank: entropy.random(),
                        health: Health::Untried,
                        was_reached: false,
                        failures: 0,
                        // A new peer needs its other connections before the leader fails.
                        probe_at: (used_by == Role::Peer && is_first_list).then(Instant::now),
                    },
                });
            }
        }
        self.nodes.sort_by_key(|node| node.rank);
        self.cluster = list.cluster;
        if let Some(node) = self
            .nodes
            .iter_mut()
            .find(|node| node.endpoint == *from && !node.is_up())
        {
            (node.health, node.was_reached) = (Health::UpSince(Instant::now()), true);
            node.probe_at = Some(Instant::now() + jitter(entropy, KEEP_ALIVE));
        }
    }

    pub(super) fn contains(&self, endpoint: &Endpoint) -> bool {
        self.nodes.iter().any(|node| node.endpoint == *endpoint)
    }

    /// Records the spread of a response; zero if it named none.
    pub(crate) fn set_spread(&mut self, spread: Duration) {
        let spread = spread.min(SPREAD_MAX);
        if spread >= self.spread || self.spread_at.is_none_or(|at| at.elapsed() >= SPREAD_HOLD) {
            (self.spread, self.spread_at) = (spread, Some(Instant::now()));
        }
    }

    /// Returns the time over which the clients of a node spread their retries. It is zero in a small mesh.
    pub(crate) fn spread(&self) -> Duration {
        self.spread
    }

    /// Returns the time over which the clients of a node spread work that can wait.
    pub(crate) fn background_spread(&self) -> Duration {
        self.spread * BACKGROUND_SPREADS
    }

    fn of(&self, role: Role) -> impl Iterator<Item = &Node> {
        self.nodes.iter().filter(move |node| node.used_by == role)
    }

    /// Returns the nodes that a call tries before the configured endpoints, best first.
    pub(crate) fn preferred(&self, role: Role, is_connected: impl Fn(&Endpoint) -> bool) -> Vec<Endpoint> {
        let up = self.of(role).filter(|node| node.is_up());
        let up = up.filter(|node| role == Role::Router || is_connected(&node.endpoint));
        // A router that has reached one read-only node probably reaches the next, and need not burden a voter.
        let tries_others = role == Role::Router
            && self.of(role).any(|node| node.was_reached)
            && self.of(role).filter(|node| node.health == Health::Down).count() < DOWN_MAX;
        let untried = self
            .of(role)
            .filter(|node| tries_others && node.health == Health::Untried);
        up.chain(untried).map(|node| node.endpoint.clone()).collect()
    }

    /// Returns the voters in order of rank; with `only_reached`, those that have responded before.
    pub(crate) fn voters(&self, only_reached: bool) -> Vec<Endpoint> {
        let voters = self.of(Role::Peer).filter(|node| node.was_reached || !only_reached);
        voters.map(|node| node.endpoint.clone()).collect()
    }

    /// Asks for the list again soon, because the mesh has a new revision.
    ///
    /// Every change of the nodes makes a revision. Without this, all known nodes could be replaced between two refreshes.
    pub(crate) fn recheck(&mut self, entropy: &dyn Entropy) {
        if self.nodes.is_empty() || self.recheck_at.is_some() {
            return;
        }
        let now = Instant::now();
        let earliest = self.rechecked_at.map_or(now, |at| now.max(at + RECHECK_EVERY));
        self.recheck_at = Some(earliest + up_to(entropy, self.background_spread() * RECHECK_SPREADS));
    }

    /// Returns true if this many voters are a majority. One of them then knows the leader, if there is one.
    pub(crate) fn is_majority(&self, voters: usize) -> bool {
        voters * 2 > self.of(Role::Peer).count()
    }

    /// Returns the node to which a watch at `current` should move.
    pub(crate) fn better(&self, role: Role, current: &Endpoint) -> Option<Endpoint> {
        let best = self.of(role).find(|node| node.health != Health::Down)?;
        (best.is_up() && best.endpoint != *current).then(|| best.endpoint.clone())
    }

    /// Avoids a node until a probe reaches it again.
    pub(crate) fn mark_down(&mut self, endpoint: &Endpoint, entropy: &dyn Entropy) {
        let is_newly_down = |node: &Node| node.endpoint == *endpoint && node.health != Health::Down;
        if let Some(index) = self.nodes.iter().position(is_newly_down) {
            self.back_off(index, entropy);
        }
    }

    fn back_off(&mut self, index: usize, entropy: &dyn Entropy) {
        let backoff = match self.of(self.nodes[index].used_by).any(|node| node.was_reached) {
            true => BACKOFF,
            false => BACKOFF_UNREACHED,
        };
        let spread = up_to(entropy, self.background_spread());
        let node = &mut self.nodes[index];
        if matches!(node.health, Health::UpSince(since) if since.elapsed() >= BACKOFF.max) {
            node.failures = 0;
        }
        let delay = backoff.delay(node.failures);
        (node.health, node.failures) = (Health::Down, node.failures.saturating_add(1));
        node.probe_at = Some(Instant::now() + jitter(entropy, delay) + spread);
    }

    /// Spreads the due probes anew that would need a handshake.
    pub(crate) fn postpone_reconnects(&mut self) {
        let now = Instant::now();
        for node in self.nodes.iter_mut().filter(|node| !node.is_up()) {
            node.probe_at.take_if(|at| *at <= now);
        }
    }

    /// Returns the endpoints to probe now, and schedules their next probes. `current` serves the client's watch.
    ///
    /// A node that is not up counts as down until it responds with its list.
    pub(crate) fn begin_probes(
        &mut self,
        role: Role,
        current: Option<&Endpoint>,
        is_connected: impl Fn(&Endpoint) -> bool,
        entropy: &dyn Entropy,
    ) -> Vec<Endpoint> {
        let mut due = match role {
            Role::Peer => self.begin_voter_probes(is_connected, entropy),
            Role::Router => Vec::from_iter(self.begin_read_only_probe(entropy)),
        };
        // A peer's probes of the voters bring the list anyway.
        if let Some(current) = current.filter(|_| role == Role::Router || self.nodes.is_empty()) {
            let (now, spread) = (Instant::now(), self.background_spread());
            due.extend(self.refresh_at.take_if(|at| *at <= now).map(|_| current.clone()));
            self.refresh_at
                .get_or_insert_with(|| now + jitter(entropy, REFRESH) + up_to(entropy, spread));
        }

        if let Some(current) = current
            && self.recheck_at.take_if(|at| *at <= Instant::now()).is_some()
        {
            self.rechecked_at = Some(Instant::now());
            if !due.contains(current) {
                due.push(current.clone());
            }
        }
        due
    }

    fn begin_voter_probes(&mut self, is_connected: impl Fn(&Endpoint) -> bool, entropy: &dyn Entropy) -> Vec<Endpoint> {
        self.has_peer = true;
        let (now, spread, mut due) = (Instant::now(), self.background_spread(), Vec::new());
        for index in 0..self.nodes.len() {
            let node = &mut self.nodes[index];
            if node.used_by != Role::Peer {
                continue;
            }
            if node.is_up() && !is_connected(&node.endpoint) {
                self.back_off(index, entropy);
            } else if *node.probe_at.get_or_insert_with(|| now + up_to(entropy, spread)) <= now {
                due.push(node.endpoint.clone());
                match node.is_up() {
                    true => node.probe_at = Some(now + jitter(entropy, KEEP_ALIVE)),
                    false => self.back_off(index, entropy),
                }
            }
        }
        due
    }

    /// Returns the best read-only node that is not backing off, unless it is up. A router needs only one connection.
    fn begin_read_only_probe(&mut self, entropy: &dyn Entropy) -> Option<Endpoint> {
        let is_due = |node: &Node| node.probe_at.is_none_or(|at| at <= Instant::now());
        let is_candidate = |node: &Node| node.used_by == Role::Router && (node.is_up() || is_due(node));
        let index = self.nodes.iter().position(is_candidate);
        let index = index.filter(|index| !self.nodes[*index].is_up())?;
        self.back_off(index, entropy);
        Some(self.nodes[index].endpoint.clone())
    }
}

#[cfg(test)]
mod tests;
