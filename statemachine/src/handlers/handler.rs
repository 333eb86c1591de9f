//! The trait that every command implements.

use crate::{
    Command, Effects, MeshState, Rejection, Rule, TimelineId, View,
    model::command::with_commands,
    protection,
    record::{Approvers, Kind},
};

/// Validates a command and computes its effects.
pub trait Handler {
    /// Returns the action's name in the audit trail: `peers.drain`.
    fn action(&self) -> &'static str;

    /// Returns the record that `If-Match` applies to and that the audit trail names.
    fn target(&self) -> Option<(Kind, String)>;

    /// Returns the lowest feature level at which the command may be proposed. Below it, some nodes may be unable to
    /// decode it.
    fn min_feature_level(&self) -> u32 {
        1
    }

    /// Returns the timeline that the command begins if it takes effect.
    fn new_timeline(&self) -> Option<TimelineId> {
        None
    }

    /// Returns the other actions whose effect this command has in this state. Their approval rules and ticket rule
    /// apply too.
    fn also_counts_as(&self, _mesh: &MeshState) -> Vec<&'static str> {
        Vec::new()
    }

    /// Returns the approvals that the current rules require, in addition to the requester.
    fn approvers(&self, mesh: &MeshState) -> Approvers {
        protection::strictest_approvers(mesh, self.action(), &self.also_counts_as(mesh))
    }

    /// Returns true if applying the command takes microseconds, however large the mesh is.
    fn is_constant_time(&self) -> bool {
        false
    }

    /// Returns true if the change itself is made outside of apply, by the node that proposes this.
    fn is_applied_by_proposer(&self) -> bool {
        false
    }

    /// Returns true if a member may forward the command to the leader without proof of the requester's identity. Such a
    /// command only removes rights or adds to the audit trail.
    fn allows_unproven_requester(&self) -> bool {
        false
    }

    /// Returns the audit target of a command that has no single target record: `peers/zone=a`.
    fn audit_target(&self) -> String {
        String::new()
    }

    /// Returns the rules that [`Handler::validate`] checks, in order.
    fn rules(&self) -> &'static [&'static Rule] {
        &[]
    }

    /// Computes the command's effects without changing the state. It depends only on the view, so every node gets the
    /// same result.
    ///
    /// # Errors
    /// Returns the rejection if the command is not allowed.
    fn validate(&self, view: &View<'_>) -> Result<Effects, Rejection>;
}

macro_rules! dispatch {
    ($($name:ident),* $(,)?) => {
        impl Command {
            /// Returns the command's handler.
            #[must_use]
            pub fn handler(&self) -> &dyn Handler {
                match self {
                    $(Self::$name(handler) => handler,)*
                }
            }
        }
    };
}

with_commands!(dispatch);
