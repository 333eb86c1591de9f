//! Compares the gaps between a key's requests with what `mesh status` and `mesh why` say.

use std::{
    convert::Infallible,
    sync::{Arc, atomic::Ordering},
    time::{Duration, SystemTime},
};

use api_client::{CallOptions, Client, methods::GetStatus};
use clap::ValueEnum as _;
use harness::truth::{Accounts, FaultClass, Gap, Injection, Period, RECORDED_WITHIN, StatusSample};
use parking_lot::Mutex;
use proto::v1::{ExplainKeyRequest, GetStatusRequest, KeyTimeline};

use super::{check::Expectations, mover::Operator, store::Write};
use crate::{
    Result,
    error::Doing as _,
    fault::Fault,
    history::Recorder,
    record::{Record, Span, Violation},
    workload::Setup,
};

const POLL_INTERVAL: Duration = Duration::from_millis(500);
const STATUS_TIMEOUT: Duration = Duration::from_secs(3);
/// A key that is served gets a request at least this often.
const RESOLUTION: Duration = Duration::from_secs(3);
/// A restore or an emergency failover loses the history of this time before and after its strike.
const LOST_AROUND: Duration = Duration::from_secs(5);
/// Maximum number of questions about one key.
const QUESTIONS_MAX: usize = 20;
/// Maximum number of violations that one rule reports.
const REPORTED_MAX: usize = 10;

/// The statuses that the operator has seen. Clones share them.
#[derive(Clone, Default)]
pub(super) struct StatusLog(Arc<Mutex<Vec<StatusSample>>>);

impl StatusLog {
    pub(super) async fn poll(self, operator: Operator, clock: Arc<Recorder>) -> Infallible {
        let options = CallOptions {
            timeout: Some(STATUS_TIMEOUT),
            ..CallOptions::default()
        };
        loop {
            tokio::time::sleep(POLL_INTERVAL).await;
            if operator.is_quiet.load(Ordering::Relaxed) {
                continue;
            }
            let (client, began_us) = (operator.clients.borrow().clone(), clock.now_us());
            if let Ok(response) = client.call::<GetStatus>(GetStatusRequest {}, options.clone()).await {
                self.0
                    .lock()
                    .push(StatusSample::new(period(began_us, clock.now_us()), response.message));
            }
        }
    }

    /// Asks why each outage happened, and adds the verdicts to the record.
    ///
    /// At each of `returns_us`, cut-off agents returned. The rest of that fault is a planned change.
    pub(super) fn check(
        &self,
        gaps: Vec<Gap>,
        returns_us: &[u64],
        name: &str,
        setup: &Setup,
        client: &Client,
        record: &mut Record,
    ) -> Result<()> {
        let now = Duration::from_micros(setup.recorder.now_us());
        let mut accounts = Accounts {
            origin: SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().saturating_sub(now),
            resolution: RESOLUTION,
            services: gaps
                .iter()
                .map(|gap| (gap.namespace.clone(), gap.namespace.clone()))
                .collect(),
            gaps,
            statuses: self.0.lock().clone(),
            ..Accounts::default()
        };
        let mut needs_outage = false;
        for span in &record.faults {
            let fault = Fault::from_str(&span.lane, false).map_err(harness::Error::new)?;
            let (class, during) = (fault.class(), period(span.from_us, span.until_us));
            needs_outage |= fault == Fault::KillFleet;
            if class == FaultClass::Rollback {
                accounts
                    .lost
                    .push(during.start.saturating_sub(LOST_AROUND)..during.start + LOST_AROUND);
            }
            accounts.faults.push(Injection {
                name: format!("{fault} of {}", span.label),
                class,
                service: None,
                during,
            });
        }
        accounts
            .faults
            .extend(changes_after_returns(&record.faults, returns_us));
        let recorded = accounts.outages().map(|gap| gap.during.end + RECORDED_WITHIN).max();
        std::thread::sleep(recorded.unwrap_or_default().saturating_sub(now));
        let asked = accounts.questions(now).into_iter().try_for_each(|request| {
            let id = (request.namespace.clone(), request.key.clone());
            let timeline = setup.runtime.block_on(ask_why(client, request)).doing("asking why")?;
            accounts.timelines.insert(id, timeline);
            Ok(())
        });
        for (rule, checks) in accounts.check() {
            let line = format!("{name}: {} checks of {rule}", checks.len());
            match checks.is_empty() && needs_outage {
                true => record.missing.push(line),
                false => record.checked.push(line),
            }
            let problems = checks.into_iter().filter_map(|check| check.err()).take(REPORTED_MAX);
            record
                .violations
                .extend(problems.map(|problem| Violation::of_report(rule, problem)));
        }
        asked
    }
}

fn changes_after_returns(faults: &[Span], returns_us: &[u64]) -> Vec<Injection> {
    let mut changes = Vec::new();
    for &return_us in returns_us {
        if let Some(fault) = faults
            .iter()
            .find(|fault| (fault.from_us..=fault.until_us).contains(&return_us))
        {
            changes.push(Injection {
                name: format!("the planned change of {}", fault.lane),
                class: FaultClass::HandOver,
                service: None,
                during: period(return_us, fault.until_us),
            });
        }
    }
    changes
}

/// Returns a key's outages and the unwatched periods. It asks again wherever a response has left the earlier time out.
async fn ask_why(client: &Client, mut request: ExplainKeyRequest) -> api_client::Result<KeyTimeline> {
    let mut whole = KeyTimeline::default();
    for _ in 0..QUESTIONS_MAX {
        let mut part = client.explain_key(request.clone()).await?.message;
        let is_cut = part
            .unknown
            .iter()
            .any(|note| note.ends_with("Ask again at that time."));
        for outage in &mut part.outages {
            outage.until = outage.until.or(part.to);
        }
        for period in &mut part.unwatched {
            period.until = period.until.or(part.to);
        }
        whole.outages.splice(..0, part.outages);
        whole.unwatched.splice(..0, part.unwatched);
        whole.unknown.extend(part.unknown);
        request.at = part.from;
        if !is_cut {
            break;
        }
    }
    Ok(whole)
}

/// Returns the periods in which no request for a key reached an owner. Each key has one before its first request.
///
/// While earlier requests still succeed, such a period only justifies a finding. The parts without a success need one.
pub(super) fn gaps(writes: &[Write], successes: &[(String, u64)], expected: &Expectations<'_>) -> Vec<Gap> {
    let mut gaps = Vec::new();
    for key in expected.keys {
        let own = writes.iter().filter(|write| write.key == *key);
        let arrivals = Vec::from_iter(own.map(|write| write.granted_us).chain([expected.ended_us]));
        let mut times = arrivals.clone();
        times.extend(successes.iter().filter_map(|(of, at_us)| (of == key).then_some(at_us)));

        gaps.push(gap(key, 0, times.iter().copied().min().unwrap_or(0), false));
        gaps.extend(gaps_between(key, arrivals, false));
        gaps.extend(gaps_between(key, times, true));
    }
    gaps
}

fn gaps_between(key: &str, mut times_us: Vec<u64>, must_be_reported: bool) -> Vec<Gap> {
    times_us.sort_unstable();
    let pairs = times_us.windows(2);
    let long = pairs.filter(|pair| Duration::from_micros(pair[1] - pair[0]) > RESOLUTION);
    long.map(|pair| gap(key, pair[0], pair[1], must_be_reported)).collect()
}

/// Returns a gap of a key, which begins with the name of its namespace.
pub(super) fn gap(key: &str, from_us: u64, until_us: u64, must_be_reported: bool) -> Gap {
    Gap {
        namespace: key.split('/').next().unwrap_or_default().to_owned(),
        key: key.to_owned(),
        during: period(from_us, until_us),
        must_be_reported,
    }
}

fn period(from_us: u64, until_us: u64) -> Period {
    Duration::from_micros(from_us)..Duration::from_micros(until_us)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn moves_explain_an_outage_of_a_partition_only_from_the_return_on() {
        let faults = [(10, 20), (30, 60)].map(|(from_us, until_us)| Span {
            from_us,
            until_us,
            ..Span::default()
        });
        let changes = changes_after_returns(&faults, &[45]);
        let changes = Vec::from_iter(changes.into_iter().map(|change| (change.class, change.during)));
        assert_eq!(changes, [(FaultClass::HandOver, period(45, 60))]);
    }
}
