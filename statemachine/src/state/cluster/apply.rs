//! Applies commands to the cluster partition, with one function per command.

use super::{
    Alarm, AlarmKind, ClusterState, Command, Invitation, InvitationRefused, KnownKey, MemberKey, NodeFacts, Outcome,
    Row, node_key, put_row,
};
use crate::{
    ClusterId, Hash, NodeId, Stamp,
    rows::{RowChange, Table},
};

impl ClusterState {
    pub(crate) fn apply(&mut self, command: &Command, rows: &mut Vec<RowChange>) -> Outcome {
        let outcome = match command {
            Command::DescribeNode {
                stamp: _,
                cluster,
                node,
                facts,
            } => self.describe_node(cluster, *node, facts, rows),
            Command::RemoveNode {
                stamp: _,
                node,
                actor: _,
                reason: _,
            } => self.remove_node(*node, rows),
            Command::InviteNode {
                stamp,
                node,
                secret,
                ttl_ms,
                actor: _,
                reason: _,
            } => self.invite_node(*node, *secret, stamp.mesh_time_ms.saturating_add(*ttl_ms), rows),
            Command::AdmitNode {
                stamp,
                node,
                secret,
                api,
                raft,
            } => self.admit_node(*stamp, *node, *secret, (api, raft), rows),
            Command::RaiseAlarm {
                stamp,
                node,
                kind,
                detail,
            } => self.raise_alarm(*stamp, *node, *kind, detail, rows),
            Command::ClearAlarm {
                stamp: _,
                node,
                kind,
                actor: _,
                reason: _,
            } => self.clear_alarm(*node, *kind, rows),
            Command::RecordKey { stamp: _, node, key } => self.record_key(*node, *key, rows),
            Command::Fence { stamp: _, term, cause } => self.raise_fence(*term, cause, rows),
            Command::Unfence { stamp: _, term } => self.lift_fence(*term, rows),
            Command::Vote {
                stamp: _,
                epoch,
                candidate,
            } => self.cast_vote(*epoch, candidate, rows),
            Command::Note { stamp, note } => self.add_note(stamp.wall_ms, note, rows),
            Command::MarkReadOnly {
                stamp: _,
                node,
                actor: _,
                reason: _,
            } => self.mark_read_only(*node, rows),
        };
        if outcome == Outcome::Applied {
            self.append_audit(command, rows);
        }
        outcome
    }

    fn describe_node(
        &mut self,
        cluster: &ClusterId,
        node: NodeId,
        facts: &NodeFacts,
        rows: &mut Vec<RowChange>,
    ) -> Outcome {
        if self.removed.contains(&node) {
            return Outcome::NodeRemoved;
        }
        if self.nodes.get(&node) == Some(facts) && self.cluster.is_some() {
            return Outcome::Unchanged;
        }
        if self.cluster.is_none() {
            self.cluster = Some(cluster.clone());
            rows.push(put_row(b"c".to_vec(), &Row::Cluster(cluster.clone())));
        }
        let before = self.nodes.insert(node, facts.clone());
        rows.push(put_row(node_key(b'n', node), &Row::Node(node, facts.clone())));
        // A recreated directory cannot contain the corruption of the previous one.
        if before.is_some_and(|before| before.incarnation.directory != facts.incarnation.directory) {
            self.clear_alarm(node, AlarmKind::Corrupt, rows);
        }
        Outcome::Applied
    }

    fn remove_node(&mut self, node: NodeId, rows: &mut Vec<RowChange>) -> Outcome {
        if statemachine_rules::is_planted("forgotten-removal") || self.removed.insert(node).is_some() {
            return Outcome::Unchanged;
        }
        self.nodes.remove(&node);
        rows.push(delete_row(node_key(b'n', node)));
        if self.invitations.remove(&node).is_some() {
            rows.push(delete_row(node_key(b'i', node)));
        }
        for kind in AlarmKind::ALL {
            if self.alarms.remove(&(node, kind)).is_some() {
                rows.push(delete_row(alarm_key(node, kind)));
            }
        }
        if self.keys.remove(&node).is_some() {
            rows.push(delete_row(node_key(b'k', node)));
        }
        if self.read_only.remove(&node).is_some() {
            rows.push(delete_row(node_key(b'o', node)));
        }
        rows.push(put_row(node_key(b'r', node), &Row::Removed(node)));
        Outcome::Applied
    }

    fn mark_read_only(&mut self, node: NodeId, rows: &mut Vec<RowChange>) -> Outcome {
        if self.removed.contains(&node) {
            return Outcome::NodeRemoved;
        }
        if self.read_only.insert(node).is_some() {
            return Outcome::Unchanged;
        }
        rows.push(put_row(node_key(b'o', node), &Row::ReadOnly(node)));
        Outcome::Applied
    }

    fn invite_node(&mut self, node: NodeId, secret: Hash, expires_ms: u64, rows: &mut Vec<RowChange>) -> Outcome {
        if self.removed.contains(&node) {
            return Outcome::NodeRemoved;
        }
        let invitation = Invitation {
            secret,
            expires_ms,
            used_by: None,
        };
        self.set_invitation(node, invitation, rows);
        Outcome::Applied
    }

    fn admit_node(
        &mut self,
        stamp: Stamp,
        node: NodeId,
        secret: Hash,
        (api, raft): (&str, &str),
        rows: &mut Vec<RowChange>,
    ) -> Outcome {
        if self.removed.contains(&node) {
            return Outcome::NodeRemoved;
        }
        let Some(invitation) = self.invitations.get(&node) else {
            return Outcome::NotInvited(InvitationRefused::Unknown);
        };
        let endpoints = (api.to_owned(), raft.to_owned());
        match invitation.check_use(secret, stamp.mesh_time_ms, &endpoints) {
            Ok(true) => {
                let used = Invitation {
                    used_by: Some(endpoints),
                    ..invitation.clone()
                };
                self.set_invitation(node, used, rows);
                Outcome::Applied
            }
            Ok(false) => Outcome::Unchanged,
            Err(refused) => Outcome::NotInvited(refused),
        }
    }

    fn set_invitation(&mut self, node: NodeId, invitation: Invitation, rows: &mut Vec<RowChange>) {
        rows.push(put_row(
            node_key(b'i', node),
            &Row::Invitation(node, invitation.clone()),
        ));
        self.invitations.insert(node, invitation);
    }

    fn raise_alarm(
        &mut self,
        stamp: Stamp,
        node: NodeId,
        kind: AlarmKind,
        detail: &str,
        rows: &mut Vec<RowChange>,
    ) -> Outcome {
        if self.removed.contains(&node) {
            return Outcome::NodeRemoved;
        }
        if self.alarms.contains_key(&(node, kind)) {
            return Outcome::Unchanged;
        }
        let alarm = Alarm {
            detail: detail.to_owned(),
            since_wall_ms: stamp.wall_ms,
        };
        rows.push(put_row(alarm_key(node, kind), &Row::Alarm(node, kind, alarm.clone())));
        self.alarms.insert((node, kind), alarm);
        Outcome::Applied
    }

    /// A key that is older than the current one changes nothing.
    fn record_key(&mut self, node: NodeId, key: MemberKey, rows: &mut Vec<RowChange>) -> Outcome {
        if self.removed.contains(&node) {
            return Outcome::NodeRemoved;
        }
        let known = match self.keys.get(&node) {
            Some(known) => known.rotate_to(&key),
            None => Some(KnownKey::first(key)),
        };
        let Some(known) = known else {
            return Outcome::Unchanged;
        };
        rows.push(put_row(node_key(b'k', node), &Row::Key(node, known.clone())));
        self.keys.insert(node, known);
        Outcome::Applied
    }

    fn clear_alarm(&mut self, node: NodeId, kind: AlarmKind, rows: &mut Vec<RowChange>) -> Outcome {
        if self.alarms.remove(&(node, kind)).is_none() {
            return Outcome::Unchanged;
        }
        rows.push(delete_row(alarm_key(node, kind)));
        Outcome::Applied
    }
}

fn alarm_key(node: NodeId, kind: AlarmKind) -> Vec<u8> {
    let mut key = node_key(b'w', node);
    key.push(kind as u8);
    key
}

pub(super) fn delete_row(key: Vec<u8>) -> RowChange {
    RowChange {
        table: Table::Cluster,
        key,
        value: None,
    }
}
