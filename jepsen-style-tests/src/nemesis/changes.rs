//! An operator's changes: transfers of leadership, changes of membership, and the rolling upgrade.

use harness::{Signal, wait_for, wait_until};
use proto::v1::TransferLeadershipRequest;
use rand::seq::SliceRandom as _;

use super::{DEADLINE, Nemesis};
use crate::{Error, Result, testbed::NODE};

impl Nemesis<'_> {
    pub(super) fn transfer(&mut self, to: u64) -> Result<String> {
        self.strike(format!("node {to}"));
        Ok(format!("it led term {}", self.make_leader(to)?))
    }

    /// Adds a node, promotes it, makes it the leader, and removes it.
    pub(super) fn join_and_leave(&mut self) -> Result<String> {
        // The id of a removed node cannot be used again.
        let node = (self.setup.cluster.nodes().len() + self.faults.len()) as u64;
        match self.testbed.joiner_slot() {
            Some(slot) => self.testbed.mesh_mut().new_node_in_slot(node, slot)?,
            None => self.testbed.mesh_mut().new_node(node)?,
        };
        self.strike(format!("node {node}"));
        // `mesh` runs in this directory.
        let token = self.testbed.mesh().scratch().join(format!("token-{node}"));
        self.retry(0, &format!("members invite {node} --out token-{node}"))?;
        self.testbed.mesh_mut().join(node, &token)?;
        self.retry(0, &format!("members promote {node}"))?;
        let term = self.make_leader(node)?;
        self.linger(1_000);
        self.retry(0, &format!("members remove {node} --yes"))?;
        self.testbed.mesh_mut().wait_for_exit(node, DEADLINE)?;
        self.testbed.mesh_mut().remove_node(node)?;
        Ok(format!("it led term {term}, was removed, and stopped itself"))
    }

    /// Replaces each released node under load, and finalizes. Both versions lead the mixed cluster.
    pub(super) fn upgrade(&mut self) -> Result<String> {
        let mut nodes = self.testbed.mesh().ids();
        nodes.shuffle(&mut self.rng);
        let (first, last) = (nodes[0], nodes[nodes.len() - 1]);
        let before = wait_for(DEADLINE, "the status of a released node", || self.status(first))?;
        let probe = self.probe()?;
        self.strike(format!("nodes {nodes:?}"));
        for node in nodes {
            self.testbed.mesh_mut().signal(node, Signal::TERM)?;
            self.testbed.mesh_mut().wait_for_exit(node, DEADLINE)?;
            self.testbed.start_node(node, NODE)?;
            self.wait_recovered()?;
            for leader in [node, last] {
                self.make_leader(leader)?;
                self.write_among(&self.setup.cluster, &probe)?;
            }
        }
        self.retry(0, "upgrade finalize --yes")?;
        self.wait_recovered()?;
        let after = wait_for(DEADLINE, "the status of an upgraded node", || self.status(first))?;
        let [before, after] =
            [before, after].map(|status| format!("{} at feature level {}", status.node_version, status.feature_level));
        match before == after {
            true => Err(Error::NoEffect(format!("the mesh already ran {before}"))),
            false => Ok(format!("{before} became {after}")),
        }
    }

    /// Transfers leadership to a node, unless it leads. Returns its term.
    fn make_leader(&self, to: u64) -> Result<u64> {
        let request = TransferLeadershipRequest {
            to,
            reason: "a test".to_owned(),
            ..Default::default()
        };
        let (mut term, mut refusal) = (0, String::new());
        let leads = wait_until(DEADLINE, &format!("node {to} to lead"), || {
            let status = self.status(self.nodes_but(to)[0]).unwrap_or_default();
            term = status.term;
            let leads = status.leader.is_some_and(|leader| leader.id == to);
            // The leader refuses while the node lags.
            if !leads
                && let Err(error) = self
                    .setup
                    .runtime
                    .block_on(self.client.transfer_leadership(request.clone()))
            {
                refusal = error.to_string();
            }
            leads
        });
        leads.map_err(|error| harness::Error::new(format!("{error}; last refusal: {refusal}")))?;
        Ok(term)
    }
}
