//! The first command of a mesh.

use crate::{
    Effects, Epoch, Event, Handler, InitMesh, Record, Rejection, Revision, Timeline, View,
    record::{Attributes, Cluster, ClusterPhase, ClusterSpec, Config, Fencing, Kind, Mesh, Meta, TicketRule},
};

/// The owner of the first cluster until an operator sets one.
const FIRST_OWNER: &str = "operators";

/// The descriptor of a cluster that no operator has described yet.
pub(super) fn default_cluster_spec() -> ClusterSpec {
    ClusterSpec {
        region: String::new(),
        priority: 100,
        fencing: Fencing::Manual,
        replication_endpoints: Vec::new(),
        owners: vec![FIRST_OWNER.to_owned()],
        annotations: Attributes::new(),
    }
}

impl Handler for InitMesh {
    fn action(&self) -> &'static str {
        "mesh.init"
    }

    fn target(&self) -> Option<(Kind, String)> {
        Some((Kind::Mesh, self.mesh.to_string()))
    }

    fn validate(&self, view: &View<'_>) -> Result<Effects, Rejection> {
        if view.mesh.mesh().is_some() {
            return Err(Rejection::MeshInitialized);
        }
        let timeline = Timeline {
            id: self.timeline,
            epoch: Epoch(1),
            parent: None,
            fork: Revision(0),
            cluster: self.cluster.clone(),
        };
        let mesh = Mesh {
            id: self.mesh.clone(),
            timelines: vec![timeline],
            floor: Revision(1),
            feature_level: self.feature_level,
            meta: Meta::default(),
            secret: None,
        };
        let config = Config {
            overrides: self.settings.clone(),
            rollback_of: None,
            witness: None,
            tickets: TicketRule::default(),
            meta: Meta::default(),
        };
        let cluster = Cluster {
            id: self.cluster.clone(),
            spec: default_cluster_spec(),
            state: ClusterPhase::Active,
            ticket: String::new(),
            meta: Meta::default(),
        };
        Ok(Effects::default()
            .event(Event::MeshInitialized {
                mesh: self.mesh.clone(),
                epoch: mesh.epoch(),
            })
            .put(Record::Mesh(mesh.into()))
            .put(Record::Config(config.into()))
            .put(Record::Cluster(cluster.into())))
    }
}
