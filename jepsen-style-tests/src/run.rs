//! Runs the register workload under faults, and checks the result.

use std::{
    fmt::Write as _,
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::{Duration, Instant},
};

use api_client::Client;
use harness::Mesh;
use rand::{SeedableRng as _, rngs::StdRng};
use tokio::runtime::Runtime;

use crate::{
    Error, Result,
    cluster::Cluster,
    gates::{self, Counts, Minimums},
    history::{History, Recorder},
    keys::Keys,
    nemesis::{Fault, InjectedFault, Nemesis},
    recency,
    record::Violation,
    register, trail,
    workload::{self, Shared},
};

/// All nodes are killed at once after this many leader kills, and at the end.
const KILL_ALL_AFTER: u32 = 4;

/// Timeout for the nodes to agree at the end.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(30);

/// The parameters of a run.
#[derive(Debug, Clone)]
pub struct Plan {
    /// Duration of the workload, including faults. It is extended if the faults take longer.
    pub length: Duration,
    /// Number of leaders to kill, spread over the run. The run also kills all nodes at once, transfers leadership, and
    /// adds and removes nodes.
    pub kills: u32,
    /// Clients, spread over the nodes.
    pub clients: u32,
    /// Nodes.
    pub nodes: u16,
    /// The mean pause between two operations of a client.
    pub pause: Duration,
    /// Seed for the clients' choices. Runs are not repeatable, because they depend on timing.
    pub seed: u64,
    /// Directory for the history, the verdict and, after a failure, the nodes' logs. It is created if necessary.
    pub out: PathBuf,
    /// Settings of the nodes: `("MESHKIT_LOG__LEVEL", "debug")`.
    pub environment: Vec<(String, String)>,
}

/// The result of a run.
#[derive(Debug)]
pub struct Verdict {
    /// The operation counts.
    pub counts: Counts,
    /// The faults.
    pub fired: Vec<InjectedFault>,
    /// The violations found.
    pub violations: Vec<String>,
    /// The unmet coverage requirements. The run counts only if there are none.
    pub missing: Vec<String>,
    /// The recorded history.
    pub history: PathBuf,
    /// Descriptions of the checks that were made.
    pub checked: Vec<String>,
}

impl Verdict {
    /// Returns true if the run counts and found no violation.
    pub fn passed(&self) -> bool {
        self.violations.is_empty() && self.missing.is_empty()
    }

    /// Returns the verdict as text.
    pub fn summary(&self) -> String {
        let mut text = String::new();
        let ok: Vec<_> = self
            .counts
            .ok
            .iter()
            .map(|(kind, times)| format!("{times} {kind}"))
            .collect();
        let errors: Vec<_> = self
            .counts
            .errors
            .iter()
            .map(|(code, times)| format!("{times} {code}"))
            .collect();
        let mut line = |label: &str, value: String| {
            let _ = writeln!(text, "{label:<12}{value}");
        };
        line("history", self.history.display().to_string());
        line("succeeded", ok.join(", "));
        line(
            "failed",
            if errors.is_empty() {
                "none".to_owned()
            } else {
                format!("{} (? = unknown outcome)", errors.join(", "))
            },
        );
        line(
            "retried",
            format!(
                "{} writes, including redirects; {} operations were in flight during a fault",
                self.counts.retried, self.counts.in_flight
            ),
        );
        for fired in &self.fired {
            let (before, after) = (fired.before, fired.after);
            line(
                "fault",
                format!(
                    "{:?}: node {} of term {}, then node {} of term {}",
                    fired.fault, before.node, before.term, after.node, after.term
                ),
            );
        }
        for checked in &self.checked {
            line("checked", checked.clone());
        }
        for missing in &self.missing {
            line("MISSING", missing.clone());
        }
        for violation in &self.violations {
            line("VIOLATION", violation.clone());
        }
        line(
            "verdict",
            if self.passed() {
                "good".to_owned()
            } else {
                "BAD".to_owned()
            },
        );
        text
    }
}

/// Checks a history for linearizability and for stale responses. Returns the violations.
pub fn check_history(history: &History) -> Vec<Violation> {
    let operations = history.operations();
    let mut violations = recency::check(&operations);
    violations.extend(register::check(&operations));
    violations
}

/// Starts a mesh, runs the workload under faults, and checks the result.
///
/// # Errors
/// The run could not be completed. Violations are in the verdict instead.
pub fn run(plan: &Plan) -> Result<Verdict> {
    let failed = |path: &Path| {
        let path = path.to_owned();
        move |error| Error::File { path, error }
    };
    std::fs::create_dir_all(&plan.out).map_err(failed(&plan.out))?;
    let mut mesh = Mesh::start(harness::Options {
        nodes: plan.nodes,
        environment: plan.environment.clone(),
    })?;
    let result = run_and_check(plan, &mut mesh);
    let good = matches!(&result, Ok(verdict) if verdict.passed());
    if !good {
        let logs = plan.out.join("nodes.log");
        std::fs::write(&logs, mesh.logs()).map_err(failed(&logs))?;
    }
    if let Ok(verdict) = &result {
        let path = plan.out.join("verdict.txt");
        std::fs::write(&path, verdict.summary()).map_err(failed(&path))?;
    }
    result
}

fn run_and_check(plan: &Plan, mesh: &mut Mesh) -> Result<Verdict> {
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(2)
        .enable_all()
        .build()
        .map_err(Error::Runtime)?;
    let cluster = Cluster::of(mesh)?;
    let first = cluster.nodes().first().map_or(1, |(id, _)| *id);
    let client = runtime.block_on(async { cluster.client_at(first) })?;
    let path = plan.out.join("history.jsonl");
    let (recorder, fired) = run_workload(plan, mesh, &runtime, &cluster, &client, &path)?;

    let history = recorder;
    let operations = history.operations();
    let kill_times_us: Vec<u64> = history
        .faults()
        .iter()
        .filter(|(_, fault)| fault.starts_with("kill"))
        .map(|(at_us, _)| *at_us)
        .collect();
    let counts = gates::count(&operations, &kill_times_us);
    let nodes: Vec<u64> = cluster.nodes().iter().map(|(id, _)| *id).collect();
    let missing = gates::check(&counts, &nodes, &fired, &minimums(plan));

    let mut violations: Vec<String> = check_history(&history).iter().map(ToString::to_string).collect();
    let keys: std::collections::BTreeSet<_> = operations.iter().map(|operation| &operation.key).collect();
    let mut checked = vec![format!(
        "{} operations on {} registers for linearizability",
        operations.len(),
        keys.len()
    )];
    let applied = runtime.block_on(trail::read(&client))?;
    violations.extend(trail::check(&operations, &applied));
    checked.push(format!(
        "{} applied writes of the audit trail against the history",
        applied.len()
    ));
    violations.extend(runtime.block_on(check_digests(&cluster, &client, &mut checked))?);
    for node in nodes {
        let verified = mesh.mesh_at(node, ["audit", "verify"])?;
        if verified.success() {
            checked.push(format!("audit chain and signatures at node {node}"));
        } else {
            violations.push(format!(
                "`mesh audit verify` at node {node}: {}{}",
                verified.stdout, verified.stderr
            ));
        }
    }
    Ok(Verdict {
        counts,
        fired,
        violations,
        missing,
        history: path,
        checked,
    })
}

/// Runs the workload under faults. Returns the history and the faults.
fn run_workload(
    plan: &Plan,
    mesh: &mut Mesh,
    runtime: &Runtime,
    cluster: &Cluster,
    client: &Client,
    path: &Path,
) -> Result<(History, Vec<InjectedFault>)> {
    let mut rng = StdRng::seed_from_u64(plan.seed);
    let width = usize::try_from(plan.clients / 3).unwrap_or(1).max(1);
    let keys = runtime.block_on(Keys::start(client.clone(), width));
    let keys = keys.ok_or_else(|| Error::Timeout {
        what: "the first registers".into(),
        seconds: 30,
    })?;
    let shared = Arc::new(Shared {
        cluster: cluster.clone(),
        keys,
        recorder: Recorder::create(path)?,
        pause: plan.pause,
        stop: AtomicBool::new(false),
    });
    let start = Instant::now();
    let tasks = {
        let _within = runtime.enter();
        workload::start(&shared, plan.clients, plan.seed)?
    };
    let mut nemesis = Nemesis {
        mesh,
        cluster,
        client,
        recorder: &shared.recorder,
        runtime: runtime.handle(),
        joined: 0,
    };
    let faults = fault_schedule(plan.kills);
    let mut fired = Vec::new();
    let mut injected = Ok(());
    let strikes = u32::try_from(faults.len()).unwrap_or(u32::MAX);
    for (fault, number) in faults.iter().zip(1..) {
        // Spread the faults evenly, with a quiet period before the first and after the last.
        let due = start + plan.length.mul_f64(f64::from(number) / f64::from(strikes + 1));
        std::thread::sleep(
            due.saturating_duration_since(Instant::now())
                .max(Duration::from_millis(1_000)),
        );
        match nemesis.inject(*fault, &mut rng) {
            Ok(one) => fired.push(one),
            Err(error) => {
                injected = Err(error);
                break;
            }
        }
    }
    let quiet = if injected.is_ok() {
        Duration::from_secs(2)
    } else {
        Duration::ZERO
    };
    std::thread::sleep(
        (start + plan.length)
            .saturating_duration_since(Instant::now())
            .max(quiet),
    );
    shared.stop.store(true, Ordering::Relaxed);
    runtime.block_on(async {
        for task in tasks {
            // A client that panicked is a bug in this program. Its operation stays open in the history.
            if let Ok(worked) = task.await {
                worked?;
            }
        }
        Ok::<_, Error>(())
    })?;
    injected?;
    Ok((shared.recorder.history()?, fired))
}

/// Returns the fault schedule. Each leader kill follows a transfer or a membership change. All nodes are killed after
/// every few, and at the end.
fn fault_schedule(kills: u32) -> Vec<Fault> {
    let mut faults = Vec::new();
    for number in 1..=kills {
        faults.push(if number % 2 == 1 {
            Fault::HandOver
        } else {
            Fault::JoinAndLeave
        });
        faults.push(Fault::KillLeader);
        if number % KILL_ALL_AFTER == 0 || number == kills {
            faults.push(Fault::KillAll);
        }
    }
    faults
}

fn minimums(plan: &Plan) -> Minimums {
    let faults = fault_schedule(plan.kills);
    let count = |wanted: Fault| faults.iter().filter(|fault| **fault == wanted).count();
    // One operation of each kind per second: far below what a healthy mesh does, far above none.
    let seconds = usize::try_from(plan.length.as_secs()).unwrap_or(usize::MAX);
    Minimums {
        of_each_kind: seconds,
        reads_per_node: (seconds / 2).max(1),
        between_faults: 10,
        leaders_killed: count(Fault::KillLeader),
        all_killed: count(Fault::KillAll),
        handed_over: count(Fault::HandOver),
        joined: count(Fault::JoinAndLeave),
    }
}

/// Checks that all nodes have the same state at the same revision, and no alarms.
async fn check_digests(cluster: &Cluster, client: &Client, checked: &mut Vec<String>) -> Result<Vec<String>> {
    let statuses = cluster.wait_settled(client, SETTLE_TIMEOUT).await?;
    let mut digests: Vec<&str> = statuses.iter().map(|(_, status)| status.digest.as_str()).collect();
    digests.dedup();
    let revision = statuses.first().map_or(0, |(_, status)| status.revision);
    let mut violations = Vec::new();
    if digests.len() != 1 || digests.first().is_none_or(|digest| digest.is_empty()) {
        violations.push(format!("at revision {revision} the nodes' digests are {digests:?}"));
    } else {
        checked.push(format!(
            "equal digests of {} nodes at revision {revision}",
            statuses.len()
        ));
    }
    for (node, status) in &statuses {
        for alarm in &status.alarms {
            violations.push(format!(
                "node {node} shows alarm {} of node {}: {}",
                alarm.name, alarm.node, alarm.detail
            ));
        }
    }
    Ok(violations)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_nodes_are_killed_periodically_and_at_the_end() {
        use Fault::{HandOver, JoinAndLeave, KillAll, KillLeader};
        assert_eq!(fault_schedule(0), []);
        assert_eq!(fault_schedule(1), [HandOver, KillLeader, KillAll]);
        let four = [
            HandOver,
            KillLeader,
            JoinAndLeave,
            KillLeader,
            HandOver,
            KillLeader,
            JoinAndLeave,
            KillLeader,
            KillAll,
        ];
        assert_eq!(fault_schedule(4), four);
        assert_eq!(fault_schedule(5)[..9], four);
        assert_eq!(fault_schedule(5)[9..], [HandOver, KillLeader, KillAll]);
    }
}
