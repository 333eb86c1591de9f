//! Coverage requirements. A run in which too little happened proves nothing, and does not count.

use std::collections::BTreeMap;

use crate::{
    history::{Call, Operation},
    nemesis::{Fault, Fired},
};

/// Errors that no client of this workload may ever get.
const NEVER: [&str; 8] = [
    "internal",
    "invalid_argument",
    "unauthenticated",
    "scope_missing",
    "not_found",
    "resource_exhausted",
    "idempotency_key_reused",
    "idempotency_key_expired",
];

/// The minimum counts that a run must reach.
#[derive(Debug, Clone, Copy)]
pub struct Minimums {
    /// Operations of each kind.
    pub of_each_kind: usize,
    /// Reads at each node.
    pub reads_per_node: usize,
    /// Operations between consecutive faults, and after the last one.
    pub between_faults: usize,
    /// Leaders killed.
    pub leaders_killed: usize,
    /// Kills of all nodes at once.
    pub all_killed: usize,
    /// Leadership transfers.
    pub handed_over: usize,
    /// Nodes that joined, voted and left.
    pub joined: usize,
}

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
    pub repeated: usize,
    /// Operations that were in flight at a fault.
    pub under_way: usize,
    /// Successful operations by the interval in which they began: before the first fault, between two, and after the
    /// last.
    pub gaps: Vec<usize>,
}

fn kind(call: Call) -> &'static str {
    match call {
        Call::Read => "read",
        Call::Write { .. } => "write",
        Call::Cas { .. } => "cas",
    }
}

/// Counts the operations. `struck_us` has the times at which nodes were killed.
pub fn count(operations: &[Operation], struck_us: &[u64]) -> Counts {
    use crate::history::End;
    let mut done = Counts {
        gaps: vec![0; struck_us.len() + 1],
        ..Counts::default()
    };
    for operation in operations {
        let until = operation.ended_us.unwrap_or(u64::MAX);
        if struck_us
            .iter()
            .any(|struck| operation.began_us < *struck && *struck < until)
        {
            done.under_way += 1;
        }
        match &operation.ended {
            Some((_, End::Ok { attempts, .. })) => {
                *done.ok.entry(kind(operation.call)).or_default() += 1;
                if operation.call == Call::Read {
                    *done.reads.entry(operation.node).or_default() += 1;
                } else if *attempts > 1 {
                    done.repeated += 1;
                }
                let gap = struck_us.partition_point(|struck| *struck <= operation.began_us);
                done.gaps[gap] += 1;
            }
            Some((_, End::Fail { code, .. })) => *done.errors.entry(code.clone()).or_default() += 1,
            Some((_, End::Info { code, .. })) => *done.errors.entry(format!("{code}?")).or_default() += 1,
            None => *done.errors.entry("never ended?".to_owned()).or_default() += 1,
        }
    }
    done
}

/// Returns one message for each unmet requirement. The run counts if there is none.
pub fn check(done: &Counts, nodes: &[u64], fired: &[Fired], least: &Minimums) -> Vec<String> {
    let mut missing = Vec::new();
    let mut want = |what: String, got: usize, least: usize| {
        if got < least {
            missing.push(format!("{what}: {got}, at least {least} are needed"));
        }
    };
    for kind in ["read", "write", "cas"] {
        want(
            format!("successful operations of kind {kind}"),
            done.ok.get(kind).copied().unwrap_or(0),
            least.of_each_kind,
        );
    }
    for node in nodes {
        want(
            format!("reads at node {node}"),
            done.reads.get(node).copied().unwrap_or(0),
            least.reads_per_node,
        );
    }
    for (number, gap) in done.gaps.iter().enumerate() {
        want(
            format!("successful operations after {number} faults"),
            *gap,
            least.between_faults,
        );
    }
    let of = |fault: Fault| {
        fired
            .iter()
            .filter(|fired| fired.fault == fault)
            .filter(|fired| fault == Fault::JoinAndLeave || fired.after.term > fired.before.term)
            .count()
    };
    want(
        "leaders killed and replaced".to_owned(),
        of(Fault::KillLeader),
        least.leaders_killed,
    );
    want(
        "kills of all nodes survived".to_owned(),
        of(Fault::KillAll),
        least.all_killed,
    );
    want(
        "leaders that handed over".to_owned(),
        of(Fault::HandOver),
        least.handed_over,
    );
    want(
        "nodes that joined, voted and left".to_owned(),
        of(Fault::JoinAndLeave),
        least.joined,
    );
    want("writes that were redirected or repeated".to_owned(), done.repeated, 1);
    want(
        "operations under way when a fault struck".to_owned(),
        done.under_way,
        usize::from(!fired.is_empty()),
    );
    for code in NEVER {
        for code in [code.to_owned(), format!("{code}?")] {
            if let Some(times) = done.errors.get(&code) {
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
    use crate::cluster::Leader;
    use crate::history::End;

    const MINIMUMS: Minimums = Minimums {
        of_each_kind: 1,
        reads_per_node: 1,
        between_faults: 1,
        leaders_killed: 1,
        all_killed: 0,
        handed_over: 0,
        joined: 0,
    };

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

    fn fired() -> Fired {
        let leader = |term| Leader { node: 1, term };
        Fired {
            fault: Fault::KillLeader,
            before: leader(1),
            after: leader(2),
        }
    }

    #[test]
    fn run_counts_only_if_it_meets_every_minimum() {
        let operations = [
            operation(0, Call::Read, 1),
            operation(15, Call::Write { to: 1 }, 2),
            operation(30, Call::Cas { from: 1, to: 2 }, 1),
        ];
        let done = count(&operations, &[20]);
        assert_eq!((done.under_way, done.repeated, done.gaps.clone()), (1, 1, vec![2, 1]));
        assert_eq!(check(&done, &[1], &[fired()], &MINIMUMS), Vec::<String>::new());
        assert_eq!(
            check(&done, &[1, 2], &[fired()], &MINIMUMS).len(),
            1,
            "no reads at node 2"
        );
        assert_eq!(check(&done, &[1], &[], &MINIMUMS).len(), 1, "no fault fired");
        assert_eq!(
            check(&count(&operations[..2], &[20]), &[1], &[fired()], &MINIMUMS).len(),
            2,
            "no cas, none after"
        );
        let mut wrong = done;
        wrong.errors.insert("internal?".into(), 1);
        assert_eq!(check(&wrong, &[1], &[fired()], &MINIMUMS).len(), 1);
    }
}
