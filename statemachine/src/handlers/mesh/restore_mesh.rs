//! `mesh.restore` and `mesh.recover`: continue a history on a new timeline, because a longer history may exist
//! elsewhere.

use crate::{
    ClusterId, Effects, Epoch, Event, Handler, MeshId, Record, RecoverMesh, Rejection, RestoreMesh, Timeline,
    TimelineId, View, next_epoch,
    record::{Cluster, ClusterPhase, Config, Kind, Mesh, Meta, Topology},
};

impl Handler for RestoreMesh {
    fn action(&self) -> &'static str {
        "mesh.restore"
    }

    fn target(&self) -> Option<(Kind, String)> {
        Some((Kind::Mesh, self.mesh.to_string()))
    }

    fn new_timeline(&self) -> Option<TimelineId> {
        Some(self.timeline)
    }

    fn validate(&self, view: &View<'_>) -> Result<Effects, Rejection> {
        self.effects(view, Epoch(0))
    }
}

impl RestoreMesh {
    /// Returns the command's effects, with a new epoch above `floor`.
    pub(crate) fn effects(&self, view: &View<'_>, floor: Epoch) -> Result<Effects, Rejection> {
        if let Some(known) = view.mesh.cluster(&self.cluster) {
            return Err(Rejection::AlreadyExists {
                kind: Kind::Cluster.as_str().to_owned(),
                id: self.cluster.to_string(),
                current: known.meta.etag(),
            });
        }
        let (mesh, timeline) = fork_at_next_epoch(view, &self.mesh, &self.cluster, self.timeline, floor)?;
        let mut effects = Effects::default().put(Record::Mesh(mesh.into()));
        if let Some(config) = view.mesh.config().filter(|config| config.witness.is_some()) {
            // A restored copy that called the original's witness would fence the original.
            let config = Config {
                witness: None,
                rollback_of: None,
                ..config.clone()
            };
            effects = effects.put(Record::Config(config.into()));
        }
        effects = effects.delete(Kind::Topology, Topology::ID);
        let mut spec = None;
        for before in view.mesh.clusters_after(None) {
            match before.state {
                ClusterPhase::Active | ClusterPhase::Draining => {
                    // Its nodes may have a longer history than the backup, so it must not be promoted.
                    spec.get_or_insert_with(|| before.spec.clone());
                    let previous = Cluster {
                        state: ClusterPhase::Maintenance,
                        ..Cluster::clone(before)
                    };
                    effects = effects
                        .put(Record::Cluster(previous.into()))
                        .event(Event::ClusterDescribed(before.id.clone()));
                }
                ClusterPhase::Passive | ClusterPhase::Maintenance => {}
            }
        }
        let mut spec = spec.unwrap_or_else(super::init_mesh::default_cluster_spec);
        spec.replication_endpoints.clear();
        let cluster = Cluster {
            id: self.cluster.clone(),
            spec,
            state: ClusterPhase::Active,
            ticket: view.origin.ticket.clone(),
            meta: Meta::default(),
        };
        Ok(effects
            .put(Record::Cluster(cluster.into()))
            .event(Event::ClusterDescribed(self.cluster.clone()))
            .event(Event::MeshRestored(timeline)))
    }
}

impl Handler for RecoverMesh {
    fn action(&self) -> &'static str {
        "mesh.recover"
    }

    fn target(&self) -> Option<(Kind, String)> {
        Some((Kind::Mesh, self.mesh.to_string()))
    }

    fn new_timeline(&self) -> Option<TimelineId> {
        Some(self.timeline)
    }

    fn validate(&self, view: &View<'_>) -> Result<Effects, Rejection> {
        self.effects(view, Epoch(0))
    }
}

impl RecoverMesh {
    /// Returns the command's effects, with a new epoch above `floor`.
    pub(crate) fn effects(&self, view: &View<'_>, floor: Epoch) -> Result<Effects, Rejection> {
        let (mesh, timeline) = fork_at_next_epoch(view, &self.mesh, &self.cluster, self.timeline, floor)?;
        Ok(Effects::default()
            .put(Record::Mesh(mesh.into()))
            .event(Event::MeshRecovered(timeline)))
    }
}

/// Returns the mesh's record with a new timeline, forked at the current position with the next epoch above `floor`.
fn fork_at_next_epoch(
    view: &View<'_>,
    id: &MeshId,
    cluster: &ClusterId,
    timeline: TimelineId,
    floor: Epoch,
) -> Result<(Mesh, Timeline), Rejection> {
    let before = view.mesh.mesh().ok_or(Rejection::MeshNotInitialized)?;
    if before.id != *id {
        return Err(Rejection::NotFound {
            kind: Kind::Mesh.as_str().to_owned(),
            id: id.to_string(),
        });
    }
    let floor = if statemachine_rules::is_planted("reused-epoch") {
        Epoch(0)
    } else {
        floor
    };
    let above = before.epoch().max(floor);
    let epoch = match view.mesh.topology() {
        Some(_) => next_epoch(above, view.mesh.slot_of(cluster)),
        None => Epoch(above.0.saturating_add(1)),
    };
    fork(view, cluster, timeline, epoch)
}

/// Returns the mesh's record with a new timeline of the given epoch, and that timeline.
pub(in crate::handlers) fn fork(
    view: &View<'_>,
    cluster: &ClusterId,
    timeline: TimelineId,
    epoch: Epoch,
) -> Result<(Mesh, Timeline), Rejection> {
    let before = view.mesh.mesh().ok_or(Rejection::MeshNotInitialized)?;
    if before.timelines.iter().any(|known| known.id == timeline) {
        return Err(Rejection::invalid(
            "timeline",
            format!("timeline {timeline} was used before"),
        ));
    }
    let forked_from = view.mesh.position();
    let timeline = Timeline {
        id: timeline,
        epoch,
        parent: Some(forked_from.timeline),
        fork: forked_from.revision,
        cluster: cluster.clone(),
    };
    let mut after = before.clone();
    after.timelines.push(timeline.clone());
    Ok((after, timeline))
}
