//! The list of workloads.

use std::fmt;

use clap::ValueEnum;
use harness::Mesh;

use super::Plan;
use crate::{
    Result, ownership, register_clients, watches,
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
    /// Routers call Rust and Python peers while shards split and merge. Every key must have one owner, and keep its entry.
    Elastic,
    /// Agents with default flags run services with the habits of real servers, on a store that checks hardly any tokens.
    /// It runs only if it is named.
    Habits,
}

impl fmt::Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.to_possible_value().ok_or(fmt::Error)?.get_name())
    }
}

impl Kind {
    /// Returns the reason why it cannot run on this machine, if there is one.
    pub(super) fn missing(self, plan: &Plan) -> Option<String> {
        match self {
            Self::Registers | Self::Watches => None,
            Self::Ownership | Self::Agents | Self::Elastic => ownership::missing(),
            // Only a PID namespace ends its agents if the runner is killed.
            Self::Habits => plan.no_namespaces.clone().or_else(ownership::missing),
        }
    }

    /// Returns true if it has member processes.
    pub(super) fn has_members(self) -> bool {
        match self {
            Self::Registers | Self::Watches => false,
            Self::Ownership | Self::Agents | Self::Elastic | Self::Habits => true,
        }
    }

    pub(super) fn start(self, setup: &Setup, mesh: &Mesh, plan: &Plan) -> Result<Box<dyn Workload>> {
        match self {
            Self::Registers => register_clients::start(setup, plan.load),
            Self::Watches => watches::start(setup, mesh),
            Self::Ownership => ownership::start_peers(setup, mesh),
            Self::Agents => ownership::start_agents(setup, mesh),
            Self::Elastic => ownership::start_elastic(setup, mesh, plan.resizes),
            Self::Habits => ownership::start_habits(setup, mesh),
        }
    }
}
