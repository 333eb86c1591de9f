//! The cluster partition: state that is local to one Raft group and never replicated to other clusters. Its changes
//! take no mesh revisions.

use std::sync::Arc;

use imbl::{OrdMap, OrdSet};
use serde::{Deserialize, Serialize};

mod alarm;
mod apply;
mod command;
mod fencing;
mod invitation;
mod key;
mod note;

use self::note::RecentNotes;
pub use self::{
    alarm::{Alarm, AlarmKind},
    command::Command,
    fencing::{Fence, FenceCause, Vote},
    invitation::{Invitation, InvitationRefused},
    key::{KnownKey, MemberKey},
    note::{ENDORSEMENT_TTL_MS, Note, NoteKind, REFUSAL_NOTES_PER_HOUR},
};

use crate::{
    ClusterId, Hash, NodeId, audit,
    codec::{self, Format},
    rows::{RowChange, Table},
};

/// A node's description of itself.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeFacts {
    /// `https://host:port`
    pub api: String,
    /// `host:port`
    pub raft: String,
    /// The node's software version.
    pub version: String,
    /// The highest feature level that the node supports.
    pub feature_level: u32,
    /// The incarnation of the node's data directory.
    pub incarnation: Incarnation,
}

/// Identifies one process start on a data directory. Used to detect restored copies and recreated directories.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Incarnation {
    /// Random id of the directory. A wiped and recreated directory gets a new one.
    pub directory: u128,
    /// Number of process starts on the directory. A restored old copy has a smaller number.
    pub boots: u64,
    /// Random number drawn by the process. It distinguishes a copy that was started as often as its original.
    pub life: u64,
}

/// The reason why an incarnation cannot succeed the one that the cluster knows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StaleIncarnation {
    /// The directory is an old copy with fewer process starts.
    Older,
    /// The directory is an old copy that has since reached the same number of process starts.
    Forked,
    /// The directory is a different one, and it was not empty.
    Foreign,
}

impl Incarnation {
    /// Checks that the incarnation `presented` may succeed this one. `is_new` means that the process started on an
    /// empty directory, which holds no data that could be mistaken for the node's earlier state.
    ///
    /// Directory id 0 means that the node reports no incarnation. Such a node is accepted.
    ///
    /// # Errors
    /// The directory is an old copy, or belongs to another node.
    pub fn check_successor(&self, presented: &Self, is_new: bool) -> Result<(), StaleIncarnation> {
        if self.directory == 0 || presented.directory == 0 {
            return Ok(());
        }
        if self.directory != presented.directory {
            return if is_new { Ok(()) } else { Err(StaleIncarnation::Foreign) };
        }
        match presented.boots.cmp(&self.boots) {
            std::cmp::Ordering::Less => Err(StaleIncarnation::Older),
            std::cmp::Ordering::Equal if presented.life != self.life => Err(StaleIncarnation::Forked),
            std::cmp::Ordering::Equal | std::cmp::Ordering::Greater => Ok(()),
        }
    }
}

/// The result of a cluster command.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Outcome {
    /// The change was applied.
    Applied,
    /// The command changed nothing.
    Unchanged,
    /// The node was removed, so no data is stored for it.
    NodeRemoved,
    /// The invitation is invalid.
    NotInvited(InvitationRefused),
}

/// The cluster partition. Cheap to clone.
#[derive(Debug, Default, Clone)]
pub struct ClusterState {
    pub(crate) cluster: Option<ClusterId>,
    pub(crate) nodes: OrdMap<NodeId, NodeFacts>,
    pub(crate) removed: OrdSet<NodeId>,
    pub(crate) read_only: OrdSet<NodeId>,
    pub(crate) invitations: OrdMap<NodeId, Invitation>,
    pub(crate) alarms: OrdMap<(NodeId, AlarmKind), Alarm>,
    pub(crate) keys: OrdMap<NodeId, KnownKey>,
    pub(crate) fence: Option<Fence>,
    pub(crate) vote: Option<Vote>,
    pub(crate) notes: Arc<RecentNotes>,
    pub(crate) chain: Hash,
    pub(crate) sequence: u64,
}

#[derive(Serialize, Deserialize)]
enum Row {
    Cluster(ClusterId),
    Node(NodeId, NodeFacts),
    Removed(NodeId),
    Invitation(NodeId, Invitation),
    Alarm(NodeId, AlarmKind, Alarm),
    /// One entry of the partition's own audit chain.
    Audit(Command, Hash),
    Key(NodeId, KnownKey),
    Fence(Fence),
    Vote(Vote),
    Notes(Arc<RecentNotes>),
    ReadOnly(NodeId),
}

impl ClusterState {
    /// Returns the cluster's id, once a node has described itself.
    #[must_use]
    pub fn cluster(&self) -> Option<&ClusterId> {
        self.cluster.as_ref()
    }

    /// Returns every node's description of itself.
    pub fn nodes(&self) -> impl Iterator<Item = (NodeId, &NodeFacts)> {
        self.nodes.iter().map(|(node, facts)| (*node, facts))
    }

    /// Returns one node's description of itself.
    #[must_use]
    pub fn node(&self, node: NodeId) -> Option<&NodeFacts> {
        self.nodes.get(&node)
    }

    /// Returns true if the node was permanently removed.
    #[must_use]
    pub fn is_removed(&self, node: NodeId) -> bool {
        self.removed.contains(&node)
    }

    /// Returns the permanently removed nodes.
    pub fn removed(&self) -> impl Iterator<Item = NodeId> {
        self.removed.iter().copied()
    }

    /// Returns true if the node must not be promoted. It need not be a member yet.
    #[must_use]
    pub fn is_read_only(&self, node: NodeId) -> bool {
        self.read_only.contains(&node)
    }

    /// Returns the invitations, both unused and used.
    pub fn invitations(&self) -> impl Iterator<Item = (NodeId, &Invitation)> {
        self.invitations.iter().map(|(node, invitation)| (*node, invitation))
    }

    /// Returns the active alarms, ordered by node.
    pub fn alarms(&self) -> impl Iterator<Item = (NodeId, AlarmKind, &Alarm)> {
        self.alarms.iter().map(|((node, kind), alarm)| (*node, *kind, alarm))
    }

    /// Returns true if the alarm is active.
    #[must_use]
    pub fn has_alarm(&self, node: NodeId, kind: AlarmKind) -> bool {
        self.alarms.contains_key(&(node, kind))
    }

    /// Returns the key that a member authenticates with, once it has reported one.
    #[must_use]
    pub fn key(&self, node: NodeId) -> Option<&KnownKey> {
        self.keys.get(&node)
    }

    /// Returns the current key of every member.
    pub fn keys(&self) -> impl Iterator<Item = (NodeId, &MemberKey)> {
        self.keys.iter().map(|(node, key)| (*node, &key.current))
    }

    /// Returns true if a member may authenticate with this key, because no other key has replaced it. A simulated node
    /// presents no key.
    #[must_use]
    pub fn accepts_key(&self, node: NodeId, presented: Option<MemberKey>) -> bool {
        let current = self.keys.get(&node);
        current
            .zip(presented)
            .is_none_or(|(current, presented)| current.accepts(&presented))
    }

    /// Returns the head hash and the length of the partition's audit chain.
    #[must_use]
    pub fn audit_head(&self) -> (Hash, u64) {
        (self.chain, self.sequence)
    }

    /// Extends the partition's own audit chain.
    fn append_audit(&mut self, command: &Command, rows: &mut Vec<RowChange>) {
        self.chain = audit::extend(self.chain, &codec::encode(Format::Cluster, command));
        self.sequence += 1;
        rows.push(put_row(
            audit_key(self.sequence),
            &Row::Audit(command.clone(), self.chain),
        ));
    }

    /// Loads a stored row at startup.
    ///
    /// `replayed` accumulates the state that the audit entries alone produce, for [`ClusterState::matches_replay`].
    pub(crate) fn load(&mut self, value: &[u8], replayed: &mut Self) -> Result<(), codec::Error> {
        match codec::decode::<Row>(Format::Cluster, value)? {
            Row::Cluster(cluster) => self.cluster = Some(cluster),
            Row::Node(node, facts) => {
                self.nodes.insert(node, facts);
            }
            Row::Removed(node) => {
                self.removed.insert(node);
            }
            Row::Invitation(node, invitation) => {
                self.invitations.insert(node, invitation);
            }
            Row::Alarm(node, kind, alarm) => {
                self.alarms.insert((node, kind), alarm);
            }
            Row::Key(node, key) => {
                self.keys.insert(node, key);
            }
            Row::Fence(fence) => self.fence = Some(fence),
            Row::Vote(vote) => self.vote = Some(vote),
            Row::Notes(notes) => self.notes = notes,
            Row::ReadOnly(node) => {
                self.read_only.insert(node);
            }
            Row::Audit(command, _) => {
                replayed.apply(&command, &mut Vec::new());
            }
        }
        Ok(())
    }

    /// Returns true if the stored rows equal the result of replaying the stored audit entries. The partition has no
    /// digest, but its chain covers every change.
    pub(crate) fn matches_replay(&self, replayed: &Self) -> bool {
        let Self {
            cluster,
            nodes,
            removed,
            read_only,
            invitations,
            alarms,
            keys,
            fence,
            vote,
            notes,
            chain,
            sequence,
        } = self;
        *cluster == replayed.cluster
            && *nodes == replayed.nodes
            && *removed == replayed.removed
            && *read_only == replayed.read_only
            && *invitations == replayed.invitations
            && *alarms == replayed.alarms
            && *keys == replayed.keys
            && *fence == replayed.fence
            && *vote == replayed.vote
            && *notes == replayed.notes
            && *chain == replayed.chain
            && *sequence == replayed.sequence
    }
}

/// Returns the key in [`Table::Cluster`] of an entry of the partition's audit chain. Sequence numbers start at 1.
#[must_use]
pub fn audit_key(sequence: u64) -> Vec<u8> {
    let mut key = vec![b'a'];
    key.extend_from_slice(&sequence.to_be_bytes());
    key
}

/// Returns the chain's hash after the entry in a row of [`audit_key`].
///
/// # Errors
/// The row does not decode.
pub fn audit_hash(value: &[u8]) -> Result<Option<Hash>, codec::Error> {
    Ok(audit_entry(value)?.map(|(_, hash)| hash))
}

/// Returns the command in a row of [`audit_key`], with the chain's hash after it.
///
/// # Errors
/// The row does not decode.
pub fn audit_entry(value: &[u8]) -> Result<Option<(Command, Hash)>, codec::Error> {
    Ok(match codec::decode::<Row>(Format::Cluster, value)? {
        Row::Audit(command, hash) => Some((command, hash)),
        Row::Cluster(_)
        | Row::Node(..)
        | Row::Removed(_)
        | Row::Invitation(..)
        | Row::Alarm(..)
        | Row::Key(..)
        | Row::Fence(_)
        | Row::Vote(_)
        | Row::Notes(_)
        | Row::ReadOnly(_) => None,
    })
}

fn node_key(prefix: u8, node: NodeId) -> Vec<u8> {
    let mut key = vec![prefix];
    key.extend_from_slice(&node.0.to_be_bytes());
    key
}

fn put_row(key: Vec<u8>, row: &Row) -> RowChange {
    RowChange {
        table: Table::Cluster,
        key,
        value: Some(codec::encode(Format::Cluster, row)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn incarnation_check_rejects_copies_and_foreign_directories() {
        let life = |directory, boots, life| Incarnation { directory, boots, life };
        let known = life(7, 3, 30);
        for (shown, new, verdict) in [
            (life(7, 3, 30), false, Ok(())),
            (life(7, 4, 40), false, Ok(())),
            (life(7, 2, 20), false, Err(StaleIncarnation::Older)),
            (life(7, 3, 31), false, Err(StaleIncarnation::Forked)),
            (life(8, 9, 90), false, Err(StaleIncarnation::Foreign)),
            (life(8, 1, 90), true, Ok(())),
            (life(0, 0, 0), false, Ok(())),
        ] {
            assert_eq!(known.check_successor(&shown, new), verdict, "{shown:?}, new: {new}");
        }
        assert_eq!(Incarnation::default().check_successor(&known, false), Ok(()));
    }
}
