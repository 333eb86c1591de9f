//! The interface between the runner and its workloads.
//!
//! A workload starts on a healthy mesh, and runs in the background until [`Workload::finish`]. The runner calls its
//! methods from a plain thread, so they may block. Dropping a workload must end its processes.

use std::{
    ffi::OsStr,
    path::{Path, PathBuf},
    process::Command,
    sync::Arc,
    time::Duration,
};

use harness::{Network, Programs, Running};
use rand::rngs::StdRng;
use tokio::runtime::Handle;

use crate::{Result, cluster::Cluster, fault::Fault, history::Recorder, record::Record};

/// Number of hosts for the member processes of all workloads. Each can have a network namespace.
pub const MEMBER_HOSTS: usize = 13;

/// Everything that a workload starts with.
#[derive(Debug, Clone)]
pub struct Setup {
    /// The nodes' endpoints, clients for them, and the context file of an administrator.
    pub cluster: Cluster,
    /// The history of the registers. [`Recorder::now_us`] is the clock of the whole run.
    pub recorder: Arc<Recorder>,
    /// The runtime for background tasks.
    pub runtime: Handle,
    /// The built programs.
    pub programs: Programs,
    /// Directory for histories and logs. It is kept after the run.
    pub out: PathBuf,
    /// Directory for other files, such as sockets. It is removed after the run.
    pub scratch: PathBuf,
    /// Seed for the workload's choices.
    pub seed: u64,
    /// The network slot of host 0, if the run has namespaces. The other hosts' slots follow it.
    pub first_member_slot: Option<u64>,
}

impl Setup {
    /// Returns a command that runs `program` on a member's host, without an intermediate process. The host reaches the
    /// nodes, but not the runner's loopback interface.
    pub fn member_command(&self, host: usize, program: impl AsRef<OsStr>) -> Command {
        let command = match self.member_slot(host) {
            Some(slot) => Network::command(slot, Path::new(&program)),
            None => Command::new(program),
        };
        self.programs.with_clean_env(command)
    }

    /// Returns the network slot of a member's host, if the run has namespaces.
    pub fn member_slot(&self, host: usize) -> Option<u64> {
        self.first_member_slot.map(|first| first + host as u64)
    }
}

/// An emergency failover, which cuts off the end of the history.
#[derive(Debug, Clone)]
pub struct Fork {
    /// The last revision that survived. Later ones may have been acknowledged, and their numbers are used again.
    pub revision: u64,
    /// The cluster, whose clients now also know the promoted region.
    pub cluster: Cluster,
}

/// A running workload.
pub trait Workload {
    /// Waits until the workload has been served again since this call began. The runner calls it after each fault.
    ///
    /// # Errors
    /// That takes longer than `within`.
    fn wait_progress(&mut self, within: Duration) -> Result<()>;

    /// Returns the workload's member processes, if it has any.
    fn members(&mut self) -> Option<&mut dyn Members> {
        None
    }

    /// Injects and heals a fault of the workload's own. Returns the proof that it fired, or `None` if it has no such fault.
    fn inject(&mut self, _fault: Fault, _network: &Network, _rng: &mut StdRng) -> Option<Result<String>> {
        None
    }

    /// Returns true if the faults should go on beyond the run's length, because the workload has not done enough yet.
    fn needs_more_faults(&self) -> bool {
        false
    }

    /// Suspends or resumes the workload's requests. A busy leader hides some bugs, because later requests queue behind
    /// earlier ones.
    fn set_quiet(&mut self, _is_quiet: bool) {}

    /// Called after the active region is lost, and before another is promoted. No node acknowledges writes meanwhile.
    ///
    /// # Errors
    /// The run cannot continue.
    fn before_fork(&mut self) -> Result<()> {
        Ok(())
    }

    /// Called after another region was promoted.
    ///
    /// # Errors
    /// The run cannot continue.
    fn after_fork(&mut self, _fork: &Fork) -> Result<()> {
        Ok(())
    }

    /// Stops the workload and checks it. Adds its requests, checks, violations and unmet coverage to the record, which
    /// already has the faults. It is also called after a failed recovery, so it checks what it recorded before it calls
    /// the mesh.
    ///
    /// # Errors
    /// A check could not be made.
    fn finish(self: Box<Self>, record: &mut Record) -> Result<()>;
}

/// Member processes that nemeses kill, stop and cut off, host by host. The hosts' numbers are below [`MEMBER_HOSTS`].
pub trait Members {
    /// Returns the hosts whose members all own a key now.
    fn owners(&self) -> Vec<usize>;

    /// Returns the processes of a host's members.
    fn processes(&mut self, host: usize) -> Vec<&mut Running>;

    /// Waits until a host's members have exited, and starts them again under their names.
    ///
    /// # Errors
    /// A process does not exit, or cannot be started.
    fn restart(&mut self, host: usize) -> Result<()>;

    /// Waits until members on other hosts serve all keys.
    ///
    /// # Errors
    /// That takes longer than `within`.
    fn wait_replaced(&mut self, host: usize, within: Duration) -> Result<()>;
}
