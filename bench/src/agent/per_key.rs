//! The cost of `mesh agent --per-key`: of a start, of an awake key, and of many keys that each wake once.

use std::{
    io,
    ops::Range,
    panic::resume_unwind,
    process::Command,
    thread,
    time::{Duration, Instant},
};

use harness::{Mesh, Running, wait_until};

use super::{
    Agent, Options, PATIENCE, Service, cpu, free_port,
    http::{Connection, get},
    memory::{gauge, helpers, mebibytes, private_bytes},
};
use crate::{Error, Result, report::Report, table::median};

const COLD_STARTS: usize = 101;
const ADDED_MS_MAX: f64 = 20.0;
const KEY_MIB_MAX: f64 = 0.5;
/// For 1,000 keys.
const RESTING_CPU_PERCENT_MAX: f64 = 5.0;
/// The health checks of a key end within this time of its last request.
const CALM_AFTER: Duration = Duration::from_secs(3);
const RESTING_WINDOW: Duration = Duration::from_secs(20);
const CLIENTS: usize = 4;
/// The allocator keeps a little of the memory that has been freed.
const KEPT_MIB_MAX: f64 = 4.0;

pub(super) fn measure(mesh: &Mesh, options: &Options, report: &mut Report) -> Result<()> {
    let keys = usize::from(options.keys);
    let service = Service::create(mesh, "awake")?;
    let agent = start(&service, &format!("--max-keys {keys}"))?;
    let shared = Service::create(mesh, "shared")?.start_owner()?;
    cpu::measure_awake_keys(&agent, &shared, options.rounds, report)?;
    drop(shared);

    measure_rest(&agent, keys, report)?;
    measure_cold_starts(&service, &agent, report)?;
    drop(agent);

    let agent = start(&Service::create(mesh, "once")?, "--idle 200ms")?;
    measure_turnover(mesh, &agent, 20 * keys, report)
}

/// Starts an agent, and waits until it owns all shards.
fn start(service: &Service, flags: &str) -> Result<Agent> {
    let flags = format!("agent --service {} --per-key {flags}", service.name);
    let agent = service.start(&flags, Some("{port}"))?;
    wait_until(PATIENCE, "owners", || get(agent.port, "/id/key").is_ok())?;
    Ok(agent)
}

/// Sends one request for each of these keys.
fn wake(agent: &Agent, keys: Range<usize>) -> io::Result<()> {
    let client = |first: usize| {
        let mut connection = Connection::open(agent.port)?;
        let mut own = keys.clone().skip(first).step_by(CLIENTS);
        own.try_for_each(|key| connection.get(&format!("/id/key-{key}")).map(drop))
    };
    thread::scope(|scope| {
        let clients = Vec::from_iter((0..CLIENTS).map(|first| scope.spawn(move || client(first))));
        let mut results = clients.into_iter().map(|client| client.join());
        results.try_for_each(|result| result.unwrap_or_else(|panic| resume_unwind(panic)))
    })
}

pub(super) fn awake_keys(agent: &Agent) -> Option<usize> {
    gauge(&get(agent.admin, "/metrics").ok()?, "awake_keys")
}

fn own_processes(agent: &Agent) -> Result<Vec<u32>> {
    let mut pids = helpers(agent.process.pid())?;
    pids.push(agent.process.pid());
    Ok(pids)
}

fn own_mib(agent: &Agent) -> Result<f64> {
    Ok(mebibytes(private_bytes(&own_processes(agent)?)?))
}

/// Measures the agent, its spawner and its keepers. A server that is started directly needs none of that.
fn measure_rest(agent: &Agent, keys: usize, report: &mut Report) -> Result<()> {
    let before_mib = own_mib(agent)?;
    let before_keys = awake_keys(agent).unwrap_or(0);
    wake(agent, 0..keys)?;
    thread::sleep(CALM_AFTER);
    let awake = awake_keys(agent).unwrap_or(0);
    report.check("awake keys", awake, &keys.to_string(), awake == keys);

    let each_mib = (own_mib(agent)? - before_mib) / keys.saturating_sub(before_keys).max(1) as f64;
    let limit = format!("≤ {KEY_MIB_MAX} MiB");
    report.check(
        "our memory for each",
        format!("{each_mib:.2} MiB"),
        &limit,
        each_mib <= KEY_MIB_MAX,
    );

    let pids = own_processes(agent)?;
    let before = cpu_time(&pids)?;
    thread::sleep(RESTING_WINDOW);
    let percent = 100.0 * (cpu_time(&pids)? - before).div_duration_f64(RESTING_WINDOW);
    let percent_max = RESTING_CPU_PERCENT_MAX * (keys as f64 / 1_000.0).max(1.0);
    let measured = format!("{percent:.1} % of a core");
    report.check(
        "our CPU at rest",
        measured,
        &format!("≤ {percent_max} %"),
        percent <= percent_max,
    );
    Ok(())
}

/// A keeper at rest uses far less than one tick of [`harness::Usage`], so this reads the scheduler's nanoseconds.
fn cpu_time(pids: &[u32]) -> Result<Duration> {
    let mut sum = Duration::ZERO;
    for pid in pids {
        for thread in std::fs::read_dir(format!("/proc/{pid}/task"))? {
            let figures = std::fs::read_to_string(thread?.path().join("schedstat"))?;
            let nanos = figures.split(' ').next().and_then(|nanos| nanos.parse().ok());
            sum += Duration::from_nanos(nanos.ok_or_else(|| Error::Invalid(format!("process {pid} has no CPU time")))?);
        }
    }
    Ok(sum)
}

/// Measures the time to the first response. The agent is full, so each start also replaces an idle key.
fn measure_cold_starts(service: &Service, agent: &Agent, report: &mut Report) -> Result<()> {
    let mut samples = Vec::new();
    for number in 0..COLD_STARTS {
        let began = Instant::now();
        get(agent.port, &format!("/id/cold-{number}"))?;
        samples.push([began.elapsed(), start_directly(service)?].map(|time| time.as_secs_f64() * 1e3));
    }

    let [own, direct] = [0, 1].map(|side| median(samples.iter().map(|sample| sample[side])).unwrap_or(f64::NAN));
    report.check(
        "a key's first response: through the agent, after a direct start",
        format!("{own:.1} ms, {direct:.1} ms: {:.1} ms more", own - direct),
        &format!("≤ {ADDED_MS_MAX} ms more"),
        own - direct <= ADDED_MS_MAX,
    );
    Ok(())
}

fn start_directly(service: &Service) -> Result<Duration> {
    let port = free_port()?;
    let mut command = Command::new(std::env::current_exe()?);
    command.args(["agent-service", &port.to_string()]).arg(&service.folder);

    let began = Instant::now();
    let _server = Running::start(command)?;
    while get(port, "/id/key").is_err() {
        if began.elapsed() > PATIENCE {
            return Err(Error::Invalid("the service does not start".to_owned()));
        }
        thread::sleep(Duration::from_micros(100));
    }
    Ok(began.elapsed())
}

/// Wakes many keys once, after a twentieth as many have warmed the agent up.
fn measure_turnover(mesh: &Mesh, agent: &Agent, keys: usize, report: &mut Report) -> Result<()> {
    let mib_after = |keys: Range<usize>| -> Result<f64> {
        wake(agent, keys)?;
        wait_until(PATIENCE, "sleeping keys", || awake_keys(agent) == Some(0))?;
        own_mib(agent)
    };
    let before_mib = mib_after(keys..keys + keys / 20)?;
    let before_revision = revision(mesh)?;

    let began = Instant::now();
    let after_mib = mib_after(0..keys)?;
    let elapsed = began.elapsed();
    report.note(
        &format!("time in which {keys} keys each woke once"),
        format!("{:.0} s", elapsed.as_secs_f64()),
    );
    report.check(
        "our memory before and after",
        format!("{before_mib:.1} MiB, {after_mib:.1} MiB"),
        &format!("≤ {KEPT_MIB_MAX} MiB more"),
        after_mib - before_mib <= KEPT_MIB_MAX,
    );
    report.note("commits of the whole mesh meanwhile", revision(mesh)? - before_revision);
    Ok(())
}

fn revision(mesh: &Mesh) -> Result<u64> {
    let page = mesh.mesh("services list -o json".split(' ')).json()?;
    let revision = page["revision"].as_u64();
    revision.ok_or_else(|| Error::Invalid("the list of services has no revision".to_owned()))
}
