//! Load estimates, and placement that follows them.

mod bad_reports;
mod estimates;
mod hand_over;
mod heat;
mod placement;
mod ranges;
mod scorers;

use std::sync::Arc;

use meshkit_statemachine::{
    Command, CreateNamespace, MeshState, NamespaceId, PeerId, PlaceCopies, Placement, SetConfig, ShapeNamespace,
    StepEnd,
    load::{Estimator, Loads, PeerLoad, Scorers, Snapshots},
    plan::{move_backoff::MoveBackoff, reconcile},
    presence::{HeartbeatState, HotShard, Report, Reports},
    record::{HandOff, Health, NamespaceSpec, PeerSpec},
};

use crate::{
    shards::{end, move_to, observe, shard_id, spec},
    world::{World, peer_id, register},
};

const BEAT_MS: u64 = 2_500;

/// A mesh with live peers, and its leader's estimator.
struct Leader {
    world: World,
    estimator: Estimator,
    scorers: Scorers,
    /// The reports of the next heartbeats, by number of peer.
    next: Vec<Report>,
    heard: Reports,
}

impl Leader {
    /// Registers live peers that report no load.
    fn of(mut world: World, peers: usize, describe: impl Fn(u8, &mut PeerSpec)) -> Self {
        for peer in 0..peers as u8 {
            let Command::RegisterPeer(mut command) = register(peer) else {
                unreachable!()
            };
            describe(peer, &mut command.spec);
            world.run(Command::RegisterPeer(command)).unwrap();
            world
                .run(observe(&peer_id(peer), Health::Unknown, Health::Alive))
                .unwrap();
        }
        Self {
            world,
            estimator: Estimator::default(),
            scorers: Scorers::default(),
            next: vec![Report::default(); peers],
            heard: Reports::new(),
        }
    }

    /// Creates the namespace `orders`, in which each peer owns so many consecutive shards.
    fn owning(counts: &[u32]) -> Self {
        let mut leader = Self::of(World::new(), counts.len(), |_, _| {});
        leader.create("orders", counts, |_| {});
        leader
    }

    /// Creates a namespace. Copies are on the peers that follow the owner.
    fn create(&mut self, name: &str, counts: &[u32], describe: impl Fn(&mut NamespaceSpec)) {
        let id = NamespaceId::new(name).unwrap();
        let mut spec = spec(counts.iter().sum(), 0, HandOff::Exclusive);
        describe(&mut spec);
        let owners = (0..)
            .zip(counts)
            .flat_map(|(peer, count)| std::iter::repeat_n(peer, *count as usize));
        let placements = owners.map(|peer| Placement {
            owner: Some(peer_id(peer)),
            replicas: (1..=spec.replicas as u8)
                .map(|seat| peer_id((peer + seat) % counts.len() as u8))
                .collect(),
        });
        let placements = placements.collect();
        self.run(CreateNamespace { id: id.clone(), spec });
        let operation = self.mesh().namespace(&id).unwrap().operation.clone().unwrap();
        self.run(ShapeNamespace {
            operation,
            done: 0,
            placements,
        });
    }

    fn mesh(&self) -> &MeshState {
        &self.world.state.mesh
    }

    fn run(&mut self, command: impl Into<Command>) {
        self.world.now_ms += 1;
        self.world.run(command.into()).unwrap();
    }

    fn set(&mut self, name: &str, value: u64) {
        self.run(SetConfig {
            set: [(name.to_owned(), value)].into(),
            reset: Vec::new(),
        });
    }

    fn kill(&mut self, peer: u8) {
        self.run(observe(&peer_id(peer), Health::Alive, Health::Suspect));
        self.run(observe(&peer_id(peer), Health::Suspect, Health::Dead));
    }

    /// Sends these loads, each with a capacity of 1,000.
    fn report(&mut self, loads: &[u64]) -> Snapshots {
        for (report, load) in self.next.iter_mut().zip(loads) {
            (report.load, report.capacity) = (*load, 1_000);
        }
        self.beat()
    }

    fn report_telemetry(&mut self, name: &str, values: &[u64]) -> Snapshots {
        for (report, value) in self.next.iter_mut().zip(values) {
            report.telemetry.insert(name.to_owned(), *value);
        }
        self.beat()
    }

    fn beat(&mut self) -> Snapshots {
        self.world.now_ms += BEAT_MS;
        for (peer, report) in (0..).zip(&self.next) {
            self.heard.insert(
                peer_id(peer),
                Arc::new(HeartbeatState::new(self.world.now_ms, report.clone())),
            );
        }
        self.loads()
    }

    fn loads(&mut self) -> Snapshots {
        self.estimator
            .observe(&self.world.state.mesh, &self.heard, &self.scorers, self.world.now_ms)
    }

    fn round(&mut self) -> reconcile::Round {
        let loads = self.loads().smoothed;
        reconcile::round(self.mesh(), self.world.now_ms, &MoveBackoff::default(), &loads)
    }

    fn move_shard(&mut self, index: u32, to: u8) {
        self.run(move_to(index, &peer_id(to)));
        self.finish_moves();
    }

    fn finish_moves(&mut self) {
        let next = |leader: &Self| leader.mesh().moving_shards().next().map(|shard| shard.id.index);
        while let Some(index) = next(self) {
            self.run(end(&self.world, index, StepEnd::Acknowledged));
        }
    }

    /// Runs the shards loop until it is idle, and returns the number of shards that each peer owns.
    fn run_until_idle(&mut self) -> Vec<u64> {
        for _ in 0..1_000 {
            let round = self.round();
            if round.is_idle() {
                let peers = self.mesh().peers_after(None);
                return peers.map(|peer| self.mesh().owned_count(&peer.id)).collect();
            }
            for begin in round.move_commands(self.mesh(), usize::MAX) {
                self.run(begin);
            }
            self.run(PlaceCopies { copies: round.copies });
            self.finish_moves();
        }
        panic!("the shards loop does not come to rest");
    }

    fn owners(&self) -> Vec<Option<PeerId>> {
        self.mesh()
            .shards_after(None)
            .map(|shard| shard.owner.clone())
            .collect()
    }
}

fn hot(index: u32, load: u64) -> HotShard {
    HotShard {
        id: shard_id(index),
        load,
    }
}

/// Returns a figure of every peer, in the unit that operators see.
fn displayed(loads: &Loads, figure: impl Fn(&PeerLoad) -> u64) -> Vec<u64> {
    loads
        .peers()
        .iter()
        .map(|peer| loads.pool(peer).unwrap().display(figure(peer)))
        .collect()
}

fn peer_loads(loads: &Loads) -> Vec<u64> {
    displayed(loads, |peer| peer.load)
}

fn shares(loads: &Loads) -> Vec<u64> {
    displayed(loads, |peer| peer.share)
}

fn shard_loads(loads: &Loads, shards: u32) -> Vec<u64> {
    (0..shards)
        .map(|index| loads.pools()[0].display(loads.shard(&shard_id(index))))
        .collect()
}
