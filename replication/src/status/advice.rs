//! Chooses the operator's next command.
//!
//! Each cluster advises from its own view, and operators on both sides of a partition may follow the advice at once. So
//! the command is a promotion only if the voters can prove that no other cluster takes writes.

use proto::v1::replication_status::Cluster as Row;
use statemachine::record::{Failover, FailoverStep};
use statemachine::{ClusterId, Role};

use super::Builder;
use crate::failover::Emergency;
use crate::stream::{CONTACT_TIMEOUT, Interruption, LinkState};

/// The command for a state that only waiting or a repair outside the mesh can end.
const WATCH: &str = "mesh replication watch";

/// The fields `advice`, `next` and `next_fallback` of a status.
#[derive(Default)]
pub(super) struct Advice {
    pub text: Option<String>,
    pub next: String,
    pub fallback: Option<String>,
}

impl Advice {
    fn run(command: impl Into<String>) -> Self {
        Self {
            next: command.into(),
            ..Self::default()
        }
    }

    fn repair(text: String) -> Self {
        Self {
            text: Some(text),
            ..Self::run(WATCH)
        }
    }

    fn ask(cluster: impl std::fmt::Display) -> Self {
        Self::run(format!("mesh replication status --in-cluster {cluster}"))
    }
}

impl Builder<'_> {
    /// Returns the most urgent advice.
    pub(super) fn advise(&self, rows: &[Row], interruptions: &[Option<Interruption>]) -> Option<Advice> {
        let (own, status) = (self.ctx.cluster_id(), self.ctx.raft.status());
        if !status.is_leader() {
            return (!status.quorum.ok).then(|| Advice::run(format!("mesh status --in-cluster {own}")));
        }
        for interruption in interruptions.iter().flatten() {
            if let Interruption::Refused(refusal) = interruption {
                return Some(Advice::run(refusal.next_command()));
            }
        }
        if let Some(failover) = self.undelivered_hand_over() {
            return Some(self.advise_delivery(failover));
        }
        if self.lacks_lease() || (self.is_active_lost() && self.view.state().role() != Role::Empty) {
            return Some(self.advise_on_outage());
        }
        if let Some(id) = self.unleased_active() {
            // A cluster that responds may have stopped renewing, as it does if its disks hang.
            return Some(match self.failover.emergency {
                Emergency::Fenced => self.advise_on_outage(),
                _ => Advice::ask(id),
            });
        }
        if self.mesh().failover().is_some() {
            return Some(Advice::run(WATCH));
        }
        self.advise_on_links(rows, interruptions).or_else(|| {
            let imports = &self.mesh().topology()?.imports;
            let imported = imports.iter().filter(|import| import.finished.is_some());
            let tails: usize = rows.iter().map(|row| row.tails as usize).sum();
            (tails > imported.count()).then(|| Advice::run("mesh replication tail"))
        })
    }

    /// Returns a failover whose hand-over may be committed, if delivering it would end the outage.
    fn undelivered_hand_over(&self) -> Option<&Failover> {
        let (own, failover) = (self.ctx.cluster_id(), self.mesh().failover()?);
        let is_blocked = self.stuck_failover().is_some() || self.is_active_lost();
        let may_be_committed = failover.step != FailoverStep::Preflight && !self.is_active();
        let can_obtain_lease = if failover.to == *own {
            self.failover.reaches_majority
        } else {
            // A majority around the old active cluster would have passed the hand-over on, if it heard the successor.
            let is_cut_off = self.is_active_lost() && matches!(self.failover.emergency, Emergency::Fenced);
            !(failover.from == *own && is_cut_off)
        };
        (is_blocked && may_be_committed && can_obtain_lease && !self.is_only_link_down()).then_some(failover)
    }

    fn advise_delivery(&self, Failover { from, to, .. }: &Failover) -> Advice {
        let otherwise = match self.is_active_lost() {
            true => self.advise_on_outage(),
            false => Advice::run(WATCH),
        };
        let text = format!(
            "If {from} has handed over to {to}, a machine that reaches both can complete the failover without loss. {}",
            otherwise.text.unwrap_or_default()
        );
        Advice {
            text: Some(text.trim_end().to_owned()),
            next: format!("mesh clusters promote {to} --confirm {to}"),
            fallback: Some(otherwise.next),
        }
    }

    /// Advises a cluster that knows of no serving one.
    fn advise_on_outage(&self) -> Advice {
        let own = self.ctx.cluster_id();
        let flags = match &self.failover.emergency {
            Emergency::ActiveIsHeard { voter, active } => {
                return Advice::repair(format!(
                    "Repair the link between {own} and {active}. No failover is needed, because {voter} still hears {active}."
                ));
            }
            Emergency::Fenced if self.is_armed => {
                return Advice::repair(format!(
                    "Wait for the automatic failover. To act before it, run `mesh clusters promote {own} --emergency --dry-run`."
                ));
            }
            Emergency::Fenced => return Advice::run(format!("mesh clusters promote {own} --emergency --dry-run")),
            Emergency::Unfenced => "--emergency",
            Emergency::NeedsOverride => "--emergency --fencing manual",
        };
        Advice::repair(format!(
            "Repair the links, and start every region or witness that is down. \
             From {own}, a region that is cut off looks like one that has stopped. \
             Only if you have stopped every other region that may be active, run `mesh clusters promote {own} {flags} --dry-run`."
        ))
    }

    fn advise_on_links(&self, rows: &[Row], interruptions: &[Option<Interruption>]) -> Option<Advice> {
        let own = self.ctx.cluster_id();
        let responds = |row: &&Row| {
            let silence = row
                .id
                .parse()
                .ok()
                .and_then(|id: ClusterId| self.time_since_contact(&id));
            silence.is_some_and(|age| age <= CONTACT_TIMEOUT)
        };
        let interrupted = rows.iter().zip(interruptions).filter(|(_, cause)| cause.is_some());
        let (responding, silent): (Vec<&Row>, Vec<&Row>) = interrupted
            .map(|(row, _)| row)
            .filter(|row| row.link == LinkState::Down.as_str() && row.id != own.as_str())
            .partition(responds);
        // A cluster that responds to probes but does not fetch knows the reason.
        if let Some(row) = responding.first() {
            return Some(Advice::ask(&row.id));
        }
        if let Some(Row { id, .. }) = silent.first() {
            return Some(Advice::repair(format!(
                "Repair the link between {own} and {id}, or start the nodes of {id}."
            )));
        }
        if interruptions.iter().any(Option::is_some) {
            return Some(Advice::run(WATCH));
        }
        let witness = self.failover.witness.as_ref().filter(|witness| !witness.why.is_empty());
        witness.map(|witness| {
            Advice::repair(format!(
                "Start the witness {}, or repair the links to it.",
                witness.address
            ))
        })
    }
}
