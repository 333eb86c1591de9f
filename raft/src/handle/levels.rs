//! The feature levels that the members and the other clusters support, which bound the mesh's level.
//!
//! An operator's `mesh upgrade finalize` and the leader's own raise to [`FEATURE_LEVEL_MIN`] obey this one bound.

use statemachine::record::ClusterPhase;
use statemachine::{ClusterId, FEATURE_LEVEL_MIN, NodeId, Role};

use crate::handle::Handle;
use crate::state::view::View;

/// A member's last report of its release.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct MemberLevel {
    /// The member.
    pub node: NodeId,
    /// True for a read-only node. It counts like a voter, because it applies the same log.
    pub read_only: bool,
    /// Its version; empty if it has not reported.
    pub version: String,
    /// The highest level that it supports; 0 if it has not reported.
    pub level: u32,
}

/// The highest feature level of everyone who must be able to apply the mesh's history.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LevelSupport {
    /// The members of this cluster.
    pub members: Vec<MemberLevel>,
    /// The other enrolled clusters that are not in maintenance. One without contact counts with the mesh's level.
    pub clusters: Vec<(ClusterId, u32)>,
}

/// The reason why a mesh is still below [`FEATURE_LEVEL_MIN`], for an operator.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LevelWait {
    /// The mesh's level, and what the raise waits for.
    pub cause: String,
    /// The steps that end the wait.
    pub cure: String,
}

impl LevelSupport {
    /// Returns the highest level that all members and all other clusters support.
    pub fn possible(&self) -> u32 {
        let members = self.members.iter().map(|member| member.level);
        let clusters = self.clusters.iter().map(|(_, level)| *level);
        members.chain(clusters).min().unwrap_or_default()
    }

    /// Returns the highest level that any member supports.
    pub fn highest(&self) -> u32 {
        let levels = self.members.iter().map(|member| member.level);
        levels.max().unwrap_or_default()
    }

    /// Describes each member and cluster that is not known to support the level `wanted`.
    pub fn blockers(&self, wanted: u32) -> Vec<String> {
        let members = self.members.iter().filter(|member| member.level < wanted.max(1));
        let members = members.map(|member| member.describe_as_blocker(self.highest()));

        let clusters = self.clusters.iter().filter(|(_, level)| *level < wanted);
        let clusters = clusters.map(|(cluster, level)| {
            format!("cluster {cluster} is only known to support feature level {level}; upgrade it, or restore contact")
        });
        members.chain(clusters).collect()
    }
}

impl MemberLevel {
    fn describe_as_blocker(&self, highest: u32) -> String {
        let Self { node, version, .. } = self;
        let why = match self.level {
            0 => "has not reported its version yet".to_owned(),
            level => format!("runs {version}, which goes up to feature level {level}; others go up to {highest}"),
        };
        match self.read_only {
            true => format!("read-only node {node} {why} (upgrade and start it, or remove it)"),
            false => format!("node {node} {why}"),
        }
    }
}

impl Handle {
    /// Returns the supported levels. `reported` has those of the clusters in contact, which only the leader knows.
    pub fn level_support(&self, view: &View, reported: &[(ClusterId, u32)]) -> LevelSupport {
        let (state, mesh) = (view.state(), &view.state().mesh);
        let members = self.status().members.into_iter().map(|member| {
            let facts = state.cluster.node(member.node);
            MemberLevel {
                node: member.node,
                read_only: member.read_only,
                version: facts.map(|facts| facts.version.clone()).unwrap_or_default(),
                level: facts.map_or(0, |facts| facts.feature_level),
            }
        });

        let others = mesh.clusters_after(None).filter(|cluster| {
            cluster.id != self.identity().cluster
                && cluster.state != ClusterPhase::Maintenance
                && mesh.enrolled(&cluster.id).is_some()
        });
        let clusters = others.map(|cluster| {
            let found = reported.iter().find(|(id, _)| *id == cluster.id).cloned();
            found.unwrap_or_else(|| (cluster.id.clone(), mesh.feature_level()))
        });

        LevelSupport {
            members: members.collect(),
            clusters: clusters.collect(),
        }
    }

    /// Explains, as far as this node knows, why the mesh of `view` has not reached [`FEATURE_LEVEL_MIN`].
    ///
    /// `reported` is as in [`Handle::level_support`].
    pub fn level_wait(&self, view: &View, reported: &[(ClusterId, u32)]) -> LevelWait {
        let (status, is_active) = (self.status(), view.state().role() == Role::Active);
        let mut support = self.level_support(view, reported);
        // To any other node, the other clusters would only seem to be out of contact.
        if !(status.is_leader() && is_active) {
            support.clusters.clear();
        }

        let blockers = support.blockers(FEATURE_LEVEL_MIN);
        // A release whose highest level is this one's minimum still serves at lower levels.
        let older_leader = support.members.iter().find(|member| {
            member.level == FEATURE_LEVEL_MIN && status.leader.as_ref().is_some_and(|leader| leader.node == member.node)
        });
        let (why, cure) = if !blockers.is_empty() {
            let cure = "start this release on every node. Remove a node that is lost for good with `mesh members remove \
                        ID`. For a lost region, save `mesh clusters get ID -o yaml` in a file, set its `state` to \
                        MAINTENANCE, and run `mesh clusters apply -f FILE`";
            (blockers.join("; "), cure.to_owned())
        } else if !is_active {
            let why = "this cluster is not active, and gets the level from the active one";
            let cure =
                "upgrade the active cluster, or promote this one if there is none: see `mesh replication status`";
            (why.to_owned(), cure.to_owned())
        } else if let Some(MemberLevel { node, version, .. }) = older_leader {
            (
                format!("node {node} leads and runs {version}, which does not raise the level by itself"),
                format!("run `mesh upgrade finalize --to {FEATURE_LEVEL_MIN}`, or upgrade node {node} too"),
            )
        } else {
            let cure =
                "if this lasts, `mesh upgrade status` and `mesh replication status` show what the leader waits for";
            ("the leader has not raised it yet".to_owned(), cure.to_owned())
        };

        let level = view.state().mesh.feature_level();
        LevelWait {
            cause: format!(
                "the mesh is at feature level {level}, and this release needs level {FEATURE_LEVEL_MIN}: {why}"
            ),
            cure,
        }
    }
}
