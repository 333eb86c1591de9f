//! Served or not, since when, and why: a leader observes a service whose peers send heartbeats.

mod doubts;
mod properties;
mod stories;

use std::{collections::BTreeMap, mem, sync::Arc};

use statemachine::{
    CreateServiceNamespace, ReportCrash, Stamp,
    presence::{Condition, HeartbeatState, Obstacle, ObstacleKind, PeersAhead, Report, Reports},
    record::{Health, Observations, Ownership},
    serving::{Cause, Facts, Input, Judge, Live, Observer, Outage, State},
};

use crate::{
    joining::{create, join, leave, repair, run, set_health, start},
    shards::{finish, orders, shard},
    world::{World, peer_id},
};

const PASS_MS: u64 = 500;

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
    is_paused: bool,
    cannot_commit: bool,
    cut_ms: Option<u64>,
    /// The setting `presence.lease` before it was lowered.
    former_lease_ms: Option<u64>,
    leaderless_ms: u64,
    restarted_after_ms: Option<u64>,
    unsettled_ms: Option<u64>,
    unrecorded_ms: Option<u64>,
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
        seen_revision: statemachine::Revision(0),
    }
}

impl Leader {
    /// Starts a service with two shards for each peer.
    fn new(peers: u8, ownership: Ownership) -> Self {
        Self::at_level(statemachine::FEATURE_LEVEL, peers, ownership)
    }

    fn at_level(level: u32, peers: u8, ownership: Ownership) -> Self {
        let mut world = World::at_level(level);
        run(
            &mut world,
            CreateServiceNamespace {
                ownership,
                ..create(u32::from(peers) * 2, 0)
            },
        );
        finish(&mut world, 500);
        (0..peers).for_each(|peer| start(&mut world, peer));
        repair(&mut world);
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
                mesh: &self.world.state.mesh,
                reports: &self.heard,
                ahead: &PeersAhead::default(),
                is_paused: self.is_paused,
                cut_ms: self.cut_ms,
                longest_lease_ms: self.former_lease_ms.unwrap_or(10_000),
                leaderless_ms: mem::take(&mut self.leaderless_ms),
                was_absent: self.restarted_after_ms.is_some(),
                unsettled_ms: self
                    .restarted_after_ms
                    .take()
                    .or(self.unsettled_ms)
                    .unwrap_or(now.wall_ms),
                unrecorded_ms: self.unrecorded_ms.unwrap_or(now.wall_ms),
                now,
            });
            if self.cannot_commit {
                continue;
            }
            for write in self.observer.writes(&self.world.state.mesh, now) {
                run(&mut self.world, write);
                self.versions.push(Observations::clone(
                    self.world.state.mesh.observations(&orders()).unwrap(),
                ));
            }
        }
    }

    fn elect(&mut self) {
        (self.observer, self.heard) = Default::default();
    }

    /// Suspects peer 0, and is lost for 20 s a while later. Returns the time of that loss.
    fn lose_after_suspicion(&mut self) -> u64 {
        self.peers.remove(&0);
        set_health(&mut self.world, 0, Health::Suspect);
        self.wait(8_000);
        let lost_ms = self.wall_ms();
        self.world.now_ms += 20_000;
        self.elect();
        self.peers.clear();
        self.leaderless_ms = 20_000;
        lost_ms
    }

    fn report(&mut self, peer: u8) -> &mut Report {
        self.peers.entry(peer).or_default()
    }

    fn crash(&mut self, peer: u8) {
        self.peers.remove(&peer);
        run(
            &mut self.world,
            ReportCrash {
                leave: leave(peer, 1),
                keep_for_ms: 0,
            },
        );
    }

    fn restart(&mut self, peer: u8) {
        start(&mut self.world, peer);
        *self.report(peer) = Report::default();
    }

    fn shard_of(&self, peer: u8) -> u32 {
        self.world.state.mesh.owned_by(&peer_id(peer)).next().unwrap().index
    }

    fn judge(&self) -> Judge<'_> {
        Judge::new(&self.world.state.mesh, Some(&self.live), self.wall_ms())
    }

    fn brief(&self, outage: Option<Outage>) -> Option<(State, Cause, u64)> {
        outage.map(|one| (one.state, one.cause, (self.wall_ms() - one.since_ms) / 1_000))
    }

    /// Returns a shard's state, its cause and its age in seconds.
    fn sees(&self, index: u32) -> Option<(State, Cause, u64)> {
        self.brief(self.judge().outage(&shard(&self.world, index)))
    }

    fn follower_sees(&self, index: u32) -> Option<(State, Cause, u64)> {
        self.brief(Judge::new(&self.world.reload().mesh, None, self.wall_ms()).outage(&shard(&self.world, index)))
    }

    /// Returns the cause that the written versions give for an earlier time, with today's other records.
    fn replay(&self, index: u32, at_ms: u64) -> Option<Cause> {
        Some(self.past_outage(index, at_ms)?.cause)
    }

    fn past_outage(&self, index: u32, at_ms: u64) -> Option<Outage> {
        let (mesh, shard) = (&self.world.state.mesh, shard(&self.world, index));
        let seen = Observations::of_key(&orders(), mesh.range_of(&shard)?.first, self.versions.iter());
        let owner = mesh.peer(shard.owner.as_ref()?);
        Facts::new(&shard, mesh.namespace(&orders())?, owner, mesh.settings(), Some(&seen)).outage(at_ms)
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
