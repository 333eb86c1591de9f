//! The list of workloads.

use std::fmt;

use clap::ValueEnum;
use harness::Mesh;

use crate::{
    Result, ownership,
    register_clients::{self, Load},
    watches,
    workload::{Setup, Workload},
};

/// One kind of workload.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Kind {
    /// Clients read, write and compare-and-set registers, which must be linearizable.
    Registers,
    /// Watchers move between the nodes, and must receive every revision once, whole and in order.
    Watches,
    /// Rust and Python peers hold claims, and every key must have one owner.
    Ownership,
    /// Agents run counter services in every `--cache` mode. No update may be lost, and every key must have one owner.
    Agents,
}

impl fmt::Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.to_possible_value().ok_or(fmt::Error)?.get_name())
    }
}

impl Kind {
    /// Returns the reason why it cannot run on this machine, if there is one.
    pub(super) fn missing(self) -> Option<String> {
        match self {
            Self::Registers | Self::Watches => None,
            Self::Ownership | Self::Agents => ownership::missing(),
        }
    }

    /// Returns true if it has member processes.
    pub(super) fn has_members(self) -> bool {
        match self {
            Self::Registers | Self::Watches => false,
            Self::Ownership | Self::Agents => true,
        }
    }

    pub(super) fn start(self, setup: &Setup, mesh: &Mesh, load: Load) -> Result<Box<dyn Workload>> {
        match self {
            Self::Registers => register_clients::start(setup, load),
            Self::Watches => watches::start(setup, mesh),
            Self::Ownership => ownership::start_peers(setup, mesh),
            Self::Agents => ownership::start_agents(setup, mesh),
        }
    }
}
