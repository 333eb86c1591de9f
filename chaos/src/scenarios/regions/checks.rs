//! The invariants of a mesh of several clusters. They use only the evidence, and know nothing of faults.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use proto::v1::TailEntry;
use statemachine::{MeshState, Outcome, RecordedUnit, Timeline, Unit};

use super::workload::{Ack, Service};
use crate::world::{findings::Findings, layout::Region, observer::Observer, operator::Promotion};

pub(super) struct Evidence<'a> {
    pub observer: &'a Observer,
    pub acks: &'a [Ack],
    /// The final state of the active cluster.
    pub mesh: &'a MeshState,
    /// The history of that state, from revision 1.
    pub history: &'a [Arc<RecordedUnit>],
    /// The final output of `mesh replication tail`.
    pub tails: &'a [TailEntry],
}

impl Evidence<'_> {
    pub fn check(&self) -> Vec<(&'static str, Findings)> {
        vec![
            ("one-active", self.observer.one_active.clone()),
            ("one-history", self.one_history()),
            ("no-loss", self.no_loss()),
            ("tail-complete", self.tail_complete()),
            ("logged-hand-over", self.logged_hand_over()),
            ("peer-leases", self.only_from_active(Service::PeerLease)),
            ("fresh-reads", self.fresh_reads()),
            ("agreement", self.observer.agreement.clone()),
        ]
    }

    /// Returns the number of acknowledged writes, and of those among them that were cut off.
    pub fn write_counts(&self) -> (usize, usize) {
        let cut = self.acks_of(Service::Write).filter(|ack| !self.is_kept(ack));
        (self.acks_of(Service::Write).count(), cut.count())
    }

    fn acks_of(&self, service: Service) -> impl Iterator<Item = &Ack> {
        self.acks.iter().filter(move |ack| ack.service == service)
    }

    fn unit(&self, revision: u64) -> Option<&Unit> {
        let index = usize::try_from(revision.checked_sub(1)?).ok()?;
        self.history.get(index).map(|recorded| &recorded.unit)
    }

    fn timelines(&self) -> &[Timeline] {
        self.mesh.mesh().map_or(&[], |mesh| &mesh.timelines)
    }

    fn is_kept(&self, ack: &Ack) -> bool {
        self.unit(ack.revision).and_then(applied_key) == Some(&ack.key)
    }

    fn was_begun_by(&self, timeline: &Timeline, promotion: Promotion) -> bool {
        self.unit(timeline.fork.0 + 1)
            .is_some_and(|unit| unit.origin.reason == promotion.reason())
    }

    /// Checks that the responding cluster held the highest term at some moment of each call.
    fn only_from_active(&self, service: Service) -> Findings {
        let (mut findings, tenures) = (Findings::default(), &self.observer.tenures);
        for ack in self.acks_of(service) {
            let first = tenures
                .partition_point(|tenure| tenure.since < ack.sent)
                .saturating_sub(1);
            let mut during = tenures[first..]
                .iter()
                .take_while(|tenure| tenure.since <= ack.received);
            findings.check(during.any(|tenure| Some(tenure.region) == ack.region), || {
                format!("a cluster that was not active gave {ack:?}")
            });
        }
        findings
    }

    /// Once a new epoch has begun, no write that it lacks is acknowledged. No write is applied twice.
    fn one_history(&self) -> Findings {
        let mut findings = self.only_from_active(Service::Write);
        for ack in self.acks_of(Service::Write).filter(|ack| !self.is_kept(ack)) {
            let next = self
                .observer
                .tenures
                .iter()
                .find(|tenure| tenure.term.epoch.0 > ack.epoch);
            findings.check(next.is_none_or(|next| ack.received <= next.since), || {
                format!("{ack:?} arrived after the start of {next:?}")
            });
        }
        let mut keys = BTreeSet::new();
        for key in self.history.iter().filter_map(|recorded| applied_key(&recorded.unit)) {
            findings.check(keys.insert(key), || format!("{key} was applied twice"));
        }
        findings
    }

    /// An acknowledged write is in the final history, unless a promotion with `--allow-data-loss` cut it off.
    fn no_loss(&self) -> Findings {
        let mut findings = Findings::default();
        for ack in self.acks_of(Service::Write) {
            let next = self.timelines().iter().find(|timeline| timeline.epoch.0 > ack.epoch);
            let is_allowed =
                next.is_some_and(|next| next.fork.0 < ack.revision && self.was_begun_by(next, Promotion::Lossy));
            findings.check(self.is_kept(ack) || is_allowed, || format!("{ack:?} is lost"));
        }
        findings
    }

    /// Each cluster lists exactly those of its units that the final history lacks, byte for byte.
    fn tail_complete(&self) -> Findings {
        let mut findings = Findings::default();
        let mut listed: BTreeMap<&[u8], BTreeSet<Region>> = BTreeMap::new();
        for entry in self.tails {
            listed
                .entry(&entry.unit)
                .or_default()
                .extend(Region::named_in(&entry.cluster));
        }
        for (position, unit) in &self.observer.units {
            let is_kept = self
                .unit(position.revision.0)
                .is_some_and(|kept| kept.position == *position);
            let keepers = listed.remove(&*unit.recorded.bytes).unwrap_or_default();
            let expected = if is_kept { &BTreeSet::new() } else { &unit.holders };
            findings.check(keepers == *expected, || {
                format!(
                    "{position} ({}) is in the tails of {keepers:?}, expected {expected:?}",
                    unit.recorded.unit.action
                )
            });
        }
        findings.check(listed.is_empty(), || {
            format!("{} listed units were never committed", listed.len())
        });
        findings
    }

    /// A timeline begins in the log of the cluster that was active before, unless an operator declared an emergency.
    fn logged_hand_over(&self) -> Findings {
        let mut findings = Findings::default();
        let mut active = Some(Region::East);
        for timeline in self.timelines() {
            let first = self
                .unit(timeline.fork.0 + 1)
                .and_then(|unit| self.observer.units.get(&unit.position));
            let is_emergency = [Promotion::Lossless, Promotion::Lossy]
                .into_iter()
                .any(|promotion| self.was_begun_by(timeline, promotion));
            findings.check(is_emergency || first.map(|unit| unit.author) == active, || {
                format!(
                    "{} became active after revision {} without a hand-over",
                    timeline.cluster, timeline.fork
                )
            });
            active = Region::named_in(timeline.cluster.as_str());
        }
        findings
    }

    /// A linearizable read comes from the active cluster, and sees every surviving write that was acknowledged before.
    fn fresh_reads(&self) -> Findings {
        let mut findings = self.only_from_active(Service::LinearizableRead);
        let writes: Vec<_> = self.acks_of(Service::Write).filter(|ack| self.is_kept(ack)).collect();
        for read in self.acks_of(Service::LinearizableRead) {
            let mut earlier = writes.iter().take_while(|write| write.received < read.sent);
            let missed = earlier.find(|write| write.revision > read.revision);
            findings.check(missed.is_none(), || format!("{read:?} misses {missed:?}"));
        }
        findings
    }
}

fn applied_key(unit: &Unit) -> Option<&String> {
    let key = &unit.origin.idempotency.as_ref()?.key;
    matches!(unit.outcome, Outcome::Applied { .. }).then_some(key)
}
