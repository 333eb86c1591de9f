//! The checks before a planned failover, on the active cluster's leader. Apply checks the descriptors and approvals.

use std::ops::RangeInclusive;
use std::time::Duration;

use futures::future::join_all;
use raft::Error;
use statemachine::record::{ClusterPhase, OperationKind, Voter};
use statemachine::{ClusterId, MeshState, Rejection, Role, State};
use tokio::time::{Instant, sleep, timeout_at};

use super::Failover;
use super::assessment::{Assessment, Rule, format_count};
use crate::fencing::{PeerReach, RETRY_PAUSE, Validity, step_deadline, unexpected_response, voter_config};
use crate::stream::{CONTACT_TIMEOUT, Interruption, LinkState, Progress};
use crate::wire::fencing::{Credential, Readiness, Request, Response};

const CLOCKS_APART_MS_MAX: u64 = 1_000;
const CERTIFICATE_LEFT_S_MIN: u64 = 7 * 86_400;
const PEERS_REACHING_PERCENT_MIN: u64 = 95;
const OPERATIONS_LISTED_MAX: usize = 5;

const WAIT_HINT: &str = "wait until `mesh replication watch` shows {id} as passive and streaming";
const LINK_HINT: &str = "check the link with `mesh replication status --in-cluster {id}`";

const CONTACT: Rule = Rule {
    name: "the cluster is in contact",
    hint: LINK_HINT,
};
const DIGEST: Rule = Rule {
    name: "its digest equals the active cluster's",
    hint: WAIT_HINT,
};
const RESPONDS: Rule = Rule {
    name: "its leader responds",
    hint: "check its nodes with `mesh status --in-cluster {id}`",
};
const PASSIVE: Rule = Rule {
    name: "it is passive",
    hint: WAIT_HINT,
};
const NO_TAKEOVER: Rule = Rule {
    name: "it has not voted for a later epoch",
    hint: "retry in 10 s, when the active cluster has reclaimed the epoch",
};
pub(super) const HEALTH: Rule = Rule {
    name: "all its voters respond, without alarms",
    hint: RESPONDS.hint,
};
const DISK: Rule = Rule {
    name: "its free disk space is twice the state",
    hint: "free disk space on the nodes of {id}",
};
const LEVEL: Rule = Rule {
    name: "all its nodes support the feature level",
    hint: "upgrade the nodes of {id}",
};
const CLOCKS: Rule = Rule {
    name: "the wall clocks agree",
    hint: "synchronize the clocks of both regions",
};
const CERTIFICATE: Rule = Rule {
    name: "its leader's certificate does not expire soon",
    hint: "renew the node certificates of {id}",
};
const CALL_BACK: Rule = Rule {
    name: "it can call the active cluster",
    hint: LINK_HINT,
};
const CREDENTIAL: Rule = Rule {
    name: "it accepts the caller's credential",
    hint: "give the nodes of {id} the `[auth]` settings of the active cluster",
};
const PEERS: Rule = Rule {
    name: "the peers reach it",
    hint: "open the peers' route to the endpoints in `mesh clusters get {id}`",
};
const NO_SEEDING: Rule = Rule {
    name: "no cluster is being seeded",
    hint: "wait until `mesh replication watch` shows no seeding",
};

impl Failover {
    /// Checks a failover to `target`, or else to the ready passive cluster with the lowest priority number.
    pub async fn preflight(
        &self,
        target: Option<ClusterId>,
        credential: Option<Credential>,
        deadline: Instant,
    ) -> Result<Result<Assessment, Rejection>, Error> {
        let view = match self.ctx.raft.confirm_active(deadline).await? {
            Ok(view) => view,
            Err(rejection) => return Ok(Err(rejection)),
        };
        let mesh = &view.state().mesh;
        if let Some(running) = mesh.failover().cloned() {
            return Ok(Err(Rejection::FailoverInProgress {
                operation: running.operation,
                to: running.to,
            }));
        }
        match target {
            Some(cluster) if cluster == *self.ctx.cluster_id() => return Ok(Err(Rejection::AlreadyActive { cluster })),
            Some(cluster) if mesh.enrolled(&cluster).is_none() => {
                return Ok(Err(Rejection::ReplicationNotConfigured { cluster }));
            }
            Some(cluster) => return Ok(Ok(self.assess(&cluster, credential, deadline).await)),
            None => {}
        }
        let is_seeded = |id| mesh.enrolled(id).is_some_and(|enrolled| enrolled.seeded);
        let mut passives: Vec<_> = mesh.clusters_after(None).collect();
        passives.retain(|cluster| cluster.state == ClusterPhase::Passive && is_seeded(&cluster.id));
        passives.sort_by_key(|cluster| cluster.spec.priority);
        let mut checks = Vec::new();
        for cluster in passives {
            checks.push(self.assess(&cluster.id, credential.clone(), deadline));
        }
        let mut passed_over = Vec::new();
        for mut assessment in join_all(checks).await {
            let Some(refusal) = &assessment.refusal else {
                assessment.add_note(format!(
                    "{} takes over: it has the lowest priority number of the ready clusters",
                    assessment.to
                ));
                assessment.preview.notes.append(&mut passed_over);
                return Ok(Ok(assessment));
            };
            passed_over.push(refusal.detail());
        }
        let mut refused = Assessment::new(self.ctx.cluster_id(), mesh);
        refused.preview.notes = passed_over;
        refused.refusal = Some(Rejection::LastActiveCluster {
            cluster: self.ctx.cluster_id().clone(),
        });
        Ok(Ok(refused))
    }

    /// Runs all checks. Waits briefly for fresh contact, so that a failover can follow another one or an election.
    pub(super) async fn assess(&self, to: &ClusterId, credential: Option<Credential>, deadline: Instant) -> Assessment {
        let (stream, retry_deadline) = (&self.fencing.stream, deadline.min(step_deadline()));
        let mut acknowledged = stream.watch_progress();
        let streams = || {
            stream
                .progress(to)
                .is_some_and(|progress| progress.link == LinkState::Streaming && progress.digest_equal)
        };
        while !streams() && timeout_at(retry_deadline, acknowledged.changed()).await.is_ok() {}

        let view = self.ctx.raft.view();
        let mesh = &view.state().mesh;
        let mut assessment = Assessment::new(to, mesh);
        if check_stream(&mut assessment, mesh, stream.progress(to)) {
            match self.inspect(to, credential, retry_deadline, deadline).await {
                Ok((readiness, during_ms)) => {
                    check_state(&mut assessment, view.state(), &readiness);
                    check_machines(&mut assessment, &readiness, during_ms, self.fencing.host.state_bytes());
                }
                Err(why) => assessment.check_outcome(&RESPONDS, &Err(why)),
            }
        }
        check_peers(&mut assessment, self.fencing.host.peer_reach(to));
        let is_seeding = |id: &&ClusterId| {
            stream
                .progress(id)
                .is_some_and(|progress| progress.link == LinkState::Seeding)
        };
        let seeding = mesh
            .topology()
            .map_or(0, |topology| topology.clusters.keys().filter(is_seeding).count());
        assessment.check(&NO_SEEDING, seeding == 0, seeding, 0);
        note_consequences(&mut assessment, mesh);
        assessment
    }

    /// Returns the successor's readiness, with this node's wall clock before and after the call.
    async fn inspect(
        &self,
        to: &ClusterId,
        credential: Option<Credential>,
        retry_deadline: Instant,
        deadline: Instant,
    ) -> Result<(Box<Readiness>, RangeInclusive<u64>), String> {
        let party = Voter::Cluster(to.clone());
        loop {
            let (request, sent_ms) = (Request::Inspect(credential.clone()), self.ctx.clock.wall_ms());
            let response = self.fencing.call(&party, request, deadline.min(step_deadline())).await;
            let may_retry = Instant::now() + RETRY_PAUSE < retry_deadline;
            match response {
                // A cluster that was just seeded again lifts its fence after its next fetch.
                Ok(Response::Inspect(readiness)) if readiness.cluster.role == Role::Fenced && may_retry => {}
                Ok(Response::Inspect(readiness)) => return Ok((readiness, sent_ms..=self.ctx.clock.wall_ms())),
                Ok(Response::Probe(_) | Response::Reach { .. } | Response::Hearing(_) | Response::ReachesVoters(_)) => {
                    return Err(unexpected_response(&party));
                }
                Err(_) if may_retry => {}
                Err(why) => return Err(why),
            }
            sleep(RETRY_PAUSE).await;
        }
    }
}

/// Checks contact, digest and lag. Returns true if there is contact.
fn check_stream(assessment: &mut Assessment, mesh: &MeshState, progress: Option<Progress>) -> bool {
    let limit = format!("{} ms", CONTACT_TIMEOUT.as_millis());
    let cause = match progress.as_ref().and_then(|progress| progress.interruption.as_ref()) {
        Some(refused @ Interruption::Refused(_)) => format!(" ({refused})"),
        _ => String::new(),
    };
    let Some(progress) = progress.filter(|progress| progress.age < Duration::MAX) else {
        assessment.check(
            &CONTACT,
            false,
            format!("no contact{cause}"),
            format!("contact within {limit}"),
        );
        return false;
    };
    let in_contact = progress.age <= CONTACT_TIMEOUT;
    assessment.check(
        &CONTACT,
        in_contact,
        format!("{} ms of silence{cause}", progress.age.as_millis()),
        format!("at most {limit}"),
    );
    let interruption = progress
        .interruption
        .map_or_else(|| "not compared yet".to_owned(), |cause| cause.to_string());
    if in_contact {
        assessment.check_outcome(&DIGEST, &progress.digest_equal.then_some(()).ok_or(interruption));
    } else {
        assessment.skip(&DIGEST, "no contact");
    }
    let (lag_ms, limit_ms) = (
        progress.lag.time.as_millis() as u64,
        mesh.settings().failover_lag_max_ms,
    );
    let lagging = Rejection::ClusterLagging {
        cluster: assessment.to.clone(),
        lag_revisions: progress.lag.revisions,
        lag_ms,
        limit_ms,
    };
    assessment.check_or_reject("its lag is within `failover.lag_max`", lag_ms <= limit_ms, lagging);
    in_contact
}

fn check_state(assessment: &mut Assessment, state: &State, readiness: &Readiness) {
    let (cluster, level, epoch) = (&readiness.cluster, state.mesh.feature_level(), state.mesh.epoch());
    if cluster.role != Role::Passive {
        assessment.check(&PASSIVE, false, cluster.role.as_str(), Role::Passive.as_str());
    }
    if readiness.vote > epoch && !voter_config(state).is_empty() {
        assessment.check(&NO_TAKEOVER, false, readiness.vote, epoch);
    }
    assessment.check(
        &HEALTH,
        cluster.health.is_good(),
        cluster.health,
        "all voters and no alarms",
    );
    assessment.check(&LEVEL, cluster.level >= level, cluster.level, level);
    assessment.check_outcome(&CALL_BACK, &readiness.call_back);
    match &readiness.credential {
        Some(outcome) => assessment.check_outcome(&CREDENTIAL, outcome),
        None => assessment.skip(&CREDENTIAL, "another cluster cannot check this kind of credential"),
    }
}

fn check_machines(
    assessment: &mut Assessment,
    readiness: &Readiness,
    during_ms: RangeInclusive<u64>,
    state_bytes: Option<u64>,
) {
    match readiness
        .free_bytes
        .zip(state_bytes.map(|bytes| bytes.saturating_mul(2)))
    {
        Some((free, needed)) => assessment.check(
            &DISK,
            free >= needed,
            format!("{} MiB", free >> 20),
            format!("{} MiB", needed.div_ceil(1 << 20)),
        ),
        None => assessment.skip(&DISK, "not measured yet"),
    }
    let wall_ms = readiness.wall_ms;
    let skew_ms = during_ms
        .start()
        .saturating_sub(wall_ms)
        .max(wall_ms.saturating_sub(*during_ms.end()));
    assessment.check(
        &CLOCKS,
        skew_ms <= CLOCKS_APART_MS_MAX,
        format!("{skew_ms} ms apart"),
        format!("{CLOCKS_APART_MS_MAX} ms"),
    );
    let Some(Validity {
        not_before_s,
        not_after_s,
    }) = readiness.certificate
    else {
        return assessment.skip(&CERTIFICATE, "it has no certificate");
    };
    // Short-lived certificates never have seven days left. They fail once their renewal is overdue.
    let needed_s = CERTIFICATE_LEFT_S_MIN.min(not_after_s.saturating_sub(not_before_s) / 4);
    let left_s = not_after_s.saturating_sub(wall_ms / 1000);
    let span = |seconds: u64| {
        if seconds >= 86_400 {
            format_count(seconds / 86_400, "day")
        } else {
            format_count(seconds / 60, "minute")
        }
    };
    assessment.check(
        &CERTIFICATE,
        left_s >= needed_s,
        format!("{} left", span(left_s)),
        span(needed_s),
    );
}

fn check_peers(assessment: &mut Assessment, reach: PeerReach) {
    let PeerReach {
        reachable,
        unreachable,
        unknown,
    } = reach;
    match reachable + unreachable {
        0 => assessment.skip(&PEERS, "no peer reports on it"),
        reporting => {
            let passed = reachable * 100 >= reporting * PEERS_REACHING_PERCENT_MIN;
            assessment.check(
                &PEERS,
                passed,
                format!("{reachable} of {reporting}"),
                format!("{PEERS_REACHING_PERCENT_MIN} %"),
            );
        }
    }
    if unknown > 0 {
        assessment.add_note(format!(
            "{} did not report whether {} is reachable",
            format_count(unknown, "peer"),
            assessment.to
        ));
    }
}

fn note_consequences(assessment: &mut Assessment, mesh: &MeshState) {
    let to = assessment.to.clone();
    let others = mesh
        .running_operations()
        .filter(|operation| !matches!(operation.kind, OperationKind::Failover { .. }));
    let mut running: Vec<String> = others.map(|operation| operation.id.to_string()).collect();
    if !running.is_empty() {
        let total = format_count(running.len() as u64, "running operation");
        if running.len() > OPERATIONS_LISTED_MAX {
            running.splice(OPERATIONS_LISTED_MAX.., ["…".to_owned()]);
        }
        assessment.add_note(format!("{total} will continue in {to}: {}", running.join(", ")));
    }
    let is_manual = mesh
        .cluster(&to)
        .is_some_and(|cluster| cluster.spec.fencing == statemachine::record::Fencing::Manual);
    if is_manual && !mesh.wanted_voters().is_empty() {
        assessment.add_note(format!(
            "lease fencing will end, because the descriptor of {to} has `fencing = manual`"
        ));
    }
}

#[cfg(test)]
mod tests {
    use statemachine::{Epoch, Position, Revision, Term};

    use super::*;
    use crate::ballot::Claim;
    use crate::wire::fencing::{ClusterReport, Health};

    const STATE_BYTES: u64 = 2 << 20;

    /// Returns the refusal for a successor that is ready except for `fault`. The mesh is at feature level 1.
    fn refusal(fault: impl FnOnce(&mut Readiness)) -> Option<String> {
        let (state, to) = (State::default(), "b".parse::<ClusterId>().unwrap());
        let cluster = ClusterReport {
            claim: Claim {
                cluster: to.clone(),
                term: Term::default(),
                version: (Term::default(), Revision::default()),
            },
            role: Role::Passive,
            position: Position::default(),
            serving: false,
            recovered: false,
            roster: Vec::new(),
            endpoints: Vec::new(),
            level: 1,
            health: Health {
                voters: 1,
                responding: 1,
                alarms: 0,
            },
        };
        let mut readiness = Readiness {
            cluster,
            vote: Epoch(0),
            free_bytes: Some(2 * STATE_BYTES),
            wall_ms: 0,
            certificate: None,
            call_back: Ok(()),
            credential: None,
        };
        fault(&mut readiness);
        let mut assessment = Assessment::new(&to, &state.mesh);
        check_state(&mut assessment, &state, &readiness);
        check_machines(&mut assessment, &readiness, 0..=0, Some(STATE_BYTES));
        assessment.refusal.as_ref().map(Rejection::detail)
    }

    fn expected(rule: &Rule, figures: &str) -> String {
        format!("cluster `b` fails the check \"{}\": {figures}", rule.name)
    }

    #[test]
    fn successor_exactly_at_the_disk_and_level_limits_is_ready() {
        assert_eq!(refusal(|_| {}), None);
    }

    #[test]
    fn successor_with_less_free_disk_than_twice_the_state_is_refused() {
        let detail = refusal(|readiness| readiness.free_bytes = Some(2 * STATE_BYTES - 1));
        assert_eq!(detail, Some(expected(&DISK, "found 3 MiB, needs 4 MiB")));
    }

    #[test]
    fn successor_below_the_feature_level_is_refused() {
        let detail = refusal(|readiness| readiness.cluster.level = 0);
        assert_eq!(detail, Some(expected(&LEVEL, "found 0, needs 1")));
    }

    #[test]
    fn successor_that_cannot_call_the_active_cluster_is_refused() {
        let detail = refusal(|readiness| readiness.call_back = Err("no route".to_owned()));
        assert_eq!(
            detail,
            Some(expected(&CALL_BACK, "found an error (no route), needs success"))
        );
    }
}
