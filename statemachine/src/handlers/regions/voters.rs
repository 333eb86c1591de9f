//! `replication.change_voters` and `replication.settle_voters`: the two steps of joint consensus.

use super::{LEVEL, check_unchanged, clone_topology, put_topology, topology_target};
use crate::{
    ChangeVoters, Effects, Event, Handler, Rejection, SettleVoters, View,
    record::{Kind, Topology, VoterVersion},
};

impl Handler for ChangeVoters {
    fn action(&self) -> &'static str {
        "replication.change_voters"
    }

    fn target(&self) -> Option<(Kind, String)> {
        Some(topology_target())
    }

    fn min_feature_level(&self) -> u32 {
        LEVEL
    }

    fn validate(&self, view: &View<'_>) -> Result<Effects, Rejection> {
        let mut topology = clone_topology(view)?;
        check_version(&topology, self.version)?;
        if self.next != view.mesh.wanted_voters() {
            return Err(Rejection::outdated(
                "the wanted set of voters",
                "different",
                "the proposed set",
            ));
        }
        if topology.voters.sets().last() == Some(&self.next) {
            return Ok(Effects::unchanged());
        }
        // Fencing stays manual until the first set is settled, so that set can still be replaced.
        if topology.voters.next.is_some() && !topology.voters.current.is_empty() {
            return Err(Rejection::outdated("the last change of voters", "running", "settled"));
        }
        topology.voters.next = Some(self.next.clone());
        Ok(put_voters(view, topology))
    }
}

impl Handler for SettleVoters {
    fn action(&self) -> &'static str {
        "replication.settle_voters"
    }

    fn target(&self) -> Option<(Kind, String)> {
        Some(topology_target())
    }

    fn min_feature_level(&self) -> u32 {
        LEVEL
    }

    fn validate(&self, view: &View<'_>) -> Result<Effects, Rejection> {
        let mut topology = clone_topology(view)?;
        check_version(&topology, self.version)?;
        let Some(next) = topology.voters.next.take() else {
            return Ok(Effects::unchanged());
        };
        topology.voters.current = next;
        Ok(put_voters(view, topology))
    }
}

pub(super) fn check_version(topology: &Topology, (term, revision): VoterVersion) -> Result<(), Rejection> {
    check_unchanged("the voters' term", topology.voters.version.0, term)?;
    check_unchanged("the voters' revision", topology.voters.version.1, revision)
}

fn put_voters(view: &View<'_>, mut topology: Topology) -> Effects {
    topology.voters.version = (view.mesh.term(), view.position.revision);
    let changed = Event::VotersChanged(topology.voters.clone());
    put_topology(view, topology).event(changed)
}
