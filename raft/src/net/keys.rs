//! Rejects replaced member keys, and proposals that a member may not forward on behalf of others (docs/adr/0016).

use statemachine::cluster::{Command, MemberKey};
use statemachine::{Entry, NodeId};

use crate::env::PeerIdentity;
use crate::net::identity::{Refusal, RefusalCode};
use crate::net::incarnation::NodeVerifier;

impl NodeVerifier {
    /// Rejects a certificate whose key the cluster has recorded as replaced.
    pub(crate) fn check_key(&self, node: NodeId, presented: Option<&PeerIdentity>) -> Result<(), Refusal> {
        let Some(known) = &self.records else { return Ok(()) };
        let presented = presented.and_then(|identity| identity.key);
        if known.view().state().cluster.accepts_key(node, presented) {
            return Ok(());
        }
        let detail = format!("the key of node {node} was replaced by the key of a newer certificate");
        Err((RefusalCode::OldKey, detail))
    }
}

/// Checks that a member may forward an entry to the leader. Allowed are its reports about itself, and commands that
/// need no caller authentication. All others must use the leader's API, with the caller's credential.
///
/// # Errors
/// The reason for the rejection.
pub(crate) fn check_forwardable(node: NodeId, presented: Option<MemberKey>, entry: &Entry) -> Result<(), String> {
    let (subject, is_allowed) = match entry {
        Entry::Cluster(Command::RecordKey { node: owner, key, .. }) => {
            // The connection's certificate proves that the authority has signed the key.
            let is_presented = presented.is_none_or(|presented| presented == *key);
            ("a key that it has not presented", *owner == node && is_presented)
        }
        Entry::Cluster(command) => ("a report of another node", command.is_report_of(node)),
        Entry::Command(proposal) => {
            let handler = proposal.command.handler();
            (handler.action(), handler.allows_unproven_requester())
        }
        Entry::Replicated(_) | Entry::Batch(_) | Entry::Seed(_) => ("entries of another cluster", false),
    };
    is_allowed
        .then_some(())
        .ok_or_else(|| format!("node {node} may not forward {subject}: the caller's own credential is required"))
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use statemachine::{
        BeginSession, Command as MeshCommand, Conditions, EndSessions, Hash, MeshId, Origin, PromoteCluster,
        RecordBackup, Request, Stamp, record::SessionScope,
    };

    use super::*;

    #[test]
    fn members_may_forward_own_reports_but_not_caller_commands() {
        let (node, stamp) = (NodeId(2), Stamp::default());
        let may = |entry: &Entry| check_forwardable(node, None, entry).is_ok();
        let command = |command: MeshCommand| {
            let request = Request {
                origin: Origin::default(),
                conditions: Conditions::default(),
                command,
            };
            Entry::Command(Box::new(request.stamp(stamp)))
        };
        let begin = BeginSession {
            id: Hash([1; 32]),
            held: SessionScope::Admin,
            expires_ms: 1,
        };
        let end = EndSessions {
            subject: "alice".into(),
            id: None,
        };
        let (mesh, id) = (MeshId::new("m1").unwrap(), statemachine::ClusterId::new("c1").unwrap());
        let remove = |node| Command::RemoveNode {
            stamp,
            node,
            actor: "alice".into(),
            reason: String::new(),
        };
        let key = |of, issued_s| Command::RecordKey {
            stamp,
            node: of,
            key: MemberKey {
                key: Hash([1; 32]),
                issued_s,
            },
        };
        for (entry, is_carried) in [
            (command(RecordBackup { mesh, node }.into()), true),
            (command(end.into()), true),
            (command(begin.into()), false),
            (command(PromoteCluster { id }.into()), false),
            (Entry::Cluster(remove(NodeId(3))), false),
            (Entry::Cluster(remove(node)), false),
            (Entry::Cluster(key(node, 5)), true),
            (Entry::Cluster(key(NodeId(3), 5)), false),
        ] {
            assert_eq!(may(&entry), is_carried, "{entry:?}");
        }
        let shown = MemberKey {
            key: Hash([1; 32]),
            issued_s: 5,
        };
        let report = |issued_s| check_forwardable(node, Some(shown), &Entry::Cluster(key(node, issued_s)));
        assert!(report(5).is_ok());
        assert!(report(6).is_err(), "a date that no authority has signed");
    }
}
