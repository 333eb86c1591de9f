//! The client's directory of clusters: their endpoints, the active one, and the results of probes.

mod file;
mod nodes;
mod silences;
mod table;

use std::{collections::BTreeMap, time::Duration};

use parking_lot::{Mutex, MutexGuard};
use tokio::{sync::Notify, time::Instant};

use crate::Endpoint;
pub(crate) use file::RoutingFile;
pub(crate) use nodes::Role;
use silences::Silences;
pub(crate) use table::Table;

/// Routing state shared by all clients that derive from one builder.
pub(crate) struct Directory {
    table: Mutex<Table>,
    file: Option<RoutingFile>,
    probes: Mutex<BTreeMap<String, Probe>>,
    silences: Mutex<Silences>,
    /// Notified when the table changes or a probe ends.
    pub(crate) changed: Notify,
}

/// The latest probe of one cluster.
struct Probe {
    started: Instant,
    is_running: bool,
    /// The result of the last probe that ended.
    reached: Option<bool>,
}

/// Minimum times between two probes of one cluster.
#[derive(Clone, Copy)]
pub(crate) struct ProbeInterval {
    pub(crate) after_success: Duration,
    pub(crate) after_failure: Duration,
}

impl Directory {
    pub(crate) fn new(configured: Vec<Endpoint>, mut file: Option<RoutingFile>) -> Self {
        let mut table = Table::new(configured);
        if let Some(saved) = file.as_ref().and_then(RoutingFile::load)
            && !table.restore(saved)
        {
            file = file.filter(|file| file.replaces_other_mesh);
        }
        Self {
            table: Mutex::new(table),
            file,
            probes: Mutex::default(),
            silences: Mutex::default(),
            changed: Notify::new(),
        }
    }

    pub(crate) fn table(&self) -> MutexGuard<'_, Table> {
        self.table.lock()
    }

    pub(crate) fn silences(&self) -> MutexGuard<'_, Silences> {
        self.silences.lock()
    }

    /// Applies `change`, which returns true if it changed the table. Changes are rare, so the file is written inline.
    pub(crate) fn update(&self, change: impl FnOnce(&mut Table) -> bool) {
        let mut table = self.table.lock();
        if !change(&mut table) {
            return;
        }
        let saved = table.to_saved();
        drop(table);
        self.changed.notify_waiters();
        if let Some(file) = &self.file {
            file.store(saved.as_ref());
        }
    }

    /// Keeps the file valid for the next process, which starts with this CA bundle.
    pub(crate) fn set_ca(&self, ca: &[u8]) {
        if let Some(file) = &self.file {
            file.set_ca(ca);
        }
    }

    /// Marks the clusters that are due for a probe as being probed, and returns them.
    pub(crate) fn begin_probes(&self, interval: ProbeInterval, except: Option<&str>) -> Vec<String> {
        let mut clusters = self.table().cluster_ids();
        let mut probes = self.probes.lock();
        probes.retain(|id, _| clusters.contains(id));
        clusters.retain(|id| Some(id.as_str()) != except && probes.get(id).is_none_or(|probe| probe.is_due(interval)));
        for id in &clusters {
            let probe = Probe {
                started: Instant::now(),
                is_running: true,
                reached: probes.get(id).and_then(|probe| probe.reached),
            };
            probes.insert(id.clone(), probe);
        }
        clusters
    }

    pub(crate) fn end_probe(&self, cluster: &str, reached: bool) {
        if let Some(probe) = self.probes.lock().get_mut(cluster) {
            (probe.is_running, probe.reached) = (false, Some(reached));
        }
        self.changed.notify_waiters();
    }

    /// Returns the clusters whose last probe had this result.
    pub(crate) fn clusters_by_reachability(&self, reached: bool) -> Vec<String> {
        let probes = self.probes.lock();
        let matching = probes.iter().filter(|(_, probe)| probe.reached == Some(reached));
        matching.map(|(id, _)| id.clone()).collect()
    }

    /// Returns true if a cluster other than `except` responded to its last probe, or is being probed.
    pub(crate) fn may_reach_other(&self, except: &str) -> bool {
        let probes = self.probes.lock();
        let mut others = probes.iter().filter(|(id, _)| *id != except);
        others.any(|(_, probe)| probe.is_running || probe.reached == Some(true))
    }
}

impl Probe {
    fn is_due(&self, interval: ProbeInterval) -> bool {
        let interval = match self.reached {
            Some(true) => interval.after_success,
            Some(false) | None => interval.after_failure,
        };
        !self.is_running && self.started.elapsed() >= interval
    }
}
