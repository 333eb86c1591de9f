//! Runs workloads under faults, and checks the result.

mod leaders;
mod summary;
mod workloads;

use std::{
    path::PathBuf,
    sync::Arc,
    thread::sleep,
    time::{Duration, Instant},
};

use api_client::Client;
use clap::ValueEnum as _;
use harness::Programs;
use rand::{SeedableRng as _, rngs::StdRng};

pub(crate) use self::summary::fault as fault_line;
pub use self::{summary::summary, workloads::Kind};
use crate::{
    Error, Result,
    cluster::Cluster,
    fault::Fault,
    history::Recorder,
    nemesis::{self, DEADLINE, Nemesis},
    record::{Record, SkippedNemesis, Violation},
    register_clients::Load,
    report,
    testbed::{Layout, Testbed},
    workload::{MEMBER_HOSTS, Setup},
};

/// Time without a fault after each recovery.
const QUIET_TIME: Duration = Duration::from_secs(1);

/// The parameters of a run.
#[derive(Debug, Clone)]
pub struct Plan {
    /// No fault begins after this time, once every nemesis has run.
    pub length: Duration,
    /// The nemeses, which must all run. If it is empty, all are chosen, and those that cannot run are skipped.
    pub nemeses: Vec<Fault>,
    /// The workloads, which are chosen like the nemeses.
    pub workloads: Vec<Kind>,
    /// The reason why this process has no namespaces of its own. The nodes then run on the loopback interface.
    pub no_namespaces: Option<String>,
    /// The load of the register workload.
    pub load: Load,
    /// The number of splits and merges that the elastic workload has to make. The faults go on until then.
    pub resizes: u32,
    /// Nodes.
    pub nodes: u16,
    /// Seed for the order of faults and the clients' choices. Runs are not repeatable, because they depend on timing.
    pub seed: u64,
    /// True if a wrong or vague report is only listed, so that only safety fails the run.
    pub tolerates_reports: bool,
    /// Directory for the histories, the verdict, the report and the nodes' logs. It is created if necessary.
    pub out: PathBuf,
    /// Settings of the nodes: `("MESHKIT_LOG__LEVEL", "debug")`.
    pub environment: Vec<(String, String)>,
}

/// Starts a mesh, runs the workloads under faults, and checks the result. Passes `progress` a line for each fault.
///
/// # Errors
/// The programs are missing, or the results cannot be written. Other errors are in the record.
pub fn run(plan: &Plan, mut progress: impl FnMut(&str)) -> Result<Record> {
    std::fs::create_dir_all(&plan.out).map_err(Error::file(&plan.out))?;
    let [verdict, skipped, page] = ["verdict.txt", "skipped.tsv", "report.html"].map(|name| plan.out.join(name));
    // An interrupted run must not leave the results of an earlier one.
    for path in [&verdict, &skipped, &page].into_iter().filter(|path| path.exists()) {
        std::fs::remove_file(path).map_err(Error::file(path))?;
    }
    let mut record = Record {
        title: "Live faults".to_owned(),
        tolerates_reports: plan.tolerates_reports,
        ..Record::default()
    };
    let plan = &without_skips(plan, &Programs::find()?, &mut record);
    let settings = [
        ("seed", plan.seed.to_string()),
        ("nodes", plan.nodes.to_string()),
        (
            "workloads",
            Vec::from_iter(plan.workloads.iter().map(Kind::to_string)).join(", "),
        ),
    ];
    record.settings = settings.map(|(name, value)| (name.to_owned(), value)).into();
    let ran = Testbed::prepare(layout(plan)).and_then(|mut testbed| {
        let ran = run_on(plan, &mut testbed, &mut record, &mut progress);
        let panics = testbed.save_logs(&plan.out);
        ran.and(panics.map(|panics| record.violations.extend(panics)))
    });
    if let Err(error) = ran {
        record.error.get_or_insert(error.to_string());
    }
    let skips = record.skipped.iter();
    let skips = skips.map(|skip| format!("{}\t{}\n", skip.name, skip.reason)).collect();
    for (path, text) in [(verdict, summary(&record)), (skipped, skips)] {
        std::fs::write(&path, text).map_err(Error::file(&path))?;
    }
    report::write(&record, &page)?;
    Ok(record)
}

/// Returns the plan with the workloads and nemeses that can run, and records the others.
fn without_skips(plan: &Plan, programs: &Programs, record: &mut Record) -> Plan {
    let mut can_run = |name: String, allowed: bool, reason: Option<String>| {
        let Some(reason) = reason else { return true };
        record
            .missing
            .extend((!allowed).then(|| format!("{name} was chosen, but cannot run")));
        record.skipped.push(SkippedNemesis { name, reason, allowed });
        false
    };
    let (all_kinds, all_faults) = (plan.workloads.is_empty(), plan.nemeses.is_empty());
    let mut workloads = if all_kinds {
        Kind::value_variants()
    } else {
        &plan.workloads[..]
    }
    .to_vec();
    workloads.retain(|kind| !all_kinds || *kind != Kind::Habits);
    workloads.retain(|kind| can_run(kind.to_string(), all_kinds, kind.missing(plan)));
    let mut nemeses = if all_faults {
        default_nemeses(&plan.workloads)
    } else {
        plan.nemeses.clone()
    };
    nemeses.retain(|fault| {
        let reason = missing_workload(*fault, &workloads).or_else(|| conflict(*fault, plan, &workloads));
        let reason = reason.map(str::to_owned);
        let reason = reason.or_else(|| plan.no_namespaces.clone().filter(|_| fault.needs_namespaces()));
        can_run(
            fault.to_string(),
            all_faults,
            reason.or_else(|| fault.missing_program(programs)),
        )
    });
    Plan {
        nemeses,
        workloads,
        ..plan.clone()
    }
}

/// Returns the nemeses of a run that names these workloads, and no nemesis.
fn default_nemeses(workloads: &[Kind]) -> Vec<Fault> {
    let mut nemeses = Fault::value_variants().to_vec();
    if workloads.contains(&Kind::Habits) {
        nemeses.retain(|fault| suits_habits(*fault));
    } else {
        nemeses.retain(|fault| *fault != Fault::Restore && !Fault::OF_HABITS.contains(fault));
    }
    nemeses
}

fn suits_habits(fault: Fault) -> bool {
    Fault::KILLS_AND_ELECTIONS.contains(&fault) || Fault::OF_HABITS.contains(&fault)
}

/// Returns the reason why a nemesis has no target among these workloads, if it has none.
fn missing_workload(fault: Fault, workloads: &[Kind]) -> Option<&'static str> {
    if fault.needs_agents() && !workloads.contains(&Kind::Agents) {
        return Some("needs the agents workload");
    }
    if Fault::OF_HABITS.contains(&fault) && !workloads.contains(&Kind::Habits) {
        return Some("needs the habits workload");
    }
    let has_members = workloads.iter().any(|kind| kind.has_members());
    (fault.needs_members() && !has_members).then_some("needs the ownership, the agents or the elastic workload")
}

/// Returns the reason why a fault cannot be part of this run, if there is one.
fn conflict(fault: Fault, plan: &Plan, workloads: &[Kind]) -> Option<&'static str> {
    if workloads.contains(&Kind::Habits) && !suits_habits(fault) {
        Some("needs a store that checks tokens, which the habits workload lacks")
    } else if fault != Fault::Restore {
        None
    } else if workloads.iter().any(|kind| !kind.has_members()) {
        Some("loses writes, which the registers and watches workloads do not allow")
    } else {
        let mut others = plan.nemeses.iter();
        others
            .any(|other| other.conflicts_with_restore())
            .then_some("cannot run with region-loss, full-disk or membership")
    }
}

fn layout(plan: &Plan) -> Layout {
    let has_members = plan.workloads.iter().any(|kind| kind.has_members());
    Layout {
        nodes: plan.nodes.into(),
        members: if has_members { MEMBER_HOSTS as u64 } else { 0 },
        namespaces: plan.no_namespaces.is_none(),
        relays: plan.nemeses.contains(&Fault::HeldBytes),
        shims: plan.nemeses.iter().any(|fault| fault.needs_shims()),
        disks: plan.nemeses.contains(&Fault::FullDisk),
        released: plan.nemeses.contains(&Fault::Upgrade),
        environment: plan.environment.clone(),
    }
}

fn run_on(plan: &Plan, testbed: &mut Testbed, record: &mut Record, progress: &mut impl FnMut(&str)) -> Result<()> {
    testbed.bootstrap()?;
    let mut runtime = tokio::runtime::Builder::new_multi_thread();
    let runtime = runtime.worker_threads(2).enable_all().build().map_err(Error::Runtime)?;
    let setup = Setup {
        cluster: Cluster::of(testbed.mesh())?,
        recorder: Arc::new(Recorder::create(&plan.out.join("history.jsonl"))?),
        runtime: runtime.handle().clone(),
        programs: testbed.mesh().programs().clone(),
        out: plan.out.clone(),
        scratch: testbed.mesh().scratch().to_owned(),
        seed: plan.seed,
        first_member_slot: testbed.first_member_slot(),
    };
    let client = runtime.block_on(async { setup.cluster.client_at(1) })?;
    let leaders = leaders::observe(&setup, &client);
    let workloads = plan
        .workloads
        .iter()
        .map(|kind| kind.start(&setup, testbed.mesh(), plan));
    let mut workloads = workloads.collect::<Result<Vec<_>>>()?;
    let nemesis = Nemesis {
        testbed,
        workloads: &mut workloads,
        setup: &setup,
        client: &client,
        rng: StdRng::seed_from_u64(plan.seed),
        faults: &mut record.faults,
    };
    let mut ran = inject_faults(plan, nemesis, progress).map(|stuck| record.violations.extend(stuck));
    let has_recovered = ran.is_ok() && record.violations.is_empty();
    record.leaders = leaders.lock().clone();
    for workload in workloads {
        let finished = workload.finish(record);
        ran = ran.and(finished);
    }
    if has_recovered {
        let count = record.faults.len();
        record
            .checked
            .push(format!("{count} faults fired, and the mesh recovered from each"));
        runtime.block_on(check_digests(&setup.cluster, &client, record))?;
        verify_audit(testbed, record)?;
    }
    ran
}

/// Injects rounds of faults, one at a time. Returns a violation if the mesh does not recover from one.
fn inject_faults(plan: &Plan, mut nemesis: Nemesis<'_>, progress: &mut impl FnMut(&str)) -> Result<Option<Violation>> {
    nemesis.wait_recovered()?;
    let (end, mut order) = (Instant::now() + plan.length, StdRng::seed_from_u64(plan.seed));
    let mut is_first = true;
    let goes_on = |nemesis: &Nemesis<'_>| {
        Instant::now() < end || nemesis.workloads.iter().any(|workload| workload.needs_more_faults())
    };
    while is_first || goes_on(&nemesis) {
        sleep(QUIET_TIME);
        for fault in nemesis::round(&plan.nemeses, is_first, &mut order) {
            if !is_first && !goes_on(&nemesis) {
                break;
            }
            let injected = nemesis.inject(fault);
            injected.map_err(|error| harness::Error::new(format!("cannot complete {fault}: {error}")))?;
            if let Some(span) = nemesis.faults.last() {
                progress(&summary::fault(span));
            }
            if let Err(error) = nemesis.wait_recovered() {
                return Ok(Some(Violation::new("recovery", format!("after {fault}: {error}"))));
            }
            sleep(QUIET_TIME);
        }
        is_first = false;
    }
    Ok(None)
}

/// Checks that all nodes have the same state at the same revision, and no alarms of their own.
async fn check_digests(cluster: &Cluster, client: &Client, record: &mut Record) -> Result<()> {
    let statuses = cluster.wait_settled(client, DEADLINE).await?;
    let mut digests: Vec<&str> = statuses.iter().map(|(_, status)| status.digest.as_str()).collect();
    digests.dedup();
    let revision = statuses.first().map_or(0, |(_, status)| status.revision);
    if digests.len() != 1 || digests.first().is_none_or(|digest| digest.is_empty()) {
        let problem = format!("at revision {revision} the nodes' digests are {digests:?}");
        record.violations.push(Violation::new("agreement", problem));
    } else {
        let count = statuses.len();
        record
            .checked
            .push(format!("equal digests of {count} nodes at revision {revision}"));
    }
    for (node, status) in &statuses {
        // The end of a workload's members may raise an alarm of the mesh, which has node 0.
        for alarm in status.alarms.iter().filter(|alarm| alarm.node != 0) {
            let problem = format!(
                "node {node} shows alarm {} of node {}: {}",
                alarm.name, alarm.node, alarm.detail
            );
            record.violations.push(Violation::new("recovery", problem));
        }
    }
    Ok(())
}

fn verify_audit(testbed: &Testbed, record: &mut Record) -> Result<()> {
    for node in testbed.mesh().ids() {
        let verified = testbed.mesh().mesh_at(node, ["audit", "verify"])?;
        if verified.success() {
            record
                .checked
                .push(format!("audit chain and signatures at node {node}"));
        } else {
            let problem = format!(
                "`mesh audit verify` at node {node}: {}{}",
                verified.stdout, verified.stderr
            );
            record.violations.push(Violation::new("audit trail", problem));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;

    #[test]
    fn nemesis_that_cannot_run_is_reported_and_fails_the_run_if_it_was_chosen() {
        let skips = |nemeses: &[Fault]| {
            let plan = Plan {
                length: Duration::ZERO,
                nemeses: nemeses.to_vec(),
                workloads: vec![Kind::Registers],
                no_namespaces: Some("needs namespaces".to_owned()),
                load: Load {
                    clients: 3,
                    pause: Duration::ZERO,
                },
                resizes: 0,
                nodes: 3,
                seed: 0,
                tolerates_reports: false,
                out: PathBuf::new(),
                environment: Vec::new(),
            };
            let mut record = Record::default();
            let left = without_skips(&plan, &Programs::in_directory(Path::new("none")), &mut record);
            (left.nemeses, record)
        };
        let (left, record) = skips(&[]);
        let only_if_named = [Fault::Restore].len() + Fault::OF_HABITS.len();
        assert_eq!(
            left.len() + record.skipped.len(),
            Fault::value_variants().len() - only_if_named
        );
        let text = summary(&record);
        for line in [
            "upgrade: none/released",
            "held-bytes: needs namespaces",
            "kill-member: needs the ownership",
            "pause-service: needs the agents",
        ] {
            assert!(text.contains(line) && record.passed(), "{text}");
        }
        let (left, record) = skips(&[Fault::KillAll, Fault::FullDisk, Fault::Restore]);
        assert_eq!((left, record.passed()), (vec![Fault::KillAll], false));
    }
}
