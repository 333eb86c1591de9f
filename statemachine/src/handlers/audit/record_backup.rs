//! `backup.save`

use crate::{Effects, Event, Handler, RecordBackup, Rejection, View, record::Kind};

impl Handler for RecordBackup {
    fn action(&self) -> &'static str {
        "backup.save"
    }

    fn target(&self) -> Option<(Kind, String)> {
        Some((Kind::Mesh, self.mesh.to_string()))
    }

    fn allows_unproven_requester(&self) -> bool {
        true
    }

    fn validate(&self, view: &View<'_>) -> Result<Effects, Rejection> {
        if view.mesh.mesh().is_none() {
            return Err(Rejection::MeshNotInitialized);
        }
        Ok(Effects::default().event(Event::BackupStarted { node: self.node }))
    }
}
