//! Checks the store's writes against the promise: every key has one live owner, never two.
//!
//! A claim was valid at some instant between its `asked_us` and its `granted_us`, and a process can freeze anywhere.
//! Each rule therefore compares the times that are certain. Two writes show every violation.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use super::store::Write;
use crate::record::{Record, Span, Violation};

/// A hold does not extend the lease, but the mesh waits for `presence.drift` after the lease. On one machine no clock
/// drifts, so every hold is exclusive for this long per second of lease.
const EXCLUSIVE_US: u64 = 100_000;

/// A longer pause between two claims interrupts a tenure on the timeline.
const TENURE_PAUSE_US: u64 = 1_000_000;

/// The things that a run must have done to count.
#[derive(Debug)]
pub struct Expectations<'a> {
    /// The workload's name.
    pub workload: &'a str,
    /// All keys.
    pub keys: &'a [String],
    /// The keys with the hand-off `overlap`, whose new owner starts before the old one stops.
    pub overlapping: &'a BTreeSet<String>,
    /// All peers. Each must have owned a key.
    pub peers: &'a [String],
    /// The time at which the last fault had ended. Each key must be served after it.
    pub healed_us: u64,
    /// The time at which the wait for that ended.
    pub ended_us: u64,
}

/// Adds the owners, the violations and the unmet coverage of these writes to the record.
pub fn check(writes: &[Write], expected: &Expectations<'_>, record: &mut Record) {
    let (mut changes, mut late, mut unserved_us) = (0, 0, 0);
    for key in expected.keys {
        let mut claims: Vec<&Write> = writes.iter().filter(|write| write.key == *key).collect();
        late += late_writes(&claims);
        claims.sort_by_key(|claim| claim.granted_us);
        let mut violations = Vec::new();
        if !expected.overlapping.contains(key) {
            violations.extend([two_owners(&claims), falling_token(&claims)]);
        }
        violations.extend([shared_token(&claims), unserved(key, &claims, expected)]);
        record.violations.extend(violations.into_iter().flatten());
        changes += claims.windows(2).filter(|pair| pair[0].peer != pair[1].peer).count();
        let tenures = tenures(&claims);
        let pauses = tenures
            .windows(2)
            .map(|pair| pair[1].from_us.saturating_sub(pair[0].until_us));
        unserved_us = pauses.fold(unserved_us, u64::max);
        record.owners.extend(tenures);
    }
    let workload = expected.workload;
    if changes == 0 {
        record.missing.push(format!("{workload}: no key changed its owner"));
    }
    for peer in expected.peers {
        if !writes.iter().any(|write| write.peer == *peer) {
            record.missing.push(format!("{workload}: {peer} never owned a key"));
        }
    }
    let processes: BTreeSet<_> = writes.iter().map(Write::writer).collect();
    record.checked.push(format!(
        "{workload}: {} held claims of {} processes on {} keys, with {changes} changes of owner; {late} writes arrived \
         after a higher token; a key was unserved for at most {:.1} s",
        writes.len(),
        processes.len(),
        expected.keys.len(),
        unserved_us as f64 / 1e6,
    ));
}

impl Write {
    fn writer(&self) -> (&str, u32) {
        (&self.peer, self.process)
    }

    /// Returns the time until which no other process may hold the key. It precedes `granted_us` if the process froze
    /// while it asked.
    fn exclusive_until_us(&self) -> u64 {
        self.written_us.min(self.asked_us + EXCLUSIVE_US * self.lease_s)
    }

    /// Returns true if the claim was surely exclusive when it was granted. A freeze or a held request leaves that open.
    fn is_certain(&self) -> bool {
        self.granted_us <= self.exclusive_until_us()
    }

    fn token_text(&self) -> String {
        format!("token {}.{}", self.token.0, self.token.1)
    }

    fn step(&self) -> Span {
        Span {
            lane: format!("{}, process {}", self.peer, self.process),
            from_us: self.asked_us,
            until_us: self.written_us,
            label: format!("holds {} under {}", self.key, self.token_text()),
            detail: format!("granted by {} us", self.granted_us),
        }
    }
}

fn violation(guarantee: &str, problem: String, pair: [&Write; 2]) -> Violation {
    Violation {
        history: pair.map(Write::step).into(),
        ..Violation::new(guarantee, problem)
    }
}

/// Finds the first two processes that held a key at one instant. `claims` are in the order of their grants.
fn two_owners(claims: &[&Write]) -> Option<Violation> {
    let mut certain = claims.iter().filter(|claim| claim.is_certain());
    let mut longest = certain.next()?;
    for claim in certain {
        if claim.writer() != longest.writer() && claim.granted_us < longest.exclusive_until_us() {
            let (key, first, second, at) = (&claim.key, &longest.peer, &claim.peer, claim.granted_us);
            let problem = format!("{first} and {second} both held {key} at {at} us");
            return Some(violation("one owner per key", problem, [longest, claim]));
        }
        if claim.exclusive_until_us() > longest.exclusive_until_us() {
            longest = claim;
        }
    }
    None
}

/// Finds the first claim that was asked for after a higher token had been granted.
fn falling_token(claims: &[&Write]) -> Option<Violation> {
    // The claim with the highest token among the first 1, 2, 3 … claims.
    let mut highest: Vec<&Write> = Vec::with_capacity(claims.len());
    for &claim in claims {
        let earlier = claims.partition_point(|other| other.granted_us < claim.asked_us);
        if let Some(higher) = highest.iter().take(earlier).next_back()
            && higher.token > claim.token
        {
            let (key, from, to) = (&claim.key, higher.token_text(), claim.token_text());
            let problem = format!("{key} was granted under {to} after {from}");
            return Some(violation("tokens never fall", problem, [higher, claim]));
        }
        let before = highest.last().copied().filter(|before| before.token > claim.token);
        highest.push(before.unwrap_or(claim));
    }
    None
}

/// Finds the first token that two processes used. If there is none and no token falls, tokens rise with each owner.
fn shared_token(claims: &[&Write]) -> Option<Violation> {
    let mut last = BTreeMap::new();
    claims.iter().find_map(|&claim| {
        let other: &Write = last.insert(claim.token, claim)?;
        (other.writer() != claim.writer()).then(|| {
            let problem = format!("two processes wrote {} under {}", claim.key, claim.token_text());
            violation("one writer per token", problem, [other, claim])
        })
    })
}

fn unserved(key: &str, claims: &[&Write], expected: &Expectations<'_>) -> Option<Violation> {
    if claims.iter().any(|claim| claim.asked_us >= expected.healed_us) {
        return None;
    }
    let seconds = expected.ended_us.saturating_sub(expected.healed_us) / 1_000_000;
    let problem = format!("no peer served {key} in the {seconds} s after the last fault");
    let wait = Span {
        lane: "runner".to_owned(),
        from_us: expected.healed_us,
        until_us: expected.ended_us,
        label: "waits without a fault".to_owned(),
        detail: String::new(),
    };
    Some(Violation {
        history: claims
            .last()
            .map(|last| last.step())
            .into_iter()
            .chain([wait])
            .collect(),
        ..Violation::new("every shard is served again", problem)
    })
}

/// Counts the writes that a store with fencing would have refused. `writes` are in the order of their arrival.
fn late_writes(writes: &[&Write]) -> usize {
    let mut highest = (0, 0);
    let is_late = |write: &&&Write| {
        highest = highest.max(write.token);
        write.token < highest
    };
    writes.iter().filter(is_late).count()
}

/// Joins consecutive, certain claims of one peer under one token.
fn tenures(claims: &[&Write]) -> Vec<Span> {
    let continues = |one: &&Write, next: &&Write| {
        (one.writer(), one.token) == (next.writer(), next.token)
            && next.asked_us <= one.exclusive_until_us() + TENURE_PAUSE_US
    };
    let span = |tenure: &[&Write]| {
        let (first, last) = (tenure.first()?, tenure.last()?);
        Some(Span {
            lane: first.key.clone(),
            from_us: first.granted_us,
            until_us: last.exclusive_until_us(),
            label: first.peer.clone(),
            detail: first.token_text(),
        })
    };
    let certain = Vec::from_iter(claims.iter().copied().filter(|claim| claim.is_certain()));
    certain.chunk_by(continues).filter_map(span).collect()
}
