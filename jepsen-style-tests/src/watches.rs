//! The watch workload: watchers with different filters move between all nodes, while a client changes records.
//!
//! At the end, their events are compared with the audit trail. A watch must be:
//!
//! - *ordered*, *unique* and *reliable*: it delivers each revision that its filter selects, once and in order.
//! - *atomic* and *exact*: a revision arrives whole, and revisions and snapshots equal the trail.
//! - *resumable*: a token continues on any node, unless an emergency failover cut its revision off.
//! - *bookmarkable*: a progress message never overtakes a revision.

mod check;
mod filter;
mod watcher;
mod writer;

use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use api_client::Client;
use harness::{Mesh, SOON, wait_for, wait_until};
use parking_lot::Mutex;
use tokio::{
    sync::watch,
    task::{AbortHandle, JoinSet},
};

use self::{
    check::{Trail, WatcherLog},
    filter::Filter,
    watcher::{Protocol, Watcher},
    writer::Writer,
};
use crate::{
    Error, Result,
    cluster::Cluster,
    operators::{sse, trail_index},
    record::Record,
    workload::{Fork, Setup, Workload},
};

/// The watchers. Each begins at another node.
const WATCHERS: [(Protocol, Filter); 5] = [
    (Protocol::Grpc, Filter::All),
    (Protocol::Grpc, Filter::Selector),
    (Protocol::Events, Filter::Selector),
    (Protocol::Grpc, Filter::Kinds),
    (Protocol::Events, Filter::Id),
];

/// Starts the watchers and the writer, and waits until every watcher has received a change.
///
/// # Errors
/// The writer's peers cannot be registered, or a watcher does not begin.
pub fn start(setup: &Setup, mesh: &Mesh) -> Result<Box<dyn Workload>> {
    let client = setup.runtime.block_on(async { setup.cluster.client_at(0) })?;
    setup.runtime.block_on(writer::register(&client))?;
    let (client, cluster) = (watch::Sender::new(client), watch::Sender::new(setup.cluster.clone()));
    let writer = Arc::new(Writer::default());
    let (mut tasks, mut watchers) = (JoinSet::new(), Vec::new());
    for (first, (protocol, filter)) in WATCHERS.into_iter().enumerate() {
        let watcher = Arc::new(Watcher {
            protocol,
            filter,
            recorder: Arc::clone(&setup.recorder),
            source: sse::Source::new(mesh, &setup.cluster, mesh.info().tokens.by_name()["observe"])?,
            session: Mutex::default(),
            refused: Mutex::default(),
        });
        let seed = setup.seed.wrapping_add(first as u64);
        tasks.spawn_on(
            Arc::clone(&watcher).run(cluster.subscribe(), first, seed),
            &setup.runtime,
        );
        watchers.push(watcher);
    }
    let writing = setup
        .runtime
        .spawn(writer::write(setup.clone(), client.subscribe(), Arc::clone(&writer)));
    let mut workload = Watches {
        setup: setup.clone(),
        client,
        cluster,
        writer,
        writing: writing.abort_handle(),
        watchers,
        tasks,
    };
    workload.wait_progress(SOON)?;
    Ok(Box::new(workload))
}

struct Watches {
    setup: Setup,
    /// The client of the writer and of the check.
    client: watch::Sender<Client>,
    /// The nodes that the watchers visit.
    cluster: watch::Sender<Cluster>,
    writer: Arc<Writer>,
    writing: AbortHandle,
    watchers: Vec<Arc<Watcher>>,
    tasks: JoinSet<Result<()>>,
}

impl Watches {
    /// Waits until every watcher has reached a revision. An event before `since_us` may be of a cut timeline.
    fn wait_reached(&mut self, revision: u64, since_us: u64, within: Duration) -> Result<()> {
        let has_reached = |watcher: &Arc<Watcher>| {
            let session = watcher.session.lock();
            session.reached() >= revision && session.arrivals.last().is_some_and(|last| last.at_us >= since_us)
        };
        let what = format!("every watcher to reach revision {revision}");
        let waited = wait_until(within, &what, || self.watchers.iter().all(has_reached));
        if let Some(ended) = self.tasks.try_join_next() {
            ended.map_err(|error| Error::Watch { why: error.to_string() })??;
        }
        Ok(waited?)
    }
}

impl Drop for Watches {
    fn drop(&mut self) {
        self.writing.abort();
    }
}

impl Workload for Watches {
    fn wait_progress(&mut self, within: Duration) -> Result<()> {
        let start_us = self.setup.recorder.now_us();
        let change = wait_for(within, "a change for the watchers", || {
            Some(*self.writer.last.lock()).filter(|change| change.sent_us >= start_us)
        })?;
        self.wait_reached(change.revision, start_us, within)
    }

    fn set_quiet(&mut self, is_quiet: bool) {
        self.writer.is_quiet.store(is_quiet, Ordering::Relaxed);
    }

    fn after_fork(&mut self, fork: &Fork) -> Result<()> {
        let client = self.setup.runtime.block_on(async { fork.cluster.client_at(0) })?;
        self.client.send_replace(client);
        self.cluster.send_replace(fork.cluster.clone());
        Ok(())
    }

    fn finish(mut self: Box<Self>, record: &mut Record) -> Result<()> {
        self.writing.abort();
        record.requests.append(&mut self.writer.requests.lock());
        let (client, mut trail) = (self.client.borrow().clone(), Trail::default());
        let reading = trail_index::read(&client, |record| trail.push(&record));
        self.setup.runtime.block_on(reading)?;
        // The check reports the revisions that a stuck watcher lacks.
        let waited = self.wait_reached(trail.history.head(), self.setup.recorder.now_us(), SOON);
        self.setup.runtime.block_on(self.tasks.shutdown());
        let logs = self.watchers.iter().map(|watcher| {
            let mut sessions = std::mem::take(&mut *watcher.refused.lock());
            sessions.push(std::mem::take(&mut *watcher.session.lock()));
            WatcherLog {
                name: format!("{:?} watcher with the filter {:?}", watcher.protocol, watcher.filter),
                filter: watcher.filter,
                sessions,
            }
        });
        let nodes: Vec<u64> = self.setup.cluster.nodes().iter().map(|(node, _)| *node).collect();
        check::check(&trail, &logs.collect::<Vec<_>>(), &nodes, record);
        waited
    }
}
