//! Planted bugs, which show that the invariants detect real defects. They are off by default.

use clap::ValueEnum;
use raft::{
    Handle, Safeguard,
    engine::memory::{Disk, Fault},
    testing::{disable_safeguard, ignore_rebuilds, tamper},
};
use statemachine::{Command, Entry, NodeId, Revision, cluster};

/// A bug to plant.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Plant {
    /// Every disk reports synced writes as durable without making them so, like a missing fsync.
    LyingSync,
    /// Like `lying-sync`, but only on the log's disks.
    LyingLogSync,
    /// One node applies compactions differently from the others.
    UnevenFloor,
    /// A removed node leaves the membership, but is not added to the list of removed nodes.
    ForgottenRemoval,
    /// A backup shows the mesh as it was before the backup was requested.
    StaleBackup,
    /// A log tail that a power cut has torn is treated as corruption.
    RefusedTornLog,
    /// A log is purged as if no node were being rebuilt.
    HastyPurge,
    /// A node that is recovered alone right after it installed a snapshot writes behind a gap in its log.
    GapInLog,
    /// Heartbeats, leases and elections ignore the round trips between the nodes, and a leader without a quorum does
    /// not step down.
    FixedTimeouts,
    /// A leader without a quorum does not step down.
    StubbornLeader,
    /// Leadership is transferred without checking that the target can lead.
    BlindHandover,
}

/// The node whose compactions are wrong.
const UNEVEN_NODE: NodeId = NodeId(2);
/// A node that does not exist.
const UNKNOWN_NODE: NodeId = NodeId(99);

impl Plant {
    /// Plants the bug in a machine's disks.
    pub fn inject_into_disks(self, log: &Disk, state: &Disk) {
        match self {
            Self::LyingSync => {
                log.inject(Fault::LyingSync, u64::MAX);
                state.inject(Fault::LyingSync, u64::MAX);
            }
            Self::LyingLogSync => log.inject(Fault::LyingSync, u64::MAX),
            Self::RefusedTornLog => log.refuse_torn(),
            Self::UnevenFloor
            | Self::ForgottenRemoval
            | Self::StaleBackup
            | Self::HastyPurge
            | Self::GapInLog
            | Self::FixedTimeouts
            | Self::StubbornLeader
            | Self::BlindHandover => {}
        }
    }

    /// Plants the bug in a node that has just started.
    pub fn inject_into_node(self, handle: &Handle) {
        match self {
            Self::UnevenFloor if handle.node() == UNEVEN_NODE => tamper(handle, |entry| {
                if let Entry::Command(proposal) = entry
                    && let Command::CompactHistory(compact) = &mut proposal.command
                {
                    compact.to = Revision(compact.to.0 / 2);
                }
            }),
            Self::ForgottenRemoval => tamper(handle, |entry| {
                if let Entry::Cluster(cluster::Command::RemoveNode { node, .. }) = entry {
                    *node = UNKNOWN_NODE;
                }
            }),
            Self::HastyPurge => ignore_rebuilds(handle, true),
            Self::FixedTimeouts => {
                disable_safeguard(handle, Safeguard::LatencyTolerance);
                disable_safeguard(handle, Safeguard::StepDown);
            }
            Self::StubbornLeader => disable_safeguard(handle, Safeguard::StepDown),
            Self::BlindHandover => disable_safeguard(handle, Safeguard::ReadySuccessor),
            Self::LyingSync
            | Self::LyingLogSync
            | Self::UnevenFloor
            | Self::StaleBackup
            | Self::RefusedTornLog
            | Self::GapInLog => {}
        }
    }
}
