//! `mesh.create_secret`

use crate::{
    CreateMeshSecret, Effects, Handler, Record, Rejection, View,
    record::{Kind, Mesh},
};

impl Handler for CreateMeshSecret {
    fn action(&self) -> &'static str {
        "mesh.create_secret"
    }

    fn target(&self) -> Option<(Kind, String)> {
        None
    }

    fn min_feature_level(&self) -> u32 {
        6
    }

    fn validate(&self, view: &View<'_>) -> Result<Effects, Rejection> {
        let before = view.mesh.mesh().ok_or(Rejection::MeshNotInitialized)?;
        // Peers may already use keys that derive from it.
        if before.secret.is_some() {
            return Ok(Effects::unchanged());
        }

        let after = Mesh {
            secret: Some(self.secret),
            ..before.clone()
        };
        Ok(Effects::default().put(Record::Mesh(after.into())))
    }
}
