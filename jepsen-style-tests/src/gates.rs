//! Coverage requirements. A run in which too little happened proves nothing, and does not count.

use std::{collections::BTreeMap, fmt};

use crate::history::{Call, Operation};

/// Errors that no client of this workload may ever get.
const FORBIDDEN_CODES: [&str; 8] = [
    "internal",
    "invalid_argument",
    "unauthenticated",
    "scope_missing",
    "not_found",
    "resource_exhausted",
    "idempotency_key_reused",
    "idempotency_key_expired",
];

/// Minimum number of successful operations after each fault. It does not depend on the speed of the machine, because a
/// run waits for progress.
pub const PER_FAULT: usize = 5;

/// The counts that a run reached.
#[derive(Debug, Clone, Default)]
pub struct Counts {
    /// Operations that succeeded, by kind.
    pub ok: BTreeMap<&'static str, usize>,
    /// Reads that succeeded, by node.
    pub reads: BTreeMap<u64, usize>,
    /// Errors, by code. A `?` suffix marks an unknown outcome.
    pub errors: BTreeMap<String, usize>,
    /// Writes that took more than one request.
    pub retried: usize,
    /// Operations that were in flight at a fault.
    pub in_flight: usize,
    /// Successful operations by the interval in which they began: before the first fault, between two, and after the
    /// last.
    pub per_interval: Vec<usize>,
}

impl fmt::Display for Counts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ok = self.ok.iter().map(|(kind, times)| format!("{times} {kind}"));
        let errors = self.errors.iter().map(|(code, times)| format!("{times} {code}"));
        write!(
            f,
            "{} (? = unknown outcome)",
            Vec::from_iter(ok.chain(errors)).join(", ")
        )
    }
}

fn kind(call: Call) -> &'static str {
    match call {
        Call::Read => "read",
        Call::Write { .. } => "write",
        Call::Cas { .. } => "cas",
    }
}

/// Counts the operations. `strikes_us` has the times at which the faults began.
pub fn count(operations: &[Operation], strikes_us: &[u64]) -> Counts {
    use crate::history::End;
    let mut counts = Counts {
        per_interval: vec![0; strikes_us.len() + 1],
        ..Counts::default()
    };
    for operation in operations {
        let until = operation.ended_us.unwrap_or(u64::MAX);
        if strikes_us
            .iter()
            .any(|strike_us| (operation.began_us..=until).contains(strike_us))
        {
            counts.in_flight += 1;
        }
        match &operation.ended {
            Some((_, End::Ok { attempts, .. })) => {
                *counts.ok.entry(kind(operation.call)).or_default() += 1;
                if operation.call == Call::Read {
                    *counts.reads.entry(operation.node).or_default() += 1;
                } else if *attempts > 1 {
                    counts.retried += 1;
                }
                let gap = strikes_us.partition_point(|strike_us| *strike_us <= operation.began_us);
                counts.per_interval[gap] += 1;
            }
            Some((_, End::Fail { code, .. })) => *counts.errors.entry(code.clone()).or_default() += 1,
            Some((_, End::Info { code, .. })) => *counts.errors.entry(format!("{code}?")).or_default() += 1,
            None => *counts.errors.entry("never ended?".to_owned()).or_default() += 1,
        }
    }
    counts
}

/// Returns one message for each unmet requirement. The run counts if there is none.
pub fn check(counts: &Counts, nodes: &[u64], per_fault: usize) -> Vec<String> {
    let faults = counts.per_interval.len().saturating_sub(1);
    let mut missing = Vec::new();
    let mut require = |label: String, got: usize, min: usize| {
        if got < min {
            missing.push(format!("{label}: {got}, at least {min} are needed"));
        }
    };
    for kind in ["read", "write", "cas"] {
        require(
            format!("successful operations of kind {kind}"),
            counts.ok.get(kind).copied().unwrap_or(0),
            per_fault * faults,
        );
    }
    for node in nodes {
        require(
            format!("reads at node {node}"),
            counts.reads.get(node).copied().unwrap_or(0),
            per_fault,
        );
    }
    for (number, gap) in counts.per_interval.iter().enumerate() {
        require(format!("successful operations after {number} faults"), *gap, per_fault);
    }
    require("writes that were redirected or repeated".to_owned(), counts.retried, 1);
    require(
        "operations in flight during a fault".to_owned(),
        counts.in_flight,
        usize::from(faults > 0),
    );
    for code in FORBIDDEN_CODES {
        for code in [code.to_owned(), format!("{code}?")] {
            if let Some(times) = counts.errors.get(&code) {
                missing.push(format!(
                    "a client received `{code}` {times} times, which must not happen"
                ));
            }
        }
    }
    missing
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::End;

    fn operation(us: u64, call: Call, attempts: u32) -> Operation {
        Operation {
            id: us,
            process: 0,
            node: 1,
            key: "r".into(),
            call,
            began: 0,
            ended: Some((
                1,
                End::Ok {
                    value: Some(1),
                    changed: 1,
                    shown: None,
                    attempts,
                },
            )),
            began_us: us,
            ended_us: Some(us + 10),
        }
    }

    #[test]
    fn run_counts_only_if_it_meets_every_minimum() {
        let operations = [
            operation(0, Call::Read, 1),
            operation(15, Call::Write { to: 1 }, 2),
            operation(30, Call::Cas { from: 1, to: 2 }, 1),
        ];
        let counts = count(&operations, &[20]);
        assert_eq!(
            (counts.in_flight, counts.retried, counts.per_interval.clone()),
            (1, 1, vec![2, 1])
        );
        assert_eq!(check(&counts, &[1], 1), Vec::<String>::new());
        assert_eq!(check(&counts, &[1, 2], 1).len(), 1, "no reads at node 2");
        assert_eq!(check(&count(&operations, &[12]), &[1], 1).len(), 1, "none in flight");
        assert_eq!(
            check(&count(&operations[..2], &[20]), &[1], 1).len(),
            2,
            "no cas, none after"
        );
        let mut wrong = counts;
        wrong.errors.insert("internal?".into(), 1);
        assert_eq!(check(&wrong, &[1], 1).len(), 1);
    }
}
