//! Describes an emergency promotion to the operator: why it is safe, which writes it loses, and its side effects.

use statemachine::presence::Terms;
use statemachine::record::Voter;
use statemachine::{ClusterId, Role, State};

use super::Failover;
use super::assessment::{Assessment, format_count};
use super::emergency::{Authority, Candidacy, OLD_ACTIVE_STOPPED, newest_promise};
use super::preflight::HEALTH;
use crate::fencing::{LEASE, Poll, voter_config};

/// Returns true if every cluster responded, none can still write or has lost units, and the candidate has all their units.
pub(super) fn is_lossless(poll: &Poll, state: &State) -> bool {
    let mut clusters = poll
        .replies
        .iter()
        .filter(|(voter, _)| matches!(voter, Voter::Cluster(_)));
    clusters.all(|(_, reply)| {
        let report = reply.as_ref().ok().and_then(|reply| reply.cluster.as_ref());
        report.is_some_and(|report| {
            matches!(report.role, Role::Passive | Role::Fenced)
                && !report.recovered
                && state.mesh.contains(report.position)
        })
    })
}

/// Returns the active cluster of the highest known term, unless that is the candidate itself.
fn predecessor(poll: &Poll) -> Option<&ClusterId> {
    let (_, newest) = poll.responders().max_by_key(|(_, reply)| reply.voter.known.term)?;
    newest
        .voter
        .active
        .as_ref()
        .filter(|active| **active != poll.claim.cluster)
}

/// Formats a time in UTC. The date is left out within twelve hours of now.
fn time_of_day(wall_ms: u64, now_ms: u64) -> String {
    let format = if now_ms.abs_diff(wall_ms) < 12 * 3_600_000 {
        "%T UTC"
    } else {
        "%F %T UTC"
    };
    jiff::Timestamp::from_millisecond(wall_ms.cast_signed())
        .unwrap_or_default()
        .strftime(format)
        .to_string()
}

/// Returns the length of the pause of leases, or its range if the namespaces have different leases.
fn describe_pause(mesh: &statemachine::MeshState, lost_lease_ms: Option<u64>) -> String {
    let terms = Terms::of(mesh.settings());
    let pause_s = |lease_ms| terms.expiry_ms(lost_lease_ms.unwrap_or(lease_ms)) / 1000;
    let pauses_s = || mesh.namespaces_after(None).map(|one| pause_s(mesh.lease_ms_of(one)));

    let shortest_s = pauses_s().min().unwrap_or(pause_s(terms.lease_ms));
    match pauses_s().max() {
        Some(longest_s) if longest_s > shortest_s => {
            format!("{shortest_s} to {longest_s} s, by their namespace's lease")
        }
        Some(_) | None => format!("{shortest_s} s"),
    }
}

impl Failover {
    pub(super) fn describe_consequences(
        &self,
        assessment: &mut Assessment,
        candidacy: &Candidacy,
        state: &State,
        lost_lease_ms: Option<u64>,
    ) {
        let (poll, own, mesh) = (&candidacy.poll, self.ctx.cluster_id(), &state.mesh);
        (assessment.preview.revision, assessment.preview.epoch) = (mesh.position().revision.0, Some(poll.epoch.0));
        match candidacy.authority {
            Authority::Voters(_) => {
                assessment.pass(OLD_ACTIVE_STOPPED, "active_still_alive", describe_lease_end(candidacy))
            }
            Authority::ManualFencing | Authority::Override => assessment.add_note(self.manual_warning(poll)),
        }
        if candidacy.authority == Authority::Override {
            assessment.add_note(format!("afterwards, promote no other cluster in any mode until it has contact with {own}: both would take writes"));
            if mesh.settings().auto_failover_ms > 0 {
                assessment.add_note(
                    "automatic failover is on: make sure that no other cluster has taken over, or still can".to_owned(),
                );
            }
        }
        if let Some(failover) = mesh
            .failover()
            .filter(|failover| failover.from == *own && state.role() != Role::Active)
        {
            let to = &failover.to;
            assessment.add_note(format!(
                "{own} has handed over to {to}, which may be active; this undoes the hand-over"
            ));
        }
        // A degraded cluster is better than none, so poor health does not block the promotion.
        let health = self.fencing.cluster_report(state).health;
        match health.is_good() {
            true => assessment.pass(HEALTH.name, "cluster_not_ready", format!("{own}: {health}")),
            false => assessment.add_note(format!("{own} is degraded: {health}")),
        }
        assessment.preview.loss = (!is_lossless(poll, state)).then(|| self.describe_loss(poll, state));
        for report in poll.responders().filter_map(|(_, reply)| reply.cluster.as_ref()) {
            if report.role != Role::Empty && !mesh.contains(report.position) {
                let (other, revision) = (&report.claim.cluster, report.position.revision);
                assessment.add_note(format!(
                    "{other} is at revision {revision} and has writes that {own} lacks; consider promoting it instead"
                ));
            }
        }
        let approvals = match mesh.pending_approval_count() {
            0 => String::new(),
            pending => format!("{} and ", format_count(pending, "approval")),
        };
        let pause = describe_pause(mesh, lost_lease_ms);
        assessment.add_note(format!(
            "peers start no shard for {pause}; {approvals}all browser sessions end"
        ));
        let voters = voter_config(state);
        if !voters.is_empty() && (candidacy.authority == Authority::Override || voters.sets().any(|set| set.len() <= 2))
        {
            assessment.add_note("fencing is manual until a majority of the voters responds again".to_owned());
        }
    }

    fn manual_warning(&self, poll: &Poll) -> String {
        let Some(active) = predecessor(poll) else {
            return "manual fencing: make sure that no other cluster is active, because nothing stops it from writing"
                .to_owned();
        };
        let contact = match self.fencing.stream.observation(active) {
            Some((_, age)) => format!("the last contact was {} s ago", age.as_secs()),
            None => "this leader has had no contact with it".to_owned(),
        };
        format!(
            "manual fencing: make sure that {active} is stopped, because it may still acknowledge writes; {contact}"
        )
    }

    fn describe_loss(&self, poll: &Poll, state: &State) -> String {
        let Some(active) = predecessor(poll) else {
            let revision = state.mesh.position().revision;
            return format!(
                "writes that are not in this cluster's history, which ends at revision {revision}. A cluster that has them exports them when it returns"
            );
        };
        let (since_ms, rate) = match self.fencing.stream.upstream().filter(|tip| tip.cluster == *active) {
            Some(tip) => (
                tip.complete_wall_ms,
                format!("; it had {} a second", tip.writes_per_second),
            ),
            None => (state.mesh.stamp().wall_ms, String::new()),
        };
        let since = time_of_day(since_ms, self.ctx.clock.wall_ms());
        format!(
            "writes that {active} acknowledged after {since}{rate}. They stay there, and are exported when it returns"
        )
    }
}

fn describe_lease_end(candidacy: &Candidacy) -> String {
    let wait_s = candidacy.wait.as_millis().div_ceil(1000);
    let ended = newest_promise(&candidacy.poll).and_then(|(_, age)| age.checked_sub(LEASE));
    match (predecessor(&candidacy.poll), ended) {
        (Some(active), _) if wait_s > 0 => {
            format!("{active} is silent: the promotion waits {wait_s} s for its lease to end")
        }
        (Some(active), Some(ago)) => format!(
            "{active} cannot acknowledge writes: its lease ended {} s ago",
            ago.as_secs()
        ),
        (Some(active), None) => format!("{active} cannot acknowledge writes: its lease has ended"),
        (None, _) if wait_s > 0 => format!("the promotion waits {wait_s} s for any other cluster's lease to end"),
        (None, _) => "no other cluster holds a lease".to_owned(),
    }
}
