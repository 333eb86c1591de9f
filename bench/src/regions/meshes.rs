//! Independent meshes of two one-node clusters that fail over at once.

use std::{
    sync::Arc,
    thread,
    time::{Duration, Instant},
};

use api_client::{TlsConnect, methods};
use harness::{RegionOptions, Regions, wait_until};
use http_body_util::BodyExt as _;
use proto::v1;
use tokio::runtime::Handle;

use super::{Options, Report, call, each_audit_record, promote, writers::Writers};
use crate::{Error, Result, link::Link};

/// The audit records of one planned failover, in order.
const ACTIONS: [&str; 4] = [
    "clusters.promote",
    "failover.freeze",
    "failover.hand_over",
    "failover.finish",
];
/// Timeout for the metrics to show the end of the failover.
const METRICS_TIMEOUT: Duration = Duration::from_secs(10);

pub fn measure(options: &Options, report: &mut Report) -> Result<()> {
    let start = |_| {
        Ok(Regions::start(RegionOptions {
            witness: false,
            ..RegionOptions::default()
        })?)
    };
    let meshes = (0..options.meshes).map(start).collect::<Result<Vec<_>>>()?;
    let rate = options.rate.div_ceil(options.meshes.into());
    let load = |mesh| Ok(Writers::register(mesh, 1)?.start(Some(rate)));
    let loads = meshes.iter().map(load).collect::<Result<Vec<_>>>()?;
    let start = Instant::now();
    thread::scope(|scope| {
        let commands: Vec<_> = meshes
            .iter()
            .map(|mesh| scope.spawn(|| promote(mesh, 1, "--wait")))
            .collect();
        let join = |command: thread::ScopedJoinHandle<'_, _>| {
            command.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
        };
        commands.into_iter().try_for_each(join)
    })?;
    report.check_duration(
        &format!("{} meshes at once: slowest failover", meshes.len()),
        Some(start.elapsed()),
        30,
    );
    thread::sleep(options.window());

    let (mut lost, mut operations, mut audits, mut metrics) = (0, 0, 0, 0);
    for (mesh, load) in meshes.iter().zip(loads) {
        let (writes, admin) = (load.stop(), mesh.client(1, "admin")?);
        lost += writes.failures.len() + writes.lost(&admin)?.len();
        let listed = call::<methods::ListOperations>(&admin, Default::default())?.items;
        let ends = listed.iter().map(|operation| (operation.kind(), operation.state()));
        operations += usize::from(ends.ne([(v1::operation::Kind::Failover, v1::operation::State::Succeeded)]));
        audits += usize::from(!is_audited(mesh)?);
        let mut wrong = Ok(Vec::new());
        let settled = wait_until(METRICS_TIMEOUT, "healthy metrics", || {
            wrong = wrong_metrics(mesh);
            wrong.as_ref().is_ok_and(Vec::is_empty)
        });
        if settled.is_err() {
            metrics += 1;
            report.note("meshes: wrong metrics", wrong?.join(", "));
        }
    }
    report.check_zero("meshes: writes that failed or were lost", lost);
    report.check_zero("meshes without exactly one succeeded operation", operations);
    report.check_zero("meshes whose audit trail lacks a step or does not verify", audits);
    report.check_zero("meshes with a wrong value in a metric that alerts use", metrics);
    Ok(())
}

fn is_audited(mesh: &Regions) -> Result<bool> {
    let mut steps = Vec::new();
    each_audit_record(&mesh.client(1, "admin")?, |record| {
        if ACTIONS.contains(&record.action.as_str()) && record.outcome() == v1::audit_record::Outcome::Applied {
            steps.push(record);
        }
    })?;
    Ok(steps.iter().map(|step| &step.action).eq(ACTIONS)
        && (steps[0].actor.as_str(), steps[0].reason.as_str()) == ("dev-admin", "bench")
        && mesh.mesh(1, ["audit", "verify"]).success())
}

/// Returns the series that are absent or out of range after a failover to region 1.
fn wrong_metrics(mesh: &Regions) -> Result<Vec<String>> {
    let (old, new, pages) = (mesh.id(0), mesh.id(1), [scrape(mesh, 0)?, scrape(mesh, 1)?]);
    let mut expected = vec![
        (
            0,
            format!(r#"replication_role{{cluster="{old}",role="passive"}}"#),
            1.0..=1.0,
        ),
        (
            1,
            format!(r#"replication_role{{cluster="{new}",role="active"}}"#),
            1.0..=1.0,
        ),
        (
            1,
            format!(r#"replication_link{{cluster="{old}",state="streaming"}}"#),
            1.0..=1.0,
        ),
        (1, format!(r#"replication_lag_seconds{{cluster="{old}"}}"#), 0.0..=5.0),
        (1, "replication_serving".to_owned(), 1.0..=1.0),
    ];
    for region in [0, 1] {
        let ended = r#"failover_ended_timestamp_seconds{outcome="succeeded"}"#;
        expected.push((region, ended.to_owned(), 1.0..=f64::MAX));
        for idle in [
            r#"failover_step{step="handed_over"}"#,
            "replication_tail_revisions",
            "replication_faults_total",
        ] {
            expected.push((region, idle.to_owned(), 0.0..=0.0));
        }
    }
    let wrong = expected.into_iter().filter_map(|(region, series, range)| {
        let prefix = format!("meshkit_{series} ");
        let value: Option<f64> = pages[region]
            .lines()
            .find_map(|line| line.strip_prefix(&prefix)?.parse().ok());
        value
            .is_none_or(|value| !range.contains(&value))
            .then(|| format!("{prefix}{value:?} in {}", mesh.id(region)))
    });
    Ok(wrong.collect())
}

fn scrape(mesh: &Regions, region: usize) -> Result<String> {
    let (info, api) = (mesh.region(region).info(), &mesh.nodes(region)[0].api);
    let get = async {
        let tls = Arc::new(TlsConnect::new(Some(&std::fs::read(&info.ca)?), None)?);
        let link = Link::open(&tls, &api.parse()?).await?;
        let response = link.get("/metrics", &format!("Bearer {}", info.tokens.observe)).await?;
        Ok::<_, Box<dyn std::error::Error>>(String::from_utf8(response.collect().await?.to_bytes().into())?)
    };
    let page = Handle::current().block_on(async { tokio::time::timeout(METRICS_TIMEOUT, get).await? });
    page.map_err(|error| Error::Invalid(format!("cannot read the metrics of {api}: {error}")))
}
