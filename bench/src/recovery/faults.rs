//! The faults of the recovery benchmark, and the measurement of each.

use std::time::{Duration, Instant};

use rustix::process::Signal;
use tokio::time::sleep;

use super::fleet::{CrashingPeers, NODES, PATIENCE, PEERS, PEERS_MAX};
use crate::Result;

/// The time between two faults. The crash brake blames an earlier crash on the shards that have just moved.
const REST: Duration = Duration::from_secs(6);
const PAUSE: Duration = Duration::from_secs(2);

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Fault {
    /// This many peers get `SIGKILL` at once.
    Kill(usize),
    /// A peer gets `SIGKILL`, and starts again under its name. The time counts from its `join`.
    Restart,
    /// A peer gets `SIGSTOP`.
    Freeze,
    /// A peer loses all nodes. The router still reaches it.
    Partition,
    /// A peer and a follower lose the other nodes.
    PartitionWithFollower,
    LeaderKill,
    /// The leader gets `SIGSTOP` until another node leads.
    LeaderFreeze,
    /// A peer gets `SIGSTOP` for 2 s.
    Pause,
    /// For one minute, the router calls the owner of a key that crashes it.
    Poison,
}

/// The results of all rounds of one fault.
#[derive(Debug, Default)]
pub(super) struct Tally {
    pub times: Vec<Duration>,
    /// Keys that got another peer.
    pub moves: usize,
    /// Keys that a victim still served after their next owner had.
    pub overlaps: usize,
    /// Calls of the peers' `stop`.
    pub stops: usize,
    pub crashes: usize,
}

impl Fault {
    pub async fn repeat(self, mut fleet: CrashingPeers<'_>, rounds: u16) -> Result<Tally> {
        let mut tally = Tally::default();
        fleet.fill_up(if self == Self::Poison { PEERS_MAX } else { PEERS })?;
        fleet.wait_until_even().await?;
        // The last fill must not count as a fault's moves.
        sleep(REST).await;
        if self == Self::Poison {
            tally.crashes = fleet.poison(PATIENCE).await?;
            return Ok(tally);
        }
        for _ in 0..rounds {
            fleet.fill_up(PEERS)?;
            // The fault falls on any point of the heartbeat interval.
            let rest = REST + (REST / 3).mul_f64(rand::random());
            tokio::join!(fleet.wait_until_even(), sleep(rest)).0?;
            match self {
                Self::LeaderKill | Self::LeaderFreeze | Self::Pause => self.disturb(&mut fleet, &mut tally).await?,
                _ => self.replace(&mut fleet, &mut tally).await?,
            }
        }
        Ok(tally)
    }

    /// Fails the oldest peers, and measures the time until others serve their keys.
    async fn replace(self, fleet: &mut CrashingPeers<'_>, tally: &mut Tally) -> Result<()> {
        let follower = fleet.leader(None).await? % NODES + 1;
        let mut victims = fleet.take_oldest(if let Self::Kill(count) = self { count } else { 1 });
        let (keys, network) = (fleet.keys_of(&victims), fleet.mesh.network()?.clone());
        let side = match self {
            Self::Partition => vec![victims[0].slot],
            Self::PartitionWithFollower => vec![victims[0].slot, follower],
            _ => Vec::new(),
        };
        let mut start = Instant::now();
        for_each_cut_link(&side, |one, other| network.partition_pair(one, other))?;
        for victim in victims.iter_mut().filter(|_| side.is_empty()) {
            let signal = if self == Self::Freeze {
                Signal::STOP
            } else {
                Signal::KILL
            };
            victim.process.running.signal(signal)?;
        }
        if self == Self::Restart {
            fleet.add(Some(victims[0].name.clone()))?;
        }
        if self == Self::Restart || !side.is_empty() {
            start = Instant::now();
        }
        // A peer that is cut off serves its keys until its lease ends. Only a call to the next owner counts.
        let former = victims.first().filter(|_| !side.is_empty());
        tally.overlaps += fleet.call_all(&keys, former).await?;
        tally.times.push(start.elapsed());
        tally.moves += keys.len().saturating_sub(fleet.keys_of(&victims).len());
        if self == Self::Freeze {
            victims[0].process.running.signal(Signal::CONT)?;
            tally.overlaps += victims[0].count_served(&keys).await;
        }
        drop(victims);
        for_each_cut_link(&side, |one, other| network.reconnect_pair(one, other))
    }

    /// Injects a fault that the peers' leases must outlast.
    async fn disturb(self, fleet: &mut CrashingPeers<'_>, tally: &mut Tally) -> Result<()> {
        let (owners, stops, leader) = (fleet.owners(), fleet.stops().await?, fleet.leader(None).await?);
        if self == Self::Pause {
            let peer = &mut fleet.peers[rand::random_range(0..PEERS)].process.running;
            peer.signal(Signal::STOP)?;
            sleep(PAUSE).await;
            peer.signal(Signal::CONT)?;
        } else {
            match self {
                Self::LeaderKill => fleet.mesh.kill(leader)?,
                _ => fleet.mesh.signal(leader, Signal::STOP)?,
            }
            fleet.leader(Some(leader)).await?;
            sleep(PAUSE).await;
            match self {
                Self::LeaderKill => fleet.mesh.restart(leader)?,
                _ => fleet.mesh.signal(leader, Signal::CONT)?,
            }
            fleet.mesh.wait_ready(leader, PATIENCE)?;
        }
        sleep(PAUSE).await;
        tally.stops += fleet.stops().await? - stops;
        tally.moves += owners
            .iter()
            .zip(fleet.owners())
            .filter(|(before, now)| *before != now)
            .count();
        Ok(())
    }
}

/// Calls `change` for each link between the slots of one side and the nodes outside it.
fn for_each_cut_link(side: &[u64], change: impl Fn(u64, u64) -> std::result::Result<(), harness::Error>) -> Result<()> {
    for slot in side {
        for node in (1..=NODES).filter(|node| !side.contains(node)) {
            change(*slot, node)?;
        }
    }
    Ok(())
}
