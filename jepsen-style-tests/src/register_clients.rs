//! The register workload: clients read, write and compare-and-set registers through every node.

mod cut_writes;
mod worker;

use std::{
    collections::BTreeSet,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

use harness::wait_until;
use tokio::task::JoinHandle;

use self::worker::Shared;
use crate::{
    Error, Result,
    cluster::Cluster,
    gates,
    history::History,
    keys::{self, Keys},
    recency,
    record::{Record, Request, Violation},
    register, trail,
    workload::{Fork, Setup, Workload},
};

/// Number of acknowledged writes that count as progress, if enough compare-and-sets are among them.
const PROGRESS_WRITES: u64 = 10;

/// The load of the register workload.
#[derive(Debug, Clone, Copy)]
pub struct Load {
    /// Clients, spread over the nodes.
    pub clients: u32,
    /// The mean pause between two operations of a client.
    pub pause: Duration,
}

struct Registers {
    setup: Setup,
    load: Load,
    shared: Arc<Shared>,
    tasks: Vec<JoinHandle<Result<()>>>,
}

/// Starts the clients.
///
/// # Errors
/// The first registers or a client cannot be created.
pub fn start(setup: &Setup, load: Load) -> Result<Box<dyn Workload>> {
    Ok(Box::new(Registers::start(setup, &setup.cluster, load)?))
}

/// Checks a history for linearizability and for stale responses. Returns the violations.
pub fn check_history(history: &History) -> Vec<Violation> {
    let mut violations = Vec::new();
    for era in history.eras() {
        violations.extend(recency::check(&era.operations));
        violations.extend(register::check(&era.operations));
    }
    violations
}

impl Registers {
    fn start(setup: &Setup, cluster: &Cluster, load: Load) -> Result<Self> {
        let width = usize::try_from(load.clients / 3).unwrap_or(1).max(1);
        setup.runtime.block_on(async {
            let keys = Keys::start(cluster.client_at(1)?, setup.recorder.next_value(), width).await;
            let shared = Arc::new(Shared {
                cluster: cluster.clone(),
                keys: keys.ok_or_else(|| Error::timeout("the first registers", keys::CREATE_TIMEOUT))?,
                recorder: Arc::clone(&setup.recorder),
                pause: load.pause,
                stop: AtomicBool::new(false),
                quiet: AtomicBool::new(false),
                writes: AtomicU64::new(0),
                swaps: AtomicU64::new(0),
            });
            Ok(Self {
                tasks: worker::start(&shared, load.clients, setup.seed)?,
                setup: setup.clone(),
                load,
                shared,
            })
        })
    }

    /// Waits until every client has ended its current call.
    fn stop(&mut self) -> Result<()> {
        self.shared.stop.store(true, Ordering::Relaxed);
        for task in self.tasks.drain(..) {
            // A client that panicked is a bug in this program. Its operation stays open in the history.
            if let Ok(worked) = self.setup.runtime.block_on(task) {
                worked?;
            }
        }
        Ok(())
    }

    /// Compares the history with the audit trail, and with the tails of emergency failovers.
    async fn check_trail(&self, history: &History, record: &mut Record) -> Result<()> {
        let client = self.shared.cluster.client_at(1)?;
        let (kept, cut) = cut_writes::split(history.eras());
        let mut applied = trail::read(&client).await?;
        applied.retain(|change| change.key.starts_with(keys::PREFIX));
        let mismatches = trail::check(&kept, &applied).into_iter();
        record
            .violations
            .extend(mismatches.map(|problem| Violation::new("audit trail", problem)));
        let count = applied.len();
        record
            .checked
            .push(format!("{count} applied writes of the audit trail against the history"));
        if !cut.is_empty() {
            let tails = cut_writes::read_tails(&client).await?;
            record.violations.extend(cut_writes::check(&cut, &tails));
            record
                .checked
                .push(format!("{} cut writes against the tails", cut.len()));
        }
        Ok(())
    }
}

impl Workload for Registers {
    fn wait_progress(&mut self, within: Duration) -> Result<()> {
        let counts = || [&self.shared.writes, &self.shared.swaps].map(|count| count.load(Ordering::Relaxed));
        let [writes_before, swaps_before] = counts();
        Ok(wait_until(within, "writes to the registers", || {
            let [writes, swaps] = counts();
            writes >= writes_before + PROGRESS_WRITES && swaps >= swaps_before + gates::PER_FAULT as u64
        })?)
    }

    fn set_quiet(&mut self, is_quiet: bool) {
        self.shared.quiet.store(is_quiet, Ordering::Relaxed);
    }

    /// No register is used across a fork, which may cut off its last writes.
    fn before_fork(&mut self) -> Result<()> {
        self.stop()
    }

    fn after_fork(&mut self, fork: &Fork) -> Result<()> {
        *self = Self::start(&self.setup, &fork.cluster, self.load)?;
        Ok(())
    }

    fn finish(mut self: Box<Self>, record: &mut Record) -> Result<()> {
        self.stop()?;
        let history = self.setup.recorder.history()?;
        let operations = history.operations();
        record.requests.extend(operations.iter().map(Request::from));
        record.violations.extend(check_history(&history));
        let registers = BTreeSet::from_iter(operations.iter().map(|operation| &operation.key)).len();
        let strikes_us = Vec::from_iter(record.faults.iter().map(|fault| fault.from_us));
        let counts = gates::count(&operations, &strikes_us);
        record.checked.push(format!(
            "{} operations on {registers} registers for linearizability: {counts}",
            operations.len()
        ));
        let nodes = Vec::from_iter(self.setup.cluster.nodes().iter().map(|(id, _)| *id));
        record.missing.extend(gates::check(&counts, &nodes, gates::PER_FAULT));
        self.setup.runtime.block_on(self.check_trail(&history, record))
    }
}
