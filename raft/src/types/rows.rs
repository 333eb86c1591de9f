//! Encodings of log ids, votes and memberships on disk and on the wire.

use openraft::vote::RaftLeaderId;
use serde::{Deserialize, Deserializer, Serialize};

use super::ids::{Endpoint, LogId, Membership, StoredMembership, Vote, log_id};

/// Maximum term, log index or node id. Leaves room to increment without overflow.
pub(crate) const NUMBER_MAX: u64 = 1 << 62;

/// Rejects numbers above [`NUMBER_MAX`].
fn bounded<'de, D: Deserializer<'de>>(from: D) -> Result<u64, D::Error> {
    let number = u64::deserialize(from)?;
    if number > NUMBER_MAX {
        return Err(serde::de::Error::custom(format!(
            "{number} is out of range for a term, index or node id"
        )));
    }
    Ok(number)
}

/// A log id as it is written to disk and wire.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct LogIdRow {
    #[serde(deserialize_with = "bounded")]
    pub term: u64,
    #[serde(deserialize_with = "bounded")]
    pub index: u64,
}

impl From<LogId> for LogIdRow {
    fn from(id: LogId) -> Self {
        Self {
            term: *id.leader_id,
            index: id.index,
        }
    }
}

impl From<LogIdRow> for LogId {
    fn from(row: LogIdRow) -> Self {
        log_id(row.term, row.index)
    }
}

/// A vote as it is written to disk and wire.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct VoteRow {
    #[serde(deserialize_with = "bounded")]
    pub term: u64,
    #[serde(deserialize_with = "bounded")]
    pub node: u64,
    pub committed: bool,
}

impl From<&Vote> for VoteRow {
    fn from(vote: &Vote) -> Self {
        Self {
            term: vote.leader_id.term(),
            node: *vote.leader_id.node_id(),
            committed: vote.committed,
        }
    }
}

impl From<VoteRow> for Vote {
    fn from(row: VoteRow) -> Self {
        if row.committed {
            Self::new_committed(row.term, row.node)
        } else {
            Self::new(row.term, row.node)
        }
    }
}

/// A membership as it is written to disk and wire.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct MembershipRow {
    /// Sets of voters: one, or two during a change.
    pub configs: Vec<Vec<u64>>,
    /// Every member, learners included.
    pub nodes: Vec<(u64, Endpoint)>,
}

impl From<&Membership> for MembershipRow {
    fn from(membership: &Membership) -> Self {
        let configs = membership.get_joint_config().iter();
        Self {
            configs: configs.map(|set| set.iter().copied().collect()).collect(),
            nodes: membership.nodes().map(|(id, node)| (*id, node.clone())).collect(),
        }
    }
}

impl TryFrom<MembershipRow> for Membership {
    type Error = String;

    fn try_from(row: MembershipRow) -> Result<Self, String> {
        if row.configs.is_empty() && row.nodes.is_empty() {
            return Ok(Self::default());
        }
        let configs = row.configs.into_iter().map(|set| set.into_iter().collect()).collect();
        let nodes: std::collections::BTreeMap<_, _> = row.nodes.into_iter().collect();
        Self::new(configs, nodes).map_err(|e| format!("not a membership: {e}"))
    }
}

/// A membership and the log id that set it, as written to disk and wire.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct StoredMembershipRow {
    pub log_id: Option<LogIdRow>,
    pub membership: MembershipRow,
}

impl From<&StoredMembership> for StoredMembershipRow {
    fn from(stored: &StoredMembership) -> Self {
        Self {
            log_id: stored.log_id().map(Into::into),
            membership: stored.membership().into(),
        }
    }
}

impl TryFrom<StoredMembershipRow> for StoredMembership {
    type Error = String;

    fn try_from(row: StoredMembershipRow) -> Result<Self, String> {
        Ok(Self::new(row.log_id.map(Into::into), row.membership.try_into()?))
    }
}
