//! The runs of the processes under `--per-key`: a key never has two at once, and each has a higher fence than the last.
//!
//! Each process takes a file lock for its key, and keeps it until it exits. All hosts share the file, so the kernel is
//! the witness: a process that finds the lock taken lives beside another one. No clock takes part in that proof.

#[cfg(test)]
mod tests;

use std::{collections::BTreeMap, convert::Infallible, time::Duration};

use serde::{Deserialize, Serialize};
use tokio::time::sleep;

use super::{History, Journal, Reply, check, service_of, unfenced::PATIENCE};
use crate::{
    ownership::{
        habits::CONTROL,
        per_key::{EXIT_DELAY, IDLE, SERVICE, is_rare, rare_keys},
        store::machine_time_us,
    },
    record::{Record, Span, Violation},
};

const FENCE_DIGITS: usize = 60;

/// A fence begins with the token of the key's shard.
const TOKEN_DIGITS: usize = 40;

/// The report of a process that has begun.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct Run {
    key: String,
    /// The value of `MESH_FENCE`.
    fence: String,
    peer: String,
    /// The time after it tried the lock. The process sends the machine's time, and the history has the run's.
    began_us: u64,
    /// False if another process had the key's lock.
    is_alone: bool,
}

/// The report of a process that has got `SIGTERM`.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct Stop {
    key: String,
    fence: String,
    /// The time of the signal, on the clocks of [`Run::began_us`].
    at_us: u64,
    /// The time since its last update arrived.
    quiet_us: u64,
}

/// The stops of rare keys whose next run had the same token. No move, resize or fault can have caused them.
#[derive(Debug, Default, PartialEq, Eq)]
struct Sleeps {
    /// The key had been without a request for `--idle`.
    idle: usize,
    /// The stop came sooner, so another key needed the room.
    replaced: usize,
    /// A client called the key between the signal and the exit.
    interrupted: usize,
}

impl Journal {
    pub(super) fn note_run(&self, mut run: Run) {
        run.began_us = self.time_of_run(run.began_us);
        self.history.lock().runs.push(run);
    }

    pub(super) fn note_stop(&self, mut stop: Stop) {
        stop.at_us = self.time_of_run(stop.at_us);
        self.history.lock().stops.push(stop);
    }

    /// Converts a recent time of the machine.
    fn time_of_run(&self, machine_us: u64) -> u64 {
        (self.clock.now_us() + machine_us).saturating_sub(machine_time_us())
    }

    /// Calls the rare keys again and again, through one of these agents. Each has a name and an address.
    pub(super) async fn run_visitor(self, agents: Vec<(String, String)>) -> Infallible {
        let keys = rare_keys();
        loop {
            sleep(IDLE).await;
            let (entry, address) = &agents[rand::random_range(0..agents.len())];
            self.visit(&keys, entry, address).await;
        }
    }

    /// Wakes all keys, so that the first is replaced. Then wakes that key again, and calls it during its idle stop.
    async fn visit(&self, keys: &[String], entry: &str, address: &str) {
        for key in keys.iter().chain(keys.first()) {
            let reply = self.update(key, entry, address, PATIENCE).await;
            // The key may still be starting. Further keys could then fill the agent.
            if !matches!(reply, Reply::Value(_)) {
                return;
            }
        }

        sleep(IDLE + rand::random_range(Duration::ZERO..EXIT_DELAY)).await;
        self.update(&keys[0], entry, address, PATIENCE).await;
    }
}

/// Adds the figures, the violations and the unmet coverage to the record.
pub(super) fn check(history: &History, record: &mut Record) {
    let keys = runs_by_key(history, SERVICE);
    for runs in keys.values() {
        let found = [second_process(runs), malformed_fence(runs), fence_without_rise(runs)];
        record.violations.extend(found.into_iter().flatten());
    }
    record.violations.extend(refusal(history));

    let sleeps = count_sleeps(history, &keys);
    let seen_in_control = runs_by_key(history, CONTROL.service)
        .values()
        .any(|runs| second_process(runs).is_some());
    let gaps = [
        (sleeps.idle == 0, SERVICE, "restarted no key after an idle stop"),
        (sleeps.replaced == 0, SERVICE, "restarted no key after its replacement"),
        (sleeps.interrupted == 0, SERVICE, "got no request during a key's stop"),
        (!seen_in_control, CONTROL.service, "never found its lock taken"),
    ];
    for (_, service, gap) in gaps.iter().filter(|(is_open, ..)| *is_open) {
        record.missing.push(format!("habits: the service `{service}` {gap}"));
    }

    record.checked.push(format!(
        "habits, service `{SERVICE}`: locks and fences of {} runs of {} keys; under one token, rare keys restarted after \
         {} idle stops and {} replacements, and {} of those stops met a request",
        keys.values().map(Vec::len).sum::<usize>(),
        keys.len(),
        sleeps.idle,
        sleeps.replaced,
        sleeps.interrupted,
    ));
}

/// Returns the runs of each key of a service, in the order of their beginnings.
fn runs_by_key<'a>(history: &'a History, service: &str) -> BTreeMap<&'a str, Vec<&'a Run>> {
    let mut keys = BTreeMap::<_, Vec<_>>::new();
    for run in history.runs.iter().filter(|run| service_of(&run.key) == service) {
        keys.entry(run.key.as_str()).or_default().push(run);
    }
    for runs in keys.values_mut() {
        runs.sort_by_key(|run| run.began_us);
    }
    keys
}

fn second_process(runs: &[&Run]) -> Option<Violation> {
    let index = runs.iter().position(|run| !run.is_alone)?;
    let Run { key, peer, .. } = runs[index];
    let problem = format!("{peer} started a process for {key} while another one was alive");
    let pair = &runs[index.saturating_sub(1)..=index];
    Some(violation("one process per key", problem, pair))
}

fn malformed_fence(runs: &[&Run]) -> Option<Violation> {
    let is_fence = |text: &str| text.len() == FENCE_DIGITS && text.bytes().all(|byte| byte.is_ascii_digit());
    let run = *runs.iter().find(|run| !is_fence(&run.fence))?;
    let problem = format!("a process of {} got the fence `{}`", run.key, run.fence);
    Some(violation("fences have 60 digits", problem, &[run]))
}

fn fence_without_rise(runs: &[&Run]) -> Option<Violation> {
    let pair = runs.windows(2).find(|pair| pair[1].fence <= pair[0].fence)?;
    let problem = format!("a process of {} got no higher fence than the one before", pair[1].key);
    Some(violation("fences rise", problem, pair))
}

/// Finds the first update that was refused because of `--max-keys`.
fn refusal(history: &History) -> Option<Violation> {
    let mut updates = history.updates.iter().enumerate();
    let (index, update) = updates.find(|(_, update)| update.reply == Reply::NoRoom)?;
    let problem = "was refused although fewer than --max-keys keys were busy";
    Some(check::violation("room for a key", problem, index, update, &[]))
}

fn count_sleeps(history: &History, keys: &BTreeMap<&str, Vec<&Run>>) -> Sleeps {
    let mut sleeps = Sleeps::default();
    for stop in history.stops.iter().filter(|stop| is_rare(&stop.key)) {
        let runs = keys.get(stop.key.as_str());
        if !runs.is_some_and(|runs| has_successor_with_its_token(stop, runs)) {
            continue;
        }

        if Duration::from_micros(stop.quiet_us) >= IDLE {
            sleeps.idle += 1;
        } else {
            sleeps.replaced += 1;
        }
        sleeps.interrupted += usize::from(has_met_request(history, stop));
    }
    sleeps
}

fn has_successor_with_its_token(stop: &Stop, runs: &[&Run]) -> bool {
    let next = runs.iter().skip_while(|run| run.fence != stop.fence).nth(1);
    next.is_some_and(|next| next.fence.get(..TOKEN_DIGITS) == stop.fence.get(..TOKEN_DIGITS))
}

fn has_met_request(history: &History, stop: &Stop) -> bool {
    let signalled = Duration::from_micros(stop.at_us);
    let stopping = signalled..signalled + EXIT_DELAY;
    let mut own = history.updates.iter().filter(|update| update.key == stop.key);
    own.any(|update| stopping.contains(&Duration::from_micros(update.began_us)))
}

fn violation(guarantee: &str, problem: String, runs: &[&Run]) -> Violation {
    Violation {
        history: runs.iter().copied().map(step).collect(),
        ..Violation::new(guarantee, problem)
    }
}

fn step(run: &Run) -> Span {
    Span {
        lane: run.peer.clone(),
        from_us: run.began_us,
        until_us: run.began_us,
        label: format!("starts a process for {}", run.key),
        detail: format!("fence {}", run.fence),
    }
}
