//! Records node changes, such as `members.add`, in the mesh's audit trail.

use crate::{
    Effects, Handler, RecordChange, Rejection, View,
    record::{Approvers, Kind},
};

/// Maximum length of a change's subject, in bytes.
const SUBJECT_BYTES_MAX: usize = 128;

impl Handler for RecordChange {
    fn action(&self) -> &'static str {
        self.action.as_str()
    }

    fn target(&self) -> Option<(Kind, String)> {
        None
    }

    // The change is made outside of apply, so it cannot be staged.
    fn approvers(&self, _mesh: &crate::MeshState) -> Approvers {
        Approvers::None
    }

    fn allows_unproven_requester(&self) -> bool {
        true
    }

    fn audit_target(&self) -> String {
        self.subject.clone()
    }

    fn validate(&self, view: &View<'_>) -> Result<Effects, Rejection> {
        if view.mesh.mesh().is_none() {
            return Err(Rejection::MeshNotInitialized);
        }
        if self.subject.len() > SUBJECT_BYTES_MAX {
            return Err(Rejection::invalid(
                "subject",
                format!("at most {SUBJECT_BYTES_MAX} bytes"),
            ));
        }
        Ok(Effects::unchanged())
    }
}
