//! Plays seeded orders of joins, deaths, returns and changes against processes that follow their namespace late or never.

use std::collections::BTreeMap;

use statemachine::{
    DeregisterPeer, JoinPeerWithRules, LeavePeer, Revision, audit::request_hash, record::Health, requests::Rules,
};

use super::{confirmed, declare, declared, generator::KEYS, join_with, keys};
use crate::{
    joining::{set_health, shop},
    world::{World, peer_id},
};

const SEEDS: u64 = 400;
const STEPS: u64 = 120;
const PEERS: u64 = 3;

/// A process, which the mesh knows only through its commands.
struct Process {
    /// Its first join, which it repeats when its secret is refused.
    join: JoinPeerWithRules,
    /// The key rules by which it reads requests now.
    keys: Vec<String>,
    last_heartbeat: Revision,
}

struct Run {
    world: World,
    processes: BTreeMap<u8, Process>,
    seed: u64,
    draws: u64,
    /// The number of times that key rules were replaced, and that a process was kept from returning.
    replacements: u64,
    refused_returns: u64,
}

impl Run {
    fn below(&mut self, end: u64) -> u64 {
        self.draws += 1;
        let hash = request_hash(&[&self.seed.to_be_bytes(), &self.draws.to_be_bytes()]);
        u64::from_be_bytes(*hash.0.first_chunk().unwrap()) % end
    }

    fn draw_keys(&mut self) -> Rules {
        let index = self.below(KEYS.len() as u64 + 1);
        keys(KEYS.get(usize::try_from(index).unwrap()).copied().unwrap_or_default())
    }

    fn step(&mut self) {
        let peer = u8::try_from(self.below(PEERS)).unwrap();
        match self.below(12) {
            0 | 1 => self.start(peer),
            2..=4 => self.change(),
            5 | 6 => self.follow(peer),
            7 | 8 => self.freeze(peer),
            9 => self.wake(peer),
            10 => self.forget(peer),
            _ => self.leave(peer),
        }
    }

    /// Starts a process. It may have read the namespace before the last change, so it joins with any rules.
    fn start(&mut self, peer: u8) {
        let rules = self.draw_keys();
        if rules.keys.is_empty() {
            return;
        }
        let mut join = join_with(peer, 0, rules.clone());
        join.join.secret_hash = request_hash(&[&self.draws.to_be_bytes()]);
        if self.world.run(join.clone().into()).is_ok() {
            let last_heartbeat = self.world.state.mesh.position().revision;
            self.processes.insert(
                peer,
                Process {
                    join,
                    keys: rules.keys,
                    last_heartbeat,
                },
            );
        }
    }

    fn change(&mut self) {
        let before = declared(&self.world).keys.clone();
        let rules = self.draw_keys();
        let is_append = !before.is_empty() && rules.keys.starts_with(&before);

        let is_applied = self.world.run(confirmed(declare(rules)).into()).is_ok();
        assert!(is_applied || !is_append, "seed {}: an append was refused", self.seed);
        self.replacements += u64::from(is_applied && !is_append && !before.is_empty());
    }

    /// Lets a process see the namespace. The service's token allows that even while the peer is dead.
    fn follow(&mut self, peer: u8) {
        let declared = &declared(&self.world).keys;
        if let Some(process) = self.processes.get_mut(&peer)
            && declared.starts_with(&process.keys)
        {
            process.keys.clone_from(declared);
        }
    }

    fn freeze(&mut self, peer: u8) {
        if self.world.state.mesh.peer(&peer_id(peer)).is_some() {
            set_health(&mut self.world, peer, Health::Dead);
        }
    }

    /// Lets a process send heartbeats, and join again if they are refused.
    fn wake(&mut self, peer: u8) {
        let Some(process) = self.processes.get_mut(&peer) else {
            return;
        };
        let is_accepted = self
            .world
            .state
            .mesh
            .accepts_peer_secret(&peer_id(peer), process.join.join.secret_hash);
        let again = JoinPeerWithRules {
            last_heartbeat: Some(process.last_heartbeat),
            ..process.join.clone()
        };
        if is_accepted || self.world.run(again.into()).is_ok() {
            process.last_heartbeat = self.world.state.mesh.position().revision;
        } else {
            self.refused_returns += 1;
        }

        // The leader may have heard the process just before its secret ended.
        if self.world.state.mesh.peer(&peer_id(peer)).is_some() {
            set_health(&mut self.world, peer, Health::Alive);
        }
    }

    fn forget(&mut self, peer: u8) {
        let id = peer_id(peer);
        if self
            .world
            .state
            .mesh
            .peer(&id)
            .is_some_and(|peer| peer.health == Health::Dead)
        {
            self.world.run(DeregisterPeer { id }.into()).unwrap();
        }
    }

    fn leave(&mut self, peer: u8) {
        let Some(process) = self.processes.get(&peer) else {
            return;
        };
        let leave = LeavePeer {
            id: peer_id(peer),
            secret_hash: process.join.join.secret_hash,
        };
        if self.world.run(leave.into()).is_ok() {
            self.processes.remove(&peer);
        }
    }

    /// All processes that can hold a lease read requests alike.
    fn assert_one_owner(&self) {
        let declared = &declared(&self.world).keys;
        let mut live: Vec<&[String]> = Vec::new();
        for (peer, process) in &self.processes {
            let record = self.world.state.mesh.peer(&peer_id(*peer));
            let Some(record) = record.filter(|record| record.health != Health::Dead) else {
                continue;
            };
            let allowed = if declared.is_empty() {
                &record.requests().unwrap().rules.keys
            } else {
                declared
            };
            assert!(
                allowed.starts_with(&process.keys),
                "seed {}: p{peer} uses {:?}, beside {allowed:?}",
                self.seed,
                process.keys
            );

            let agrees = |other: &&[String]| other.starts_with(&process.keys) || process.keys.starts_with(other);
            assert!(
                live.iter().all(agrees),
                "seed {}: {:?} beside {live:?}",
                self.seed,
                process.keys
            );
            live.push(&process.keys);
        }
    }
}

#[test]
fn no_order_of_joins_deaths_returns_and_changes_gives_a_key_two_owners() {
    let empty = shop(1, 0);
    let mut replacements = 0;
    let mut refused_returns = 0;

    for seed in 0..SEEDS {
        let mut run = Run {
            world: empty.clone(),
            processes: BTreeMap::new(),
            seed,
            draws: 0,
            replacements: 0,
            refused_returns: 0,
        };
        for _ in 0..STEPS {
            run.step();
            run.assert_one_owner();
        }
        replacements += run.replacements;
        refused_returns += run.refused_returns;
    }
    assert!(
        replacements > SEEDS && refused_returns > SEEDS / 4,
        "{replacements} and {refused_returns}"
    );
}
