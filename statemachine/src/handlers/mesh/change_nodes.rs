//! Changes of a cluster's nodes, such as `members.add`, which may need approval.

use crate::{
    ChangeNodes, Effects, Handler, NodeAction, Rejection, View,
    record::{Approval, ApprovalState, Approvers, Kind},
};

/// Maximum combined size of subject and terms, in bytes.
const BYTES_MAX: usize = 1024;

impl Handler for ChangeNodes {
    fn action(&self) -> &'static str {
        self.action.as_str()
    }

    fn target(&self) -> Option<(Kind, String)> {
        None
    }

    fn min_feature_level(&self) -> u32 {
        3
    }

    fn is_applied_by_proposer(&self) -> bool {
        true
    }

    /// Changes of a single node are made by that node.
    fn allows_unproven_requester(&self) -> bool {
        self.action == NodeAction::LogLevel
    }

    fn audit_target(&self) -> String {
        self.subject.clone()
    }

    fn validate(&self, view: &View<'_>) -> Result<Effects, Rejection> {
        if view.mesh.mesh().is_none() {
            return Err(Rejection::MeshNotInitialized);
        }
        let terms: usize = self.terms.iter().map(|(name, value)| name.len() + value.len()).sum();
        if self.subject.len() + terms > BYTES_MAX {
            return Err(Rejection::invalid("subject", format!("at most {BYTES_MAX} bytes")));
        }
        Ok(Effects::unchanged())
    }
}

impl Approval {
    /// Returns true if the requester may now make the approved change, which is made outside of apply.
    pub(crate) fn permits_change(&self, now_ms: u64, approvers: Approvers) -> bool {
        let needed = approvers.max(self.approvers);
        let counts = |agrees: bool, scope| agrees && scope >= needed.scope();
        let agreed = self
            .decisions
            .iter()
            .filter(|decision| counts(decision.agrees, decision.scope));
        self.state == ApprovalState::Approved && self.expires_ms > now_ms && agreed.count() >= needed.count()
    }
}
