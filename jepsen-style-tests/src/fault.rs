//! The kinds of fault, and what each needs.

use std::fmt;

use clap::ValueEnum;
use harness::{Programs, truth::FaultClass};

/// One kind of fault.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub enum Fault {
    /// The nodes start as the latest release, and are replaced one by one.
    Upgrade,
    /// The leader gets SIGKILL.
    KillLeader,
    /// A follower gets SIGKILL.
    KillFollower,
    /// All nodes get SIGKILL at once.
    KillAll,
    /// The leader gets SIGSTOP until another node has acknowledged a write.
    PauseLeader,
    /// All nodes get SIGSTOP for longer than the peers' leases.
    PauseAll,
    /// The leader is cut off from the other nodes.
    PartitionLeader,
    /// A follower is cut off from the other nodes.
    PartitionFollower,
    /// The leader's packets to the other nodes are dropped.
    PartitionOutgoing,
    /// The other nodes' packets to the leader are dropped.
    PartitionIncoming,
    /// Two halves of the cluster reach only one node between them.
    PartitionBridge,
    /// The leader's bytes are held during an election, and delivered late.
    HeldBytes,
    /// One node's wall clock jumps.
    ClockSkew,
    /// One node's disk fills up.
    FullDisk,
    /// The leader's `fsync` blocks.
    HangDisk,
    /// The leader runs for only 5 % of the time.
    Crawl,
    /// Leadership is transferred.
    Transfer,
    /// A new node joins, votes, leads and is removed.
    Membership,
    /// The active region is lost, a standby is promoted, and the region returns.
    RegionLoss,
    /// All disks are lost, and the mesh is restored from a backup. It runs only if it is named.
    Restore,
    /// The members of a host get SIGKILL.
    KillMember,
    /// The members of all hosts get SIGKILL, and stay down for long enough to make an outage.
    KillFleet,
    /// The members of a host get SIGSTOP until others serve their keys.
    PauseMember,
    /// The members of a host are cut off from all other hosts until others serve their keys.
    CutMember,
    /// The services behind a host's agents get SIGKILL.
    KillService,
    /// The services behind a host's agents get SIGSTOP until the agents kill them.
    PauseService,
    /// The habits workload's agents on one host lose the nodes for longer than their leases, and then get shards again.
    CutAndReturn,
    /// One shard of each service of the habits workload is disabled, and enabled again.
    DisableShards,
    /// Shards of the habits workload with the hand-off `overlap` move during slow responses.
    OverlapMove,
    /// Agents of the habits workload with the hand-off `overlap` get SIGTERM during slow responses.
    OverlapStop,
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.to_possible_value().ok_or(fmt::Error)?.get_name())
    }
}

impl Fault {
    /// The faults during which no running peer loses its lease.
    pub const KILLS_AND_ELECTIONS: [Self; 4] = [Self::KillLeader, Self::KillFollower, Self::KillMember, Self::Transfer];

    /// The faults that the habits workload injects itself, because its checker has to know their victims.
    pub const OF_HABITS: [Self; 4] = [
        Self::CutAndReturn,
        Self::DisableShards,
        Self::OverlapMove,
        Self::OverlapStop,
    ];

    /// Returns the class that decides which causes `mesh why` may give for it.
    pub fn class(self) -> FaultClass {
        match self {
            Self::KillMember | Self::KillFleet => FaultClass::Death,
            Self::PauseMember | Self::CutMember | Self::CutAndReturn => FaultClass::Silence,
            Self::DisableShards => FaultClass::Disabling,
            Self::OverlapMove | Self::OverlapStop => FaultClass::HandOver,
            Self::KillService | Self::PauseService => FaultClass::Application,
            Self::RegionLoss | Self::Restore => FaultClass::Rollback,
            _ => FaultClass::ControlPlane,
        }
    }

    /// Returns true if it strikes the member processes of a workload.
    pub fn needs_members(self) -> bool {
        matches!(
            self,
            Self::KillMember | Self::KillFleet | Self::PauseMember | Self::CutMember
        )
    }

    /// Returns true if it depends on the cluster's name, disks or nodes, which a restore replaces.
    pub fn conflicts_with_restore(self) -> bool {
        matches!(self, Self::RegionLoss | Self::FullDisk | Self::Membership)
    }

    /// Returns true if it strikes the services behind agents.
    pub fn needs_agents(self) -> bool {
        matches!(self, Self::KillService | Self::PauseService)
    }

    /// Returns true if it needs a library that is preloaded into the nodes.
    pub fn needs_shims(self) -> bool {
        matches!(self, Self::ClockSkew | Self::HangDisk)
    }

    /// Returns true if it changes the network or mounts a disk.
    pub fn needs_namespaces(self) -> bool {
        matches!(
            self,
            Self::PartitionLeader
                | Self::PartitionFollower
                | Self::PartitionOutgoing
                | Self::PartitionIncoming
                | Self::PartitionBridge
                | Self::HeldBytes
                | Self::FullDisk
                | Self::RegionLoss
                | Self::CutMember
                | Self::CutAndReturn
        )
    }

    /// Returns the program that it needs and cannot find, as the reason for a skip.
    pub fn missing_program(self, programs: &Programs) -> Option<String> {
        let missing = match self {
            Self::Upgrade => programs.check_released().err()?.to_string(),
            _ if self.needs_shims() => {
                let compiler = std::process::Command::new("cc").arg("--version").output();
                format!("cannot run cc: {}", compiler.err()?)
            }
            _ => return None,
        };
        Some(missing)
    }
}
