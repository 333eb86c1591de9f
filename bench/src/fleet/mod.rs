//! Thousands of live members and routers on a mesh, and then the same job on etcd.
//!
//! Each member and each router has its own connections, in a few worker processes. Members form services of at most
//! 1,000. All routers follow one more service, whose members are processes that the driver kills.
//! The fleet grows in stages, and each part is measured at its stage.

mod clients;
mod driver;
mod parts;
mod terms;
mod throttle;
pub mod worker;
mod writes;

use std::time::Duration;

use clap::ValueEnum;

use self::{
    driver::{EtcdSide, Fleet, Load, MeshSide, Side},
    parts::Run,
};
use crate::{Error, Result, report::Report, usage};

/// The floor for the servers' CPU and memory, relative to etcd's.
const COST_RATIO_MAX: f64 = 0.7;

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Part {
    /// CPU per write, with and without a watch for each member. Only on the mesh.
    Writes,
    /// CPU per heartbeat, for a tenth of the members and for all.
    Heartbeats,
    /// The servers' CPU and memory for half of the members.
    Cost,
    /// The time from a member's SIGKILL until the routers know, beside half of the members.
    Crash,
    /// All members and a tenth of the routers, through a rolling deploy, three crashes and two leader kills.
    Endurance,
    /// All members and a tenth of the routers, through three leader kills 10 s apart. Only on the mesh.
    Elections,
    /// A read-only node is killed under all routers. Only on the mesh.
    ReadOnly,
}

/// The parts to measure, and their sizes.
#[derive(Debug, Clone, clap::Args)]
pub struct Options {
    /// The parts to measure; all if absent.
    #[arg(long, value_delimiter = ',')]
    parts: Vec<Part>,
    /// Live members at the last stage, with four shards each. The most is the default of `limits.peers`.
    #[arg(long, default_value_t = 10_000, value_parser = clap::value_parser!(u16).range(20..=10_000))]
    members: u16,
    /// Routers.
    #[arg(long, default_value_t = 10_000, value_parser = clap::value_parser!(u16).range(1..=20_000))]
    routers: u16,
    /// The lease that members ask for, in seconds; the default of 10 if absent.
    #[arg(long, value_parser = clap::value_parser!(u64).range(2..=10))]
    lease: Option<u64>,
    /// The transport of the mesh's members and routers.
    #[arg(long, default_value = "auto", value_parser = ["auto", "h2", "h3"])]
    transport: String,
    /// Duration of each measurement of CPU time.
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u64).range(1..=600))]
    seconds: u64,
    /// Rounds of the part `writes`. A machine whose speed drifts needs more.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u16).range(1..=100))]
    rounds: u16,
    /// Crashes of the part `crash`.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u16).range(1..=100))]
    crashes: u16,
    /// Duration of the part `endurance`, in minutes.
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u64).range(1..=120))]
    minutes: u64,
    /// The share of the time in which each node may run during the part `elections`, in percent.
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..=100))]
    node_time: u32,
    /// Leave etcd out.
    #[arg(long)]
    no_etcd: bool,
}

impl Options {
    fn has(&self, part: Part) -> bool {
        self.parts.is_empty() || self.parts.contains(&part)
    }

    fn endurance(&self) -> Duration {
        Duration::from_secs(60 * self.minutes)
    }
}

/// Measures the selected parts on the mesh, and then on etcd. The servers of both have their default settings.
///
/// # Errors
/// A system does not start, members cannot join, or their shards stay unserved.
pub fn run(options: &Options, progress: impl Fn(&str)) -> Result<Report> {
    usage::raise_file_limit()?;
    let mut run = Run {
        report: Report::default(),
        progress: &progress,
        window: Duration::from_secs(options.seconds),
    };
    let cores = std::thread::available_parallelism()?;
    run.note("cargo profile; cores", format!("`{}`; {cores}", usage::profile()?));
    let runtime = tokio::runtime::Runtime::new().map_err(Error::Runtime)?;
    runtime.block_on(measure(options, &mut run))?;
    Ok(run.report)
}

async fn measure(options: &Options, run: &mut Run<'_>) -> Result<()> {
    if options.has(Part::Writes) {
        (run.progress)("mesh: measuring writes");
        writes::measure(options.members.into(), options.rounds.into(), run).await?;
    }
    if options.has(Part::ReadOnly) {
        let mut fleet = Fleet::new(MeshSide::start(&options.transport).await?, options.lease);
        run.kill_read_only_node(&mut fleet, options.routers.into()).await?;
    }
    if options.has(Part::Elections) {
        let mut fleet = Fleet::new(MeshSide::start(&options.transport).await?, options.lease);
        run.grow(&mut fleet, options.members.into()).await?;
        fleet.set_routers(usize::from(options.routers).div_ceil(10)).await?;
        run.kill_leaders(&mut fleet, options.node_time).await?;
    }
    if ![Part::Heartbeats, Part::Cost, Part::Crash, Part::Endurance]
        .into_iter()
        .any(|part| options.has(part))
    {
        return Ok(());
    }
    let mut fleet = Fleet::new(MeshSide::start(&options.transport).await?, options.lease);
    let mesh_cost = measure_stages(options, run, &mut fleet).await?;
    if options.has(Part::Endurance) {
        let nodes = fleet.side.mesh.processes().ids();
        let before = fleet.side.metrics(&nodes).await?;
        run.endure(&mut fleet, options.endurance()).await?;
        let p99 = fleet.side.metrics(&nodes).await?.since(&before).heartbeat_p99();
        run.check_time::<MeshSide>("the nodes' time for a heartbeat, p99", p99, Duration::from_millis(100));
    }
    drop(fleet);
    if options.no_etcd {
        return Ok(());
    }
    let mut fleet = Fleet::new(EtcdSide::start().await?, options.lease);
    run.note("etcd's version", fleet.side.cluster.version());
    let etcd_cost = measure_stages(options, run, &mut fleet).await?;
    if options.has(Part::Endurance) {
        run.endure(&mut fleet, options.endurance()).await?;
    }
    if let Some((mesh, etcd)) = mesh_cost.zip(etcd_cost) {
        compare_costs(&mut run.report, options.members / 2, mesh, etcd);
    }
    Ok(())
}

/// Grows the fleet as far as the parts need it. Returns the load of the part `cost`.
async fn measure_stages<S: Side>(options: &Options, run: &mut Run<'_>, fleet: &mut Fleet<S>) -> Result<Option<Load>> {
    let (members, routers) = (usize::from(options.members), usize::from(options.routers));
    let (mut idle, mut small, mut cost) = (Load::default(), None, None);
    if options.has(Part::Heartbeats) || options.has(Part::Cost) {
        idle = fleet.measure_steady(run.window).await?;
        run.note_load::<S>("no members", idle);
    }
    if options.has(Part::Heartbeats) {
        small = Some(run.measure_stage(fleet, members / 10, idle).await?);
    }
    if options.has(Part::Cost) {
        cost = Some(run.measure_stage(fleet, members / 2, idle).await?);
    }
    if options.has(Part::Crash) {
        run.grow(fleet, members / 2).await?;
        run.crash(fleet, routers, options.crashes).await?;
    }
    if let Some(small) = small {
        let large = run.measure_stage(fleet, members, idle).await?;
        let [small_us, large_us] = [small, large].map(|load| load.heartbeat_us(idle));
        let figure = format!("CPU per heartbeat at {members} members, to that at a tenth of them");
        run.check_growth::<S>(&figure, large_us, small_us);
    }
    if options.has(Part::Endurance) {
        run.grow(fleet, members).await?;
        fleet.set_routers(routers.div_ceil(10)).await?;
    }
    Ok(cost)
}

fn compare_costs(report: &mut Report, members: u16, mesh: Load, etcd: Load) {
    let figure = |resource| format!("the servers' {resource} for {members} members, to etcd's");
    let cores = format!("{:.3} / {:.3} cores", mesh.server_cores, etcd.server_cores);
    report.check_ratio(
        &figure("CPU"),
        &cores,
        mesh.server_cores / etcd.server_cores,
        COST_RATIO_MAX,
    );
    let memory = format!("{:.0} / {:.0} MiB", mesh.server_mib, etcd.server_mib);
    report.check_ratio(
        &figure("memory"),
        &memory,
        mesh.server_mib / etcd.server_mib,
        COST_RATIO_MAX,
    );
}
