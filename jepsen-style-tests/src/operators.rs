//! A workload of many concurrent operators.
//!
//! It checks that each change, request and approval is applied once, is in the audit trail, and reaches every watcher.
//! It also compares the rate of the full workload with that of plain changes.
//!
//! A run has phases. In *plain* phases, operators change shared peers, with and without ETags, and sometimes twice
//! under one idempotency key. In *full* phases they also request mass drains and edits of clusters and settings, which
//! other operators must approve. Watchers then follow the nodes in every form.
//!
//! Plain and full phases alternate, so that other load on the machine affects both. In a final full phase, the leader
//! is killed. Then [`check()`] compares the operators' [`journal`], the audit trail ([`trail_index`]) and the watchers' events.
//!
//! Operators choose at random, so a run may lack a rare event, such as a rejected request. Extra phases then follow.

mod approvals;
pub mod check;
mod coverage;
mod drains;
pub mod journal;
mod phase;
mod principals;
pub(crate) mod sse;
mod stage;
mod tracker;
pub mod trail_index;
pub mod watchers;
mod work;

use std::{
    collections::BTreeSet,
    fmt::Write as _,
    sync::Arc,
    time::{Duration, Instant},
};

use api_client::Client;
use harness::Mesh;
use proto::v1::{
    AuditRecord, GetConfigRequest, ListApprovalsRequest, ListClustersRequest, ListOperationsRequest, ListPeersRequest,
};

use crate::{Error, Result, cluster::Cluster, error::Doing as _};

pub use check::{Evidence, check};
pub use phase::Phase;
use stage::SharedState;

/// Timeout for the nodes to agree at the end, and to commit their last refusals.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(60);

/// Interval between reads of the trail while refusals are missing from it.
const REREAD_PERIOD: Duration = Duration::from_millis(500);

/// Number of concurrent mass drains.
const MASS_DRAINS: usize = 2;

/// Duration of an extra phase, which runs while a required kind of event is missing.
const EXTRA_PHASE_LENGTH: Duration = Duration::from_secs(5);

/// Maximum number of extra phases.
const MAX_EXTRA_PHASES: usize = 12;

/// The parameters of a run.
#[derive(Debug, Clone)]
pub struct Plan {
    /// Operators, each with a token and a client.
    pub operators: usize,
    /// Peers that they share.
    pub peers: usize,
    /// Cluster records that the peers are spread over.
    pub clusters: usize,
    /// Duration of each phase.
    pub length: Duration,
    /// Pairs of a plain and a full phase.
    pub rounds: usize,
    /// If true, every node is watched in every form in the measured phases too, as in the kill phase. Otherwise one
    /// node is watched over gRPC, one over server-sent events, and one for the audit trail.
    pub watch_all: bool,
    /// If true, a final full phase kills the leader.
    pub kill: bool,
    /// Seed for the operators' choices. Runs are not repeatable, because they depend on timing.
    pub seed: u64,
    /// Settings of the nodes.
    pub environment: Vec<(String, String)>,
}

/// The result of a run.
pub struct Verdict {
    /// The phases, in order.
    pub phases: Vec<Phase>,
    /// The collected evidence.
    pub evidence: Evidence,
    /// The violations found.
    pub violations: Vec<String>,
    /// The unmet coverage requirements. The run counts only if there are none.
    pub missing: Vec<String>,
    /// The audit records, if the caller asked to keep them.
    pub trail: Vec<AuditRecord>,
}

impl Verdict {
    /// Returns true if the run counts and found no violation.
    pub fn passed(&self) -> bool {
        self.violations.is_empty() && self.missing.is_empty()
    }

    /// Returns the rate of each full phase, divided by the rate of the plain phase before it.
    pub fn ratios(&self) -> Vec<f64> {
        let pairs = self.phases.windows(2).filter_map(|two| match two {
            [plain, full] if plain.name == phase::PLAIN && full.name == phase::FULL => Some(full.rate() / plain.rate()),
            _ => None,
        });
        pairs.collect()
    }

    /// Returns the median of [`Verdict::ratios`], which discounts phases disturbed by other load.
    pub fn ratio(&self) -> Option<f64> {
        median(self.ratios())
    }

    /// Returns the median CPU time per change in plain phases, divided by that in full phases.
    ///
    /// It includes nodes, operators and watchers. It equals the ratio of the rates on an otherwise idle, CPU-bound
    /// machine.
    pub fn cpu_ratio(&self) -> Option<f64> {
        let median_cpu = |name: &str| {
            let phases = self.phases.iter().filter(|phase| phase.name == name);
            let each = phases.map(|phase| {
                let (nodes, own) = phase.cpu_us();
                nodes + own
            });
            median(each.collect())
        };
        Some(median_cpu(phase::PLAIN)? / median_cpu(phase::FULL)?)
    }

    /// Returns the verdict as text.
    pub fn summary(&self) -> String {
        let mut text = String::from(
            "| phase | s | acknowledged/s | all revisions/s | CPU us each: nodes | operators and watchers |\n|---|---|---|---|---|---|\n",
        );
        for phase in &self.phases {
            let (seconds, name) = (phase.duration.as_secs_f64(), phase.name);
            let all = phase.revisions as f64 / seconds.max(f64::EPSILON);
            let (rate, (nodes, own)) = (phase.rate(), phase.cpu_us());
            let _ = writeln!(
                text,
                "| {name} | {seconds:.1} | {rate:.0} | {all:.0} | {nodes:.0} | {own:.0} |"
            );
        }
        if let (Some(ratio), Some(cpu)) = (self.ratio(), self.cpu_ratio()) {
            let each: Vec<_> = self.ratios().iter().map(|ratio| format!("{ratio:.2}")).collect();
            let each = each.join(", ");
            let _ = writeln!(
                text,
                "\nfull to plain: {ratio:.2} ({each}); by processor time {cpu:.2}\n"
            );
        }
        for (what, times) in coverage::counts(&self.evidence) {
            let _ = writeln!(text, "{what:<44} {times:>8}");
        }
        for missing in &self.missing {
            let _ = writeln!(text, "MISSING     {missing}");
        }
        for violation in self.violations.iter().take(30) {
            let _ = writeln!(text, "VIOLATION   {violation}");
        }
        let word = if self.passed() { "good" } else { "BAD" };
        let _ = writeln!(text, "{} violations: {word}", self.violations.len());
        text
    }
}

fn median(mut values: Vec<f64>) -> Option<f64> {
    values.sort_unstable_by(f64::total_cmp);
    let (low, high) = (
        values.get(values.len().checked_sub(1)? / 2)?,
        values.get(values.len() / 2)?,
    );
    Some((low + high) / 2.0)
}

/// Starts a mesh, runs the operators, and checks the result. If `keep` is true, the verdict includes the audit records.
///
/// # Errors
/// The run could not be completed. Violations are in the verdict instead.
pub fn run(plan: &Plan, keep: bool, progress: impl Fn(&str)) -> Result<Verdict> {
    let mut mesh = Mesh::start(harness::Options {
        nodes: 3,
        environment: plan.environment.clone(),
    })?;
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(2)
        .enable_all()
        .build()
        .map_err(Error::Runtime)?;
    let cluster = Cluster::of(&mesh)?;
    let people = {
        let _within = runtime.enter();
        principals::Principals::create(&mesh, plan.operators)?
    };
    let root = people.root.client.clone();
    let shared = runtime.block_on(SharedState::populate(&root, plan.peers, plan.clusters, MASS_DRAINS))?;
    let mut work = phase::PhaseRunner::new(Arc::new(shared), people, plan.seed);
    let (mut phases, mut watched) = (Vec::new(), Vec::new());
    for _ in 0..plan.rounds {
        progress("plain changes");
        phases.push(runtime.block_on(work.run_plain(&mesh, plan.length))?);
        progress("full workload");
        let (phase, received) = runtime.block_on(work.run_full(&mesh, &cluster, plan.watch_all, plan.length))?;
        phases.push(phase);
        watched.extend(received);
    }
    if plan.kill {
        progress("full workload with a leader kill");
        let (phase, received) = work.run_with_kill(&mut mesh, &cluster, &runtime, plan.length)?;
        phases.push(phase);
        watched.extend(received);
    }
    let max_phases = phases.len() + MAX_EXTRA_PHASES;
    let mut last_phase_ended = Instant::now();
    let (evidence, trail, missing) = loop {
        progress("reading the trail");
        let mut trail = Vec::new();
        let evidence = collect_evidence(&root, &cluster, work.journal(), watched, plan.kill, |record| {
            if keep {
                trail.push(record);
            }
        });
        let evidence = runtime.block_on(evidence)?;
        // A node commits its refusals once a second, so the last ones may not be in the trail yet.
        if last_phase_ended.elapsed() < SETTLE_TIMEOUT && !check::check_refusals(&evidence).is_empty() {
            std::thread::sleep(REREAD_PERIOD);
            watched = evidence.watched;
            continue;
        }
        let missing = coverage::missing(plan, &evidence);
        if missing.is_empty() || phases.len() >= max_phases {
            break (evidence, trail, missing);
        }
        progress(&format!("extra phase, because the run lacks: {}", missing.join("; ")));
        let (phase, received) = runtime.block_on(work.run_full(&mesh, &cluster, plan.watch_all, EXTRA_PHASE_LENGTH))?;
        phases.push(Phase {
            name: phase::EXTRA,
            ..phase
        });
        watched = evidence.watched;
        watched.extend(received);
        last_phase_ended = Instant::now();
    };
    let mut violations = check(&evidence);
    for node in mesh.ids() {
        let verified = mesh.mesh_at(node, ["audit", "verify"])?;
        if !verified.success() {
            violations.push(format!(
                "`mesh audit verify` at node {node}: {}{}",
                verified.stdout, verified.stderr
            ));
        }
    }
    violations.extend(runtime.block_on(check_digests(&cluster, &root))?);
    Ok(Verdict {
        phases,
        evidence,
        violations,
        missing,
        trail,
    })
}

/// Collects the evidence at the end of a run.
async fn collect_evidence(
    root: &Client,
    cluster: &Cluster,
    journal: Vec<journal::Entry>,
    watched: Vec<watchers::WatchLog>,
    killed: bool,
    mut keep: impl FnMut(AuditRecord),
) -> Result<Evidence> {
    cluster.wait_settled(root, SETTLE_TIMEOUT).await?;
    let left = list_final_records(root).await?;
    let mut audit = trail_index::TrailIndex::default();
    trail_index::read(root, |record| {
        audit.add(&record);
        keep(record);
    })
    .await?;
    Ok(Evidence {
        journal,
        audit,
        watched,
        final_lists: left,
        killed,
    })
}

/// Lists the remaining records of each kind, each list with its revision.
async fn list_final_records(root: &Client) -> Result<Vec<check::FinalList>> {
    macro_rules! list {
        ($kind:literal $call:ident $request:ident) => {{
            let mut left = check::FinalList::new($kind);
            let mut cursor = String::new();
            loop {
                let request = $request {
                    limit: 1_000,
                    cursor,
                    ..$request::default()
                };
                let page = root.$call(request).await.doing("listing records")?.message;
                left.revision = page.revision;
                let items = page.items.into_iter().map(|item| (item.id, (item.version, item.etag)));
                left.records.extend(items);
                if page.next_cursor.is_empty() {
                    break left;
                }
                cursor = page.next_cursor;
            }
        }};
    }
    let config = root
        .get_config(GetConfigRequest {})
        .await
        .doing("reading the settings")?;
    let mut settings = check::FinalList::new("config");
    settings.revision = config.meta.revision.unwrap_or(0);
    let config = config.message;
    settings
        .records
        .insert(journal::CONFIG.to_owned(), (config.version, config.etag));
    Ok(vec![
        list!("peer" list_peers ListPeersRequest),
        list!("cluster" list_clusters ListClustersRequest),
        list!("operation" list_operations ListOperationsRequest),
        list!("approval" list_approvals ListApprovalsRequest),
        settings,
    ])
}

/// Checks that all nodes have the same state at the same revision.
async fn check_digests(cluster: &Cluster, root: &Client) -> Result<Option<String>> {
    let statuses = cluster.wait_settled(root, SETTLE_TIMEOUT).await?;
    let digests: BTreeSet<_> = statuses.iter().map(|(_, status)| &status.digest).collect();
    Ok((digests.len() != 1).then(|| format!("the nodes' digests are {digests:?}")))
}
