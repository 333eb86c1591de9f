//! Automatic splits, merges and readers.

mod floors;
mod limits;
mod rules;

use meshkit_statemachine::{
    Command, CreateElasticNamespace, JoinPeerWithRanges, SetConfig,
    presence::Condition,
    record::{Elastic, Guardrail, GuardrailRule, HashRange, Shard},
};

use super::{
    simulation::{AUTO, Actor, MINUTE, SECOND, Simulation},
    traffic::{Traffic, uniform},
};
use crate::{
    elastic, joining,
    shards::{finish, orders},
    world::{World, peer_id},
};

/// The hash of the key that turns hot.
const KEY: u64 = 0x1234_5678_9abc_def0;
/// The load of [`background`].
const BACKGROUND: u64 = 7_000_000;

/// Returns evenly loaded keys.
fn background() -> impl Iterator<Item = (u64, u64)> {
    uniform(20_000, BACKGROUND / 20_000)
}

impl Simulation {
    /// Returns an elastic namespace without peers, in mode `auto`.
    fn elastic(elastic: Elastic, traffic: Traffic) -> Self {
        let mut world = World::new();
        // Long enough for a heartbeat every 5 s.
        let (set, reset) = ([("presence.suspect_after".to_owned(), 20 * SECOND)].into(), Vec::new());
        world.run(SetConfig { set, reset }.into()).unwrap();
        let create = CreateElasticNamespace {
            elastic,
            ..elastic::create(0)
        };
        world.run(create.into()).unwrap();
        finish(&mut world, 500);
        let mut simulation = Self::of(world, 0, 0);
        simulation.traffic = Some(traffic);
        simulation.set("rebalance.mode", AUTO);
        simulation.tick_ms = 5 * SECOND;
        simulation
    }

    /// Returns peers that have carried [`background`] for 20 minutes.
    fn settled(peers: u8, readers_max: u32) -> Self {
        let elastic = Elastic {
            readers_max,
            ..Elastic::default()
        };
        Self::settled_with(peers, elastic)
    }

    fn settled_with(peers: u8, elastic: Elastic) -> Self {
        let mut simulation = Self::elastic(elastic, Traffic::new(background()));
        simulation.add_peers(0..peers);
        simulation.run(20 * MINUTE);
        let (min, max) = simulation.extremes();
        assert!(min >= 80 && max <= 120, "{min} to {max} %");
        simulation
    }

    fn add_peers(&mut self, peers: std::ops::Range<u8>) {
        for peer in peers {
            let (join, lease_ms) = (joining::join(peer, 1), None);
            self.operate(JoinPeerWithRanges { join, lease_ms });
            let actor = Actor {
                capacity: 10_000_000,
                ..Actor::default()
            };
            self.actors.insert(peer_id(peer), actor);
        }
    }

    /// Lets peers hand their shards over, and then leave.
    fn remove_peers(&mut self, peers: std::ops::Range<u8>) {
        peers
            .clone()
            .for_each(|peer| self.peer(peer).condition = Condition::HandingOver);
        self.until(20 * MINUTE, |simulation| {
            peers.clone().all(|peer| simulation.owned(peer) == 0)
        });
        for peer in peers {
            self.actors.remove(&peer_id(peer));
            self.operate(joining::leave(peer, 1));
        }
    }

    /// Sets the traffic to [`background`] and these further keys.
    fn add_keys(&mut self, keys: impl IntoIterator<Item = (u64, u64)>, read_percent: u64) {
        let mut traffic = Traffic::new(background().chain(keys));
        traffic.read_percent = read_percent;
        self.traffic = Some(traffic);
    }

    /// Returns the lowest and the highest true load of a peer, in percent of the mean.
    fn extremes(&mut self) -> (u64, u64) {
        let (mesh, traffic) = (&self.world.state.mesh, self.traffic.as_mut().unwrap());
        let mean = traffic.total() / self.actors.len() as u64;
        let percents = self.actors.keys().map(|peer| {
            let entries = traffic.entries(mesh, peer, || 100);
            entries.iter().map(|entry| entry.load).sum::<u64>() * 100 / mean
        });
        percents.fold((u64::MAX, 0), |(min, max), percent| {
            (min.min(percent), max.max(percent))
        })
    }

    fn shard_at(&self, hash: u64) -> &Shard {
        let namespace = self.mesh().namespace(&orders()).unwrap();
        self.mesh().shard_at(namespace, hash).unwrap()
    }

    fn is_isolated(&self, hash: u64) -> bool {
        self.shard_at(hash).range == Some(HashRange::bucket_of(hash, 64))
    }

    /// Returns the controller's splits and merges so far.
    fn resizes(&self) -> usize {
        let is_resize = |command: &&Command| matches!(command, Command::SplitShard(_) | Command::MergeShards(_));
        self.commands.iter().filter(is_resize).count()
    }

    fn explained(&mut self, rule: GuardrailRule) -> Option<Guardrail> {
        let guardrails = self.explain(None).guardrails;
        let mut of_namespace = guardrails.into_iter().filter(|guardrail| guardrail.namespace.is_some());
        of_namespace.find(|guardrail| guardrail.rule == rule)
    }
}
