//! `mesh why` shows each outage with a cause that fits its fault, and invents none.

use std::time::Duration;

use proto::v1::{KeyTimeline, Serving, serving::State};

use super::{Accounts, Checks, Gap, OUTAGE, OUTAGE_UNDER_OVERLAP, Period, RECORDED_WITHIN, length, overlap};

/// The default of `presence.suspect_after`. The mesh cannot notice a shorter silence.
const HOLE_MAX: Duration = Duration::from_secs(5);

/// One key's timeline, on the clock of the run.
struct Explanation<'a> {
    /// Each cause, with the period until the next one.
    causes: Vec<(Period, &'a Serving)>,
    unwatched: Vec<Period>,
    unknown: &'a [String],
    /// The periods whose history was cut off. They count only if the timeline admits that something is unknown.
    lost: &'a [Period],
}

pub(super) fn check(accounts: &Accounts) -> Checks {
    let shown = accounts.outages().map(|gap| {
        let timeline = accounts.timelines.get(&(gap.namespace.clone(), gap.key.clone()));
        let timeline = timeline.ok_or_else(|| format!("{gap}, but `why` did not respond"))?;
        let explanation = Explanation::new(accounts, timeline);
        explanation.check_shown(accounts, gap).map_err(|problem| {
            let (faults, shown) = (accounts.describe_faults(gap), explanation.describe(&gap.during));
            format!("{gap}, but `why` {problem}; {faults}; {shown}")
        })
    });
    let real = accounts.timelines.iter().map(|((namespace, key), timeline)| {
        let gaps = accounts
            .gaps
            .iter()
            .filter(|gap| gap.namespace == *namespace && gap.key == *key);
        let gaps = Vec::from_iter(gaps.map(|gap| gap.during.clone()));
        let explanation = Explanation::new(accounts, timeline);
        explanation
            .invented(accounts, namespace, &gaps)
            .map_or(Ok(()), |served| {
                let shown = explanation.describe(&served);
                Err(format!(
                    "{namespace}/{key} was served during {served:.1?}, but `why` denies it; {shown}"
                ))
            })
    });
    shown.chain(real).collect()
}

impl<'a> Explanation<'a> {
    fn new(accounts: &'a Accounts, timeline: &'a KeyTimeline) -> Self {
        let mut causes = Vec::new();
        for outage in &timeline.outages {
            let ends = outage.later_causes.iter().map(|next| next.since).chain([outage.until]);
            let all = outage.serving.iter().chain(&outage.later_causes).zip(ends);
            causes.extend(all.map(|(serving, end)| (accounts.period(timeline, serving.since, end), serving)));
        }
        Self {
            causes,
            unwatched: accounts.unwatched(timeline),
            unknown: &timeline.unknown,
            lost: if timeline.unknown.is_empty() {
                &[]
            } else {
                &accounts.lost
            },
        }
    }

    fn check_shown(&self, accounts: &Accounts, gap: &Gap) -> Result<(), String> {
        let shown = self.causes.iter().map(|(period, _)| period).chain(self.lost);
        // A leader that is lost right after an outage has not recorded it yet.
        if accounts.has_overlapping_faults(&gap.namespace, &(gap.during.start..gap.during.end + RECORDED_WITHIN)) {
            let mut holes = subtract(&gap.during, shown.chain(&self.unwatched));
            holes.retain(|hole| length(hole) >= OUTAGE_UNDER_OVERLAP);
            return holes.first().map_or(Ok(()), |hole| Err(format!("omits {hole:.1?}")));
        }

        let holes = subtract(&gap.during, shown);
        let is_too_long = |hole: &Period| {
            let mut faults = accounts.faults.iter().filter(|fault| overlap(&fault.during, hole));
            // Heartbeats are not replicated, so a new leader counts a peer's silence anew.
            match faults.any(|fault| fault.class.may_replace_leader()) {
                true => length(hole) >= OUTAGE,
                false => length(hole) > HOLE_MAX,
            }
        };
        if holes.iter().any(is_too_long) {
            return Err(format!("omits {holes:.1?}"));
        }
        let is_known = subtract(&gap.during, self.lost)
            .iter()
            .any(|part| length(part) >= OUTAGE);
        let fitting = Vec::from_iter(accounts.faults_of(gap).flat_map(|fault| fault.class.causes()).copied());
        let mut causes = self.causes.iter().filter(|(period, _)| overlap(period, &gap.during));
        if is_known && !fitting.is_empty() && !causes.any(|(_, serving)| fitting.contains(&serving.cause.as_str())) {
            return Err("gives no cause that fits".to_owned());
        }
        Ok(())
    }

    /// Returns a period as long as an outage in which the key is shown as unserved, although clients reached it.
    fn invented(&self, accounts: &Accounts, namespace: &str, gaps: &[Period]) -> Option<Period> {
        let unserved = self
            .causes
            .iter()
            .filter(|(_, serving)| serving.state() == State::Unserved);
        let mut served = unserved.flat_map(|(period, _)| subtract(period, gaps.iter().chain(self.lost)));
        served.find(|period| length(period) >= accounts.tolerance(namespace, period))
    }

    fn describe(&self, around: &Period) -> String {
        let around = around.start.saturating_sub(OUTAGE)..around.end + OUTAGE;
        let causes = self.causes.iter().filter(|(period, _)| overlap(period, &around));
        let causes = causes
            .map(|(period, serving)| format!("{period:.1?} {:?} {} {}", serving.state(), serving.cause, serving.peer));
        let causes = Vec::from_iter(causes).join(", ");
        format!(
            "shown: [{causes}]; unwatched: {:.1?}; lost: {:.1?}; unknown: {:?}",
            self.unwatched, self.lost, self.unknown
        )
    }
}

/// Returns the parts of a period that none of the others covers.
fn subtract<'a>(period: &Period, others: impl IntoIterator<Item = &'a Period>) -> Vec<Period> {
    let mut parts = vec![period.clone()];
    for other in others.into_iter().filter(|other| !other.is_empty()) {
        let cut = |part: Period| {
            [
                part.start..part.end.min(other.start),
                part.start.max(other.end)..part.end,
            ]
        };
        parts = parts
            .into_iter()
            .flat_map(cut)
            .filter(|part| !part.is_empty())
            .collect();
    }
    parts
}
