//! Served or not, since when, and why: a leader observes a service whose peers send heartbeats.

#![allow(clippy::unwrap_used, missing_docs)]

extern crate meshkit_statemachine_serving as serving;

mod interruptions;
mod model;
mod properties;
mod stories;
mod traffic;
mod world;

use std::{
    collections::{BTreeMap, BTreeSet},
    mem,
    sync::Arc,
};

use serving::{Cause, Facts, Input, Interruption, Judge, Live, Observer, Outage, State};
use statemachine::{
    Command, PeerId, ReportCrash, Stamp,
    presence::{HeartbeatState, Leases, Obstacle, ObstacleKind, PeersAhead, Report, Reports},
    record::{Health, Observations, Ownership},
};

use crate::world::{World, leave, orders, peer_id};

const PASS_MS: u64 = 500;
const LEASE_MS: u64 = 10_000;

#[derive(Default)]
struct Leader {
    world: World,
    observer: Observer,
    live: Live,
    /// The next report of each peer that sends heartbeats.
    peers: BTreeMap<u8, Report>,
    heard: Reports,
    /// True if each heartbeat is the first of its peer after a silence.
    hears_retries: bool,
    leases: Leases,
    /// The suspect peers whose lease has run out.
    expired: BTreeSet<PeerId>,
    interruption: Option<Interruption>,
    /// The error of its wall clock.
    skew_ms: i64,
    /// Each version of the record that it has written.
    versions: Vec<Observations>,
}

fn obstacle(kind: ObstacleKind) -> Obstacle {
    Obstacle {
        kind,
        namespace: None,
        shards: Vec::new(),
        age_ms: 0,
        lasted_ms: None,
        detail: "words".to_owned(),
    }
}

fn service(peers: u8) -> Leader {
    Leader::new(peers, Ownership::Exclusive)
}

impl Leader {
    /// Starts a service with two shards for each peer.
    fn new(peers: u8, ownership: Ownership) -> Self {
        let world = World::with_service(peers, u32::from(peers) * 2, ownership);
        Self::of(world, peers)
    }

    fn of(mut world: World, peers: u8) -> Self {
        world.now_ms += 600_000;
        let peers = (0..peers).map(|peer| (peer, Report::default())).collect();
        let mut leader = Self {
            world,
            peers,
            ..Self::default()
        };
        leader.wait(6_000);
        leader
    }

    fn wall_ms(&self) -> u64 {
        self.world.now_ms.saturating_add_signed(self.skew_ms)
    }

    fn wait(&mut self, time_ms: u64) {
        for _ in 0..time_ms / PASS_MS {
            self.world.now_ms += PASS_MS;
            let now = Stamp {
                mesh_time_ms: self.world.now_ms,
                wall_ms: self.wall_ms(),
            };
            for (peer, report) in &mut self.peers {
                report.obstacles.iter_mut().for_each(|one| one.age_ms += PASS_MS);
                let mut state = HeartbeatState::new(now.mesh_time_ms, report.clone());
                state.steady += 2 * u32::from(!self.hears_retries);
                self.heard.insert(peer_id(*peer), Arc::new(state));
            }
            self.live = self.observer.observe(&Input {
                mesh: self.world.mesh(),
                reports: &self.heard,
                ahead: &PeersAhead::default(),
                leases: &self.leases,
                expired: &self.expired,
                interruption: self.interruption.take(),
                now,
            });

            for write in self.observer.writes(self.world.mesh(), now) {
                let is_of_orders = matches!(&write, Command::ObserveServing(one) if one.observed.namespace == orders());
                self.world.run(write);
                if is_of_orders {
                    let version = self.world.mesh().observations(&orders()).unwrap();
                    self.versions.push(Observations::clone(version));
                }
            }
        }
    }

    /// Lets another node take over, after a time without a leader.
    fn elect(&mut self, leaderless_ms: u64) {
        let lost_ms = self.wall_ms();
        self.world.now_ms += leaderless_ms;
        self.observer = Observer::default();
        self.heard.clear();
        self.interruption = Some(Interruption {
            lost_ms,
            was_absent: false,
            leases_ended_ms: (leaderless_ms > LEASE_MS).then_some(lost_ms + LEASE_MS),
        });
    }

    /// Returns the start and the end of the stored unwatched period.
    fn period(&self) -> (u64, Option<u64>) {
        let period = self.world.mesh().unwatched().unwrap().period;
        (period.since_ms, period.until_ms)
    }

    fn report(&mut self, peer: u8) -> &mut Report {
        self.peers.entry(peer).or_default()
    }

    fn crash(&mut self, peer: u8) {
        self.peers.remove(&peer);
        self.world.run(ReportCrash {
            leave: leave(peer),
            keep_for_ms: 0,
        });
    }

    fn restart(&mut self, peer: u8) {
        self.world.start(peer);
        *self.report(peer) = Report::default();
    }

    fn shard_of(&self, peer: u8) -> u32 {
        self.world.mesh().owned_by(&peer_id(peer)).next().unwrap().index
    }

    fn judge(&self) -> Judge<'_> {
        Judge::new(self.world.mesh(), Some(&self.live), self.wall_ms())
    }

    fn brief(&self, outage: Option<Outage>) -> Option<(State, Cause, u64)> {
        outage.map(|one| (one.state, one.cause, (self.wall_ms() - one.since_ms) / 1_000))
    }

    /// Returns a shard's state, its cause and its age in seconds.
    fn sees(&self, index: u32) -> Option<(State, Cause, u64)> {
        self.brief(self.judge().outage(self.world.shard(index)))
    }

    fn follower_sees(&self, index: u32) -> Option<(State, Cause, u64)> {
        self.brief(Judge::new(self.world.mesh(), None, self.wall_ms()).outage(self.world.shard(index)))
    }

    /// Returns the cause that the written versions give for an earlier time, with today's other records.
    fn replay(&self, index: u32, at_ms: u64) -> Option<Cause> {
        Some(self.past_outage(index, at_ms)?.cause)
    }

    fn past_outage(&self, index: u32, at_ms: u64) -> Option<Outage> {
        let (mesh, shard) = (self.world.mesh(), self.world.shard(index));
        let seen = serving::observations_of_key(&orders(), mesh.range_of(shard)?.first, self.versions.iter());
        let owner = mesh.peer(shard.owner.as_ref()?);
        Facts::new(shard, mesh.namespace(&orders())?, owner, mesh.settings(), Some(&seen)).outage(at_ms)
    }

    fn overdue(&self) -> u64 {
        let survey = self.judge().survey();
        survey
            .namespaces
            .values()
            .flat_map(|one| &one.groups)
            .map(|group| group.overdue)
            .sum()
    }

    /// Returns the first cause and the seconds of the last long outage that was written.
    fn last_outage(&self) -> Option<(Cause, u64)> {
        let last = self.versions.last()?.last_outage?;
        Some((last.cause, (last.until_ms - last.since_ms) / 1_000))
    }
}
