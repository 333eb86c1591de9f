//! The parts of `mesh replication status` that come from the latest probes. It makes no call.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use proto::v1::replication_status::Witness;
use statemachine::record::{self, ClusterPhase, Voter};
use statemachine::{ClusterId, Revision, Role, State};

use super::Failover;
use super::emergency::{Authority, SILENCE};
use crate::fencing::{Denial, Session, has_majority, is_recovered, voter_config};

/// Fencing, as one node sees it.
#[derive(Debug, Default)]
pub(crate) struct Status {
    /// The reason why a configured lease is not in force or not held.
    pub fencing_note: String,
    pub witness: Option<Witness>,
    /// For each cluster that is not the active one: true if it can take over, and the reason.
    pub takeover: BTreeMap<ClusterId, (bool, String)>,
    /// The other clusters that report being active without a lease.
    pub unleased: BTreeSet<Voter>,
    pub emergency: Emergency,
    /// True if this cluster is in contact with enough voters to obtain the lease.
    pub reaches_majority: bool,
    /// The active cluster's revision as the voters know it. They are asked only while automatic failover is set.
    pub named: Option<Revision>,
}

/// The prospect of an emergency promotion of this cluster, if no other one responds as serving.
#[derive(Debug, Default)]
pub(crate) enum Emergency {
    /// It is refused, because a voter still renews another cluster's lease.
    ActiveIsHeard { voter: Voter, active: ClusterId },
    /// It is accepted, and no other cluster can take writes afterwards.
    Fenced,
    /// It is accepted, but another cluster may take writes too.
    Unfenced,
    /// It needs `--fencing manual`.
    #[default]
    NeedsOverride,
}

/// A leader's view of fencing at one instant.
struct Observer<'a> {
    failover: &'a Failover,
    session: &'a Session,
    state: &'a State,
    now: Duration,
}

impl Failover {
    pub fn status(&self) -> Status {
        let named = self.named_revision(self.ctx.raft.view().state());
        let status = self.fencing.read_session(|session, state, now| {
            Observer {
                failover: self,
                session,
                state,
                now,
            }
            .status(named)
        });
        status.unwrap_or_else(|| {
            let view = self.ctx.raft.view();
            let why = || "unknown: this cluster's leader does not respond".to_owned();
            Status {
                fencing_note: too_few_voters(view.state()).unwrap_or_default(),
                witness: view.state().mesh.witness().map(|address| Witness {
                    address: address.to_owned(),
                    last_contact: None,
                    why: why(),
                }),
                takeover: self
                    .candidates(view.state())
                    .map(|id| (id.clone(), (false, why())))
                    .collect(),
                ..Status::default()
            }
        })
    }

    /// Returns the feature level that each other cluster last reported.
    pub fn feature_levels(&self) -> Vec<(ClusterId, u32)> {
        let levels = self.fencing.read_session(|session, _, _| {
            let reports = session
                .contacts
                .values()
                .filter_map(|contact| contact.reply.as_ref()?.0.cluster.as_ref());
            reports
                .map(|report| (report.claim.cluster.clone(), report.level))
                .collect()
        });
        levels.unwrap_or_default()
    }

    fn candidates<'a>(&'a self, state: &'a State) -> impl Iterator<Item = &'a ClusterId> {
        let enrolled = state
            .mesh
            .topology()
            .into_iter()
            .flat_map(|topology| topology.clusters.keys());
        let fenced = (state.role() == Role::Fenced).then(|| self.ctx.cluster_id());
        enrolled
            .filter(|id| Some(*id) != state.mesh.active_cluster())
            .chain(fenced)
    }
}

fn too_few_voters(state: &State) -> Option<String> {
    let active = state.mesh.cluster(state.mesh.active_cluster()?)?;
    let is_short = active.spec.fencing == record::Fencing::Lease && state.mesh.wanted_voters().is_empty();
    is_short.then(|| "the lease is not in force: it needs a seeded passive cluster or a witness".to_owned())
}

impl Observer<'_> {
    fn status(&self, named: Option<Revision>) -> Status {
        let takeover = self.failover.candidates(self.state).map(|id| {
            let verdict = self
                .check_takeover(id)
                .map_or_else(|why| (false, why), |how| (true, how.to_owned()));
            (id.clone(), verdict)
        });
        let unleased = self
            .session
            .contacts
            .iter()
            .filter(|(_, contact)| contact.lacks_lease());
        Status {
            unleased: unleased.map(|(party, _)| party.clone()).collect(),
            fencing_note: self.fencing_note().unwrap_or_default(),
            witness: self.state.mesh.witness().map(|address| self.witness(address)),
            takeover: takeover.collect(),
            emergency: self.emergency(),
            reaches_majority: voter_config(self.state).sets().all(|set| self.has_majority(set)),
            named,
        }
    }

    /// Returns the reason why another voter does not take part.
    fn abstention_reason(&self, voter: &Voter) -> Option<String> {
        if *voter == self.failover.fencing.own_voter() {
            return None;
        }
        let error = self
            .session
            .contacts
            .get(voter)
            .and_then(|contact| contact.error.clone());
        error.or_else(|| match self.session.recent_reply(voter, self.now) {
            None => Some("no contact yet".to_owned()),
            Some(reply) if !reply.voter.informed => Some(Denial::Uninformed.to_string()),
            Some(reply) => reply
                .verdict
                .err()
                .filter(|_| self.state.role() == Role::Active)
                .map(|denial| denial.to_string()),
        })
    }

    fn has_majority(&self, voters: &BTreeSet<Voter>) -> bool {
        has_majority(voters, |voter| self.abstention_reason(voter).is_none())
    }

    /// Lists the reasons why these voters cannot vote, each preceded by a semicolon.
    fn abstention_reasons(&self, voters: &BTreeSet<Voter>) -> String {
        voters
            .iter()
            .filter_map(|voter| Some(format!("; {voter}: {}", self.abstention_reason(voter)?)))
            .collect()
    }

    fn witness(&self, address: &str) -> Witness {
        let voter = Voter::Witness(address.to_owned());
        let reply = self
            .session
            .contacts
            .get(&voter)
            .and_then(|contact| contact.reply.as_ref());
        let age_ms = reply.map(|(_, at)| self.now.saturating_sub(*at).as_millis() as u64);
        Witness {
            address: address.to_owned(),
            last_contact: age_ms
                .map(|age_ms| api_records::time(self.failover.ctx.clock.wall_ms().saturating_sub(age_ms))),
            why: self.abstention_reason(&voter).unwrap_or_default(),
        }
    }

    fn fencing_note(&self) -> Option<String> {
        let (voters, wanted) = (voter_config(self.state), self.state.mesh.wanted_voters());
        let (note, concerned) = if self.state.role() == Role::Active && !self.failover.ctx.raft.may_serve() {
            let note = if self.failover.fencing.cannot_commit() {
                "this cluster does not renew its lease, because its disks hang"
            } else if voters.current.is_empty() {
                "this cluster has reached no other since it started"
            } else {
                "this cluster holds no lease"
            };
            (note, self.failover.fencing.probe_targets())
        } else if voters.next.is_some() {
            ("the voters are changing", voters.sets().flatten().cloned().collect())
        } else if wanted == voters.current {
            return too_few_voters(self.state);
        } else if voters.is_empty() {
            (
                "the lease is not in force until a majority of its voters responds",
                wanted,
            )
        } else {
            ("the old voters stay until a majority of the new ones responds", wanted)
        };
        Some(format!("{note}{}", self.abstention_reasons(&concerned)))
    }

    /// Returns the way in which a cluster can take over, or the reason why it cannot.
    fn check_takeover(&self, id: &ClusterId) -> Result<&'static str, String> {
        let (mesh, fencing, voter) = (&self.state.mesh, &self.failover.fencing, Voter::Cluster(id.clone()));
        if self.is_in_maintenance(id) {
            return Err("in maintenance".to_owned());
        }
        let report_of = |party: &Voter| {
            let responds = self.session.contacts.get(party)?.error.is_none();
            self.session
                .recent_reply(party, self.now)?
                .cluster
                .clone()
                .filter(|_| responds)
        };
        let is_served = self
            .session
            .contacts
            .keys()
            .filter_map(report_of)
            .any(|report| report.serving);
        let report = match voter == fencing.own_voter() {
            true if !is_served => return self.check_emergency(),
            true => fencing.cluster_report(self.state),
            false => report_of(&voter).ok_or_else(|| self.abstention_reason(&voter).unwrap_or_default())?,
        };
        let progress = fencing
            .stream
            .progress(id)
            .filter(|_| self.state.role() == Role::Active);
        let lag_max = Duration::from_millis(mesh.settings().failover_lag_max_ms);
        if report.role == Role::Empty || mesh.enrolled(id).is_none_or(|enrolled| !enrolled.seeded) {
            Err("not seeded yet".to_owned())
        } else if report.role != Role::Passive {
            Err(format!("it is {}", report.role.as_str()))
        } else if !report.health.is_good() {
            Err(report.health.to_string())
        } else if let Some(progress) = progress.filter(|progress| progress.lag.time > lag_max) {
            Err(format!(
                "{} s behind, more than `failover.lag_max`",
                progress.lag.time.as_secs()
            ))
        } else if is_served || self.state.role() == Role::Active {
            Ok("by a planned failover")
        } else {
            Ok("may lose writes")
        }
    }

    fn is_in_maintenance(&self, id: &ClusterId) -> bool {
        let cluster = self.state.mesh.cluster(id);
        cluster.is_some_and(|cluster| cluster.state == ClusterPhase::Maintenance)
    }

    /// Returns a voter that has just renewed another cluster's lease, and that cluster.
    fn renewing_voter(&self) -> Option<(Voter, ClusterId)> {
        self.session.contacts.iter().find_map(|(voter, contact)| {
            let reply = self.session.recent_reply(voter, self.now)?;
            let (holder, age) = reply.voter.promise.clone().filter(|_| contact.error.is_none())?;
            // A cluster's promise to itself proves no contact.
            let is_rival = holder != *self.failover.ctx.cluster_id() && *voter != Voter::Cluster(holder.clone());
            (is_rival && age < SILENCE).then(|| (voter.clone(), holder))
        })
    }

    fn emergency(&self) -> Emergency {
        if let Some((voter, active)) = self.renewing_voter() {
            return Emergency::ActiveIsHeard { voter, active };
        }
        let (own, role) = (self.failover.ctx.cluster_id(), self.state.role());
        if role == Role::Active || self.is_in_maintenance(own) || self.check_emergency().is_err() {
            return Emergency::NeedsOverride;
        }
        // Each of two voters can promote itself alone. That is safe only if the other one believes that it is active.
        let has_handed_over = self.state.mesh.failover().is_some_and(|failover| failover.from == *own);
        match Authority::of(voter_config(self.state), &self.failover.fencing.own_voter()) {
            Authority::Voters(sets) if !sets.is_empty() || (role == Role::Passive && !has_handed_over) => {
                Emergency::Fenced
            }
            Authority::Voters(_) | Authority::ManualFencing | Authority::Override => Emergency::Unfenced,
        }
    }

    fn check_emergency(&self) -> Result<&'static str, String> {
        if let Some((voter, active)) = self.renewing_voter() {
            return Err(format!("{voter} still hears {active}"));
        }
        let (voters, ballot) = (voter_config(self.state), &self.session.elector.ballot);
        let only_manually = |why: &str| Err(format!("only with `--fencing manual`{why}"));
        if ballot.known.version > voters.version {
            return only_manually("; it has missed a change of voters or an epoch");
        }
        if let Authority::Voters(sets) = Authority::of(voters, &self.failover.fencing.own_voter()) {
            if is_recovered(self.state) && !ballot.informed {
                return only_manually(&self.abstention_reasons(&voters.current));
            }
            if let Some(set) = sets.iter().find(|set| !self.has_majority(set)) {
                return only_manually(&self.abstention_reasons(set));
            }
        }
        Ok("may lose writes")
    }
}
