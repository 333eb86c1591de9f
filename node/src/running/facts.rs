//! Facts that only this node knows: its alarms, its certificates, and the reasons why it refuses mutations.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use api_server::ports::{Alarm, CertificateExpiry, Credentials, Inspect, NodeFacts, Pause};
use raft::Handle;
use statemachine::cluster::AlarmKind;

use crate::config::sections;
use crate::running::latency;
use crate::running::strain::Strain;

/// Interval between checks for new warnings.
const WARNINGS_INTERVAL: Duration = Duration::from_secs(10);

/// The API's port to this node's own condition.
pub struct Facts {
    pub handle: Handle,
    pub stopping: AtomicBool,
    pub strain: Arc<Strain>,
    pub alarms: Arc<dyn Fn() -> Vec<Alarm> + Send + Sync>,
    pub certificate_expiry: Arc<dyn Fn() -> Option<CertificateExpiry> + Send + Sync>,
    pub authorities: Arc<dyn Fn() -> Vec<String> + Send + Sync>,
    pub credentials: Option<Arc<dyn Credentials>>,
    pub inspect: Option<Arc<dyn Inspect>>,
    pub raft: sections::Raft,
    /// True if the configuration declares this node read-only.
    pub read_only: bool,
    /// The limit in effect, which the limit of open files may have lowered.
    pub connections_max: u64,
}

impl Facts {
    /// Logs the warnings whenever their number changes, until the task is aborted.
    pub(crate) async fn log_warnings(self: Arc<Self>) {
        let mut logged = 0;
        loop {
            tokio::time::sleep(WARNINGS_INTERVAL).await;
            let warnings = self.warnings();
            if warnings.len() != logged {
                logged = warnings.len();
                for warning in warnings {
                    tracing::warn!("{warning}");
                }
            }
        }
    }

    /// Warns if the peers need half of this node's connections, and the mesh admits more peers than it has connections.
    fn connections_warning(&self) -> Option<String> {
        let view = self.handle.view();
        let mesh = &view.state().mesh;
        let (peers, peers_max, limit) = (mesh.peer_count(), mesh.settings().peers_max, self.connections_max);
        (limit < peers_max && peers * 2 >= limit).then(|| {
            format!(
                "this node takes {limit} connections, but `limits.peers` allows {peers_max} peers, and each needs one: raise \
                 `limits.connections_max` and the hard limit of open files"
            )
        })
    }

    /// Warns if the cluster gives this node another role than its configuration declares.
    fn role_warning(&self) -> Option<String> {
        let status = self.handle.status();
        let own = status.members.iter().find(|member| member.node == status.node)?;
        // The role is committed before the node's start, so an earlier state may lack it.
        (self.read_only && status.start_recorded && !own.read_only).then(|| {
            let (node, api, raft) = (own.node, &own.api, &own.raft);
            match own.voter {
                true => format!("node {node} is a voter, although `node.read_only` is set: remove that key"),
                false => format!(
                    "node {node} could be promoted, although `node.read_only` is set: run `mesh members add {node} \
                     --read-only --api {api} --raft {raft}`"
                ),
            }
        })
    }

    /// Returns the free space and the low-space threshold, if the disk is nearly full.
    fn no_space(&self) -> Option<(String, String)> {
        let disk = self.handle.health().disk().filter(|disk| disk.is_low)?;
        Some((
            format!("{} bytes free", disk.free_bytes),
            format!("{} bytes", disk.min_free_bytes),
        ))
    }
}

impl NodeFacts for Facts {
    fn queue_time(&self) -> Duration {
        self.strain.queue_time()
    }

    fn version(&self) -> String {
        crate::VERSION.to_owned()
    }

    fn alarms(&self) -> Vec<Alarm> {
        let mut alarms = (self.alarms)();
        let health = self.handle.health();
        let new_alarm = |name: AlarmKind, detail| Alarm {
            name: name.as_str().to_owned(),
            detail,
        };
        alarms.extend(health.corruption().map(|detail| new_alarm(AlarmKind::Corrupt, detail)));
        // Only the leader compares digests, so the result is ignored once this node no longer leads.
        let divided = health.divergence().filter(|_| self.handle.status().is_leader());
        alarms.extend(divided.map(|detail| new_alarm(AlarmKind::Corrupt, format!("mutations are refused: {detail}"))));
        alarms.extend(self.no_space().map(|(measured, limit)| {
            let detail = format!("{measured}, the threshold is {limit}");
            new_alarm(AlarmKind::NoSpace, detail)
        }));
        alarms
    }

    fn serves(&self) -> Result<(), String> {
        self.handle.corruption().map_or(Ok(()), Err)
    }

    fn nearest_certificate_expiry(&self) -> Option<CertificateExpiry> {
        (self.certificate_expiry)()
    }

    fn warnings(&self) -> Vec<String> {
        let mut warnings = latency::timeout_warnings(&self.raft, self.handle.status().round_trip);
        warnings.extend(self.connections_warning());
        warnings.extend(self.role_warning());
        let (node, pace) = (self.handle.node(), self.handle.pace());
        let is_among_equals = pace.is_slow && !pace.is_sick();
        warnings.extend(
            is_among_equals
                .then(|| format!("node {node} is slow, and knows of no faster majority that can replace it: {pace}")),
        );
        warnings
    }

    fn authorities(&self) -> Vec<String> {
        (self.authorities)()
    }

    fn credentials(&self) -> Option<Arc<dyn Credentials>> {
        self.credentials.clone()
    }

    fn inspect(&self) -> Option<Arc<dyn Inspect>> {
        self.inspect.clone()
    }

    fn accepts_mutations(&self) -> Result<(), Pause> {
        if self.stopping.load(Ordering::Relaxed) {
            return Err(Pause::Stopping);
        }
        // Checked first, because a full disk does not stop every mutation.
        if let Some(detail) = self.handle.health().divergence() {
            return Err(Pause::Divided { detail });
        }
        match self.no_space() {
            Some((measured, limit)) => Err(Pause::NoSpace { measured, limit }),
            None => Ok(()),
        }
    }
}
