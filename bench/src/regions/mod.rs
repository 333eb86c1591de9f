//! Replication and failover on built programs. Each figure is compared with its limit.

mod automatic;
mod cost;
mod emergency;
mod lag;
mod meshes;
mod planned;
mod writers;

use std::time::Duration;

use api_client::{CallOptions, Client, Consistency, Method, methods};
use clap::ValueEnum;
use harness::{RegionOptions, Regions};
use proto::v1;
use tokio::runtime::{Handle, Runtime};

use crate::{
    Error, Result,
    outages::{self, cases},
    report::Report,
};

/// Timeout for waits that are not measured.
const WAIT_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Part {
    /// Planned failovers to and fro, under load and with served shards.
    Planned,
    /// An emergency failover, with clients that were given only the old region.
    Emergency,
    /// An automatic failover, while services with a lease of 60 s take requests.
    Automatic,
    /// The outages of services with different leases, when the active region and some of their machines are lost.
    Region,
    /// Those of services with the default lease, in a mesh that has no longer lease.
    RegionAlone,
    /// The active cluster's processor time per write, with and without a passive.
    Cpu,
    /// The rate at which a passive replays a backlog.
    Replay,
    /// Reported lag beside the lag that the writers' records give.
    Lag,
    /// Independent meshes that fail over at once.
    Meshes,
}

/// The parts to measure, and their sizes.
#[derive(Debug, Clone, clap::Args)]
pub struct Options {
    /// The parts to measure; all if absent.
    #[arg(long, value_delimiter = ',')]
    parts: Vec<Part>,
    /// Nodes in each region. The part `meshes` always has one.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u16).range(1..=5))]
    nodes: u16,
    /// Planned failovers.
    #[arg(long, default_value_t = 20, value_parser = clap::value_parser!(u16).range(1..=200))]
    failovers: u16,
    /// Writes a second under steady load.
    #[arg(long, default_value_t = 200, value_parser = clap::value_parser!(u32).range(10..=10_000))]
    rate: u32,
    /// Clients in the emergency.
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..=1_000))]
    clients: u32,
    /// Meshes that fail over at once.
    #[arg(long, default_value_t = 8, value_parser = clap::value_parser!(u16).range(1..=32))]
    meshes: u16,
    /// The time between two failovers, and of each round of load. For `lag`, the passive stops four times as long.
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u64).range(1..=60))]
    seconds: u64,
    #[command(flatten)]
    outages: outages::Options,
}

impl Options {
    fn window(&self) -> Duration {
        Duration::from_secs(self.seconds)
    }

    /// Starts two regions and a witness under lease fencing.
    fn start(&self) -> Result<Regions> {
        Ok(Regions::start(RegionOptions {
            nodes: self.nodes,
            ..RegionOptions::default()
        })?)
    }
}

/// Runs the measurements.
///
/// # Errors
/// A mesh does not start, or a command of the operator fails.
pub fn run(options: &Options, progress: impl Fn(&str)) -> Result<Report> {
    let runtime = Runtime::new().map_err(Error::Runtime)?;
    // The harness blocks, so the parts are synchronous and only the load runs in tasks.
    let _entered = runtime.enter();
    let parts = if options.parts.is_empty() {
        Part::value_variants()
    } else {
        &options.parts
    };
    let mut report = Report::default();
    for part in parts {
        progress(&format!("measuring: {part:?}"));
        let measure = match part {
            Part::Planned => planned::measure,
            Part::Emergency => emergency::measure,
            Part::Automatic => automatic::measure,
            Part::Region => measure_region,
            Part::RegionAlone => measure_region_alone,
            Part::Cpu => cost::measure_cpu,
            Part::Replay => cost::measure_replay,
            Part::Lag => lag::measure,
            Part::Meshes => meshes::measure,
        };
        measure(options, &mut report).inspect_err(|_| progress(&report.markdown()))?;
    }
    Ok(report)
}

fn measure_region(options: &Options, report: &mut Report) -> Result<()> {
    outages::measure(&cases::REGION, options.nodes, options.outages, report)
}

fn measure_region_alone(options: &Options, report: &mut Report) -> Result<()> {
    outages::measure(&cases::REGION_ALONE, options.nodes, options.outages, report)
}

fn call<M: Method>(client: &Client, request: M::Request) -> Result<M::Response> {
    call_with::<M>(client, request, CallOptions::default())
}

fn call_with<M: Method>(client: &Client, request: M::Request, options: CallOptions) -> Result<M::Response> {
    let response = Handle::current().block_on(client.call::<M>(request, options));
    response.map(|response| response.message).map_err(|error| Error::Call {
        doing: M::PATH.to_owned(),
        error,
    })
}

/// Returns the revision that the client's first endpoint has applied.
fn applied_revision(client: &Client) -> Result<u64> {
    let options = CallOptions {
        only: client.endpoints().first().cloned(),
        consistency: Some(Consistency::Local),
        ..CallOptions::default()
    };
    let request = v1::ListClustersRequest::default();
    Ok(call_with::<methods::ListClusters>(client, request, options)?.revision)
}

/// Runs `mesh clusters promote` for a region, in that region.
fn promote(regions: &Regions, region: usize, flags: &str) -> Result<()> {
    let id = regions.id(region);
    let line = format!("clusters promote {id} --confirm {id} --reason bench {flags}");
    regions.mesh(region, line.split(' ')).ok()?;
    Ok(())
}

/// Visits the whole audit trail, oldest first.
fn each_audit_record(client: &Client, mut visit: impl FnMut(v1::AuditRecord)) -> Result<()> {
    let mut request = v1::ListAuditRecordsRequest {
        limit: 500,
        ..Default::default()
    };
    loop {
        let page = call::<methods::ListAuditRecords>(client, request.clone())?;
        page.items.into_iter().for_each(&mut visit);
        if page.next_cursor.is_empty() {
            return Ok(());
        }
        request.cursor = page.next_cursor;
    }
}
