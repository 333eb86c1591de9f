//! Commands for clusters, replication and failover. A failover's commands name the state that they were prepared for, so
//! apply refuses the late proposal of a deposed leader.

mod apply_cluster;
mod begin_failover;
mod demote_cluster;
mod enroll;
mod hand_over;
mod import_tail;
mod promote_cluster;
mod set_witness;
mod take_over;
mod voters;

use std::fmt::Display;

pub(super) use self::hand_over::cancel_failover;
pub use self::{begin_failover::FAILOVER_DEADLINE_MS, hand_over::FREEZE_MS};
use crate::{
    ClusterId, Effects, Record, Rejection, View,
    record::{Cluster, ClusterPhase, EnrolledCluster, HistoryHold, Kind, Topology},
};

/// The feature level of these commands.
const LEVEL: u32 = 3;

/// Maximum number of timelines. A unit holds the list twice, and must stay below [`crate::UNIT_BYTES_MAX`].
const TIMELINES_MAX: u64 = 3_000;

fn topology_target() -> (Kind, String) {
    (Kind::Topology, Topology::ID.to_owned())
}

fn active_cluster<'a>(view: &View<'a>) -> Result<&'a ClusterId, Rejection> {
    view.mesh.active_cluster().ok_or(Rejection::MeshNotInitialized)
}

/// Returns a copy of the topology, to be changed.
fn clone_topology(view: &View<'_>) -> Result<Topology, Rejection> {
    let cluster = active_cluster(view)?.clone();
    view.mesh
        .topology()
        .cloned()
        .ok_or(Rejection::ReplicationNotConfigured { cluster })
}

/// Returns a copy of the topology, or a new one that holds the active cluster.
pub(super) fn topology_or_new(view: &View<'_>) -> Result<Topology, Rejection> {
    let mut topology = view.mesh.topology().cloned().unwrap_or_default();
    let first = EnrolledCluster {
        slot: 1,
        seeded: true,
        ..EnrolledCluster::default()
    };
    topology.clusters.entry(active_cluster(view)?.clone()).or_insert(first);
    Ok(topology)
}

/// Stores the topology if it has changed.
pub(super) fn put_topology(view: &View<'_>, topology: Topology) -> Effects {
    match view.mesh.topology() == Some(&topology) {
        true => Effects::unchanged(),
        false => Effects::default().put(Record::Topology(topology.into())),
    }
}

/// Refuses a step that was prepared for another value.
fn check_unchanged<T: PartialEq + Display + Copy>(what: &str, found: T, expected: T) -> Result<(), Rejection> {
    match found == expected {
        true => Ok(()),
        false => Err(Rejection::outdated(what, found, expected)),
    }
}

/// Makes `successor` active and the active cluster passive, in descriptors and topology.
fn swap_roles(view: &View<'_>, topology: &mut Topology, successor: Cluster) -> Result<Effects, Rejection> {
    let predecessor = super::require_cluster(view, active_cluster(view)?)?.clone();
    if predecessor.id == successor.id {
        return Ok(Effects::unchanged());
    }
    if let Some(enrolled) = topology.clusters.get_mut(&predecessor.id) {
        enrolled.hold = Some(HistoryHold {
            revision: view.mesh.position().revision,
            mesh_ms: view.stamp.mesh_time_ms,
        });
    }
    if let Some(enrolled) = topology.clusters.get_mut(&successor.id) {
        (enrolled.seeded, enrolled.hold) = (true, None);
    }
    let with_phase = |cluster, state| Record::Cluster(Cluster { state, ..cluster }.into());
    Ok(Effects::default()
        .put(with_phase(successor, ClusterPhase::Active))
        .put(with_phase(predecessor, ClusterPhase::Passive)))
}
