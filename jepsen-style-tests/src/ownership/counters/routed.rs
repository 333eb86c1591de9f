//! The clients of the elastic workload, which use `Router::call`, and their checks: no call fails, and no resize drops an entry.

#[cfg(test)]
mod tests;

use std::{convert::Infallible, time::Duration};

use api_client::{Router, router::Route};
use serde::Serialize;
use tokio::time::sleep;

use super::{
    Counters, History, Journal, Reply, Source,
    check::{check_service, step},
};
use crate::{
    Result,
    error::Doing as _,
    fault::Fault,
    ownership::{ELASTIC, fleet::Peer, keys},
    record::{Record, Span, Violation},
    workload::Setup,
};

/// The longest pause between two calls for one key, in milliseconds.
const PAUSE_MS_MAX: u64 = 300;

/// The time limit of one attempt.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(3);

/// One `Router::call`, with all its attempts.
#[derive(Debug, Clone, Serialize)]
pub(super) struct RoutedCall {
    key: String,
    began_us: u64,
    ended_us: u64,
    error: Option<String>,
}

impl Counters {
    /// Starts the store of the elastic workload.
    pub(in crate::ownership) fn for_routers(setup: &Setup, peers: &[Peer]) -> Result<Self> {
        let resizes = |peer: &Peer| peer.server.as_ref().is_some_and(|server| server.resizes);
        let peers = Vec::from_iter(peers.iter().map(|peer| (peer.name.clone(), resizes(peer))));
        let check = move |history: &History, record: &mut Record| check(history, &peers, record);
        Self::start(setup, "elastic", "attempt of a routed call", Box::new(check))
    }

    /// Starts a router, and one client for each key.
    pub(in crate::ownership) fn start_router(&mut self, setup: &Setup) -> Result<()> {
        let router = setup.runtime.block_on(async {
            let connecting = Router::connect(ELASTIC).client(setup.cluster.client_at(0)?);
            connecting.await.doing("connecting a router")
        })?;
        for key in keys(ELASTIC) {
            let client = self.journal.clone().run_caller(router.clone(), key);
            self.clients.spawn_on(client, &setup.runtime);
        }
        Ok(())
    }
}

impl Journal {
    async fn run_caller(self, router: Router, key: String) -> Infallible {
        loop {
            sleep(Duration::from_millis(rand::random_range(0..PAUSE_MS_MAX))).await;
            let began_us = self.clock.now_us();
            let result = router.call(&key, |route| self.attempt(&key, route)).await;
            let call = RoutedCall {
                key: key.clone(),
                began_us,
                ended_us: self.clock.now_us(),
                error: result.err().map(|error| error.to_string()),
            };
            self.history.lock().calls.push(call);
        }
    }

    async fn attempt(&self, key: &str, route: Route) -> std::result::Result<(), String> {
        let address = route.endpoints().first().ok_or("the route has no endpoint")?;
        match self.update(key, route.peer(), address, ATTEMPT_TIMEOUT).await {
            Reply::Value(_) => Ok(()),
            reply => Err(format!("{reply:?}")),
        }
    }
}

/// Adds the figures, the violations and the unmet coverage to the record. A peer's flag is true if it has `resize`.
fn check(history: &History, peers: &[(String, bool)], record: &mut Record) {
    let (tally, violations) = check_service(history, ELASTIC);
    record.violations.extend(violations);
    record.checked.push(format!(
        "elastic: {} updates lost; {} acknowledged; the store refused {} calls",
        tally.lost, tally.acknowledged, tally.refusals
    ));
    check_calls(&history.calls, record);
    for (peer, resizes) in peers {
        check_entries(history, peer, *resizes, record);
    }
}

/// Returns true if another fault than a kill or an election overlaps this time. It can outlast a call, or make a peer
/// take a snapshot, which restarts its shards.
fn is_excused(record: &Record, from_us: u64, until_us: u64) -> bool {
    let mut faults = record.faults.iter();
    faults.any(|fault| {
        (fault.from_us <= until_us && from_us <= fault.until_us)
            && Fault::KILLS_AND_ELECTIONS
                .iter()
                .all(|kind| kind.to_string() != fault.lane)
    })
}

fn check_calls(calls: &[RoutedCall], record: &mut Record) {
    let mut failed = 0;
    for call in calls {
        let Some(error) = &call.error else { continue };
        failed += 1;
        if !is_excused(record, call.began_us, call.ended_us) {
            let span = Span {
                lane: "router".to_owned(),
                from_us: call.began_us,
                until_us: call.ended_us,
                label: format!("calls the owner of {}", call.key),
                detail: error.clone(),
            };
            record.violations.push(Violation {
                history: vec![span],
                ..Violation::new("no failed call", format!("a call for {} failed: {error}", call.key))
            });
        }
    }
    let longest_us = calls.iter().map(|call| call.ended_us - call.began_us).max();
    record.checked.push(format!(
        "elastic: {failed} of {} calls failed; the longest took {:.1} s",
        calls.len(),
        longest_us.unwrap_or_default() as f64 / 1e6
    ));
}

/// A peer without `resize` is the control: it must lose entries to resizes.
fn check_entries(history: &History, peer: &str, resizes: bool, record: &mut Record) {
    let (mut kept, mut lost) = (0, 0);
    for (key, counter) in &history.counters {
        for pair in counter.commits.windows(2).filter(|pair| pair[1].change.peer == peer) {
            let source = pair[1].change.source;
            kept += usize::from(source == Source::Memory && pair[0].token != pair[1].token);
            if source != Source::StoreAfterResize || pair[0].change.process != pair[1].change.process {
                continue;
            }
            lost += 1;
            // A peer keeps a shard until it learns that a new epoch has cut its resize off. That may be after the fault.
            let is_same_epoch = pair[0].token.0 == pair[1].token.0;
            if resizes && is_same_epoch && !is_excused(record, pair[0].at_us, pair[1].at_us) {
                let problem = format!("{peer} has `resize`, but a resize dropped its entry of {key}");
                record.violations.push(Violation {
                    history: pair.iter().map(step).collect(),
                    ..Violation::new("no entry lost to a resize", problem)
                });
            }
        }
    }
    let (listener, evidence) = if resizes { ("with", kept) } else { ("without", lost) };
    let line = format!("elastic, {peer} {listener} `resize`: resizes kept {kept} entries, and dropped {lost}");
    match evidence {
        0 => record.missing.push(line),
        _ => record.checked.push(line),
    }
}
