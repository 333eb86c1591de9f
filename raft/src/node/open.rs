//! Opens a node's stores and starts the log writer.

use std::sync::Arc;

use statemachine::cluster::Incarnation;
use tokio::sync::oneshot;

use crate::consensus::config::Config;
use crate::consensus::recovery::Recovery;
use crate::engine::fatal::FatalLatch;
use crate::engine::{Engine, EngineError};
use crate::env::Clock;
use crate::log;
use crate::log::store::LogStore;
use crate::log::writer::LogWriter;
use crate::net::Identity;
use crate::node::boot::Boot;
use crate::offline::format;
use crate::runtime::blocking::Threads;
use crate::runtime::task::spawn;
use crate::state::machine::StateMachine;

/// The part of [`Boot`] that moves to a blocking thread to open the stores.
pub(super) struct StoreOpener {
    identity: Identity,
    config: Config,
    log: Arc<dyn Engine>,
    state: Arc<dyn Engine>,
    clock: Arc<dyn Clock>,
    incarnation: Incarnation,
}

impl StoreOpener {
    pub(super) fn new(boot: &Boot) -> Self {
        Self {
            identity: boot.identity.clone(),
            config: boot.config.clone(),
            log: boot.log.clone(),
            state: boot.state.clone(),
            clock: boot.clock.clone(),
            incarnation: boot.incarnation,
        }
    }

    pub(super) fn open(
        self,
        fatal: FatalLatch,
    ) -> Result<(LogStore, LogWriter, StateMachine, Arc<Recovery>), EngineError> {
        let Self {
            identity,
            config,
            log,
            state,
            clock,
            incarnation,
        } = self;
        format::claim(&*log, &*state, &identity)?;
        let lease = config.election_timeout_max;
        let own = (identity.node, incarnation);
        let recovery = Arc::new(Recovery::new(log.clone(), config.threads, fatal.clone(), lease, own)?);
        let machine = StateMachine::open(state, clock, config.threads, config.state.clone(), fatal.clone())?;
        let (log_store, writer) = log::open::open(log, config.log.clone(), config.threads, fatal)?;
        let (applied, installed) = {
            let applier = machine.shared.applier.lock();
            (applier.applied, applier.last_snapshot)
        };
        log::offline::check(&log_store.reader.tail.lock(), applied, installed)?;
        machine.attach_log(log_store.progress());
        Ok((log_store, writer, machine, recovery))
    }
}

/// Runs the log writer on a thread that may block. The receiver resolves when the writer has ended.
pub(crate) fn run_writer(writer: LogWriter, threads: Threads) -> oneshot::Receiver<()> {
    let (done, is_done) = oneshot::channel();
    let run = async move {
        writer.run().await;
        done.send(()).ok();
    };
    match threads {
        // Uses a runtime thread, so that runtime shutdown waits for it even if the node failed to start. No thread may
        // use a store when the process exits.
        Threads::Dedicated => drop(tokio::task::spawn_blocking(move || futures::executor::block_on(run))),
        Threads::Inline => {
            spawn(run);
        }
    }
    is_done
}
