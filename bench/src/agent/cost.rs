//! The CPU time of a proxied request, and the agent's memory.

use std::{
    fs, io,
    process::Command,
    thread,
    time::{Duration, Instant},
};

use harness::{Running, Usage, wait_until};

use super::{
    LARGE_BYTES, PATIENCE, Service, free_port,
    http::{Connection, get},
};
use crate::{Error, Result, report::Report, table::median};

const CONNECTIONS: usize = 32;
const WINDOW: Duration = Duration::from_secs(3);
const MEMORY_MAX_MIB: f64 = 32.0;
/// The agent's limit of held requests.
const HELD: usize = 10_000;

pub(super) fn measure(service: &Service, rounds: u16, report: &mut Report) -> Result<()> {
    let agent = service.start_agent()?;
    let pid = agent.process.pid();
    wait_until(PATIENCE, "owners", || get(agent.port, "/id/key").is_ok())?;
    let keeper = status_field(get(agent.upstream, "/")?.parse().unwrap_or(0), "PPid:")?;
    // The keeper shares the program's pages with the agent.
    let keepers_own = status_field(u32::try_from(keeper).unwrap_or(0), "RssAnon:")? * 1_024;
    let at_rest = mebibytes(Usage::of(&[pid])?.rss_bytes + keepers_own);
    check_memory(report, "memory at rest, with the keeper", at_rest);

    let (nginx, nginx_port) = start_nginx(service, agent.upstream)?;
    let (mut own, mut theirs, mut ratios) = (Vec::new(), Vec::new(), Vec::new());
    for _ in 0..rounds {
        let pair = (
            cpu_per_request(pid, agent.port)?,
            cpu_per_request(nginx.pid(), nginx_port)?,
        );
        own.push(pair.0);
        theirs.push(pair.1);
        ratios.push(pair.0 / pair.1);
    }
    let version = Command::new("nginx").arg("-v").output()?.stderr;
    let version = String::from_utf8_lossy(&version).replace("nginx version: ", "");
    let [own, theirs, ratio] = [own, theirs, ratios].map(|values| median(values.into_iter()).unwrap_or(f64::NAN));
    let times = format!("{own:.1} µs, {theirs:.1} µs");
    report.note(&format!("CPU per request: agent, {}", version.trim()), times);
    report.check("their ratio", format!("{ratio:.2} ×"), "≤ 1.5 ×", ratio <= 1.5);

    let mut connection = Connection::open(agent.port)?;
    connection.get("/large/key")?;
    connection.ask("/id/key", LARGE_BYTES)?;
    connection.write_zeros(LARGE_BYTES)?;
    connection.read_response()?;
    check_memory(
        report,
        "peak memory, after 1 GiB in each direction",
        mebibytes(status_field(pid, "VmHWM:")? * 1_024),
    );
    Ok(())
}

/// Fills a proxy of a namespace without owners with held requests.
pub(super) fn measure_held(service: &Service, report: &mut Report) -> Result<()> {
    crate::usage::raise_file_limit()?;
    let proxy = service.start(&format!("proxy --namespace {} --hold 2m", service.name), 0)?;
    let hold = |number| {
        let mut connection = Connection::open(proxy.port)?;
        connection.ask(&format!("/id/{number}"), 0).map(|()| connection)
    };
    let held = (0..HELD).map(hold).collect::<io::Result<Vec<_>>>()?;
    let is_full = |metrics: String| metrics.contains(&format!("waiting_requests {HELD}"));
    wait_until(PATIENCE, "held requests", || {
        get(proxy.admin, "/metrics").is_ok_and(is_full)
    })?;
    let memory = mebibytes(Usage::of(&[proxy.process.pid()])?.rss_bytes);
    report.note("memory with 10,000 held requests", format!("{memory:.0} MiB"));
    let status = hold(HELD)?.read_head()?.subject;
    report.check("status of one more", &status, "503", status == "503");
    let _owner = service.start_agent()?;
    let failed = held
        .into_iter()
        .map(|mut held| held.read_response())
        .filter(io::Result::is_err);
    report.check_zero("held requests that fail once there is an owner", failed.count());
    Ok(())
}

fn check_memory(report: &mut Report, figure: &str, size: f64) {
    report.check(
        figure,
        format!("{size:.1} MiB"),
        &format!("< {MEMORY_MAX_MIB} MiB"),
        size < MEMORY_MAX_MIB,
    );
}

/// Starts one nginx process that keeps its connections open and writes no access log, as the agent does.
fn start_nginx(service: &Service, upstream: u16) -> Result<(Running, u16)> {
    let (port, file) = (free_port()?, service.folder.join("nginx.conf"));
    let folders = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"].map(|kind| format!("{kind}_temp_path .;"));
    let configuration = format!(
        "daemon off; master_process off; pid nginx.pid; events {{}}
        http {{
            {} access_log off; keepalive_requests 1000000;
            upstream service {{ server 127.0.0.1:{upstream}; keepalive 64; keepalive_requests 1000000; }}
            server {{
                listen 127.0.0.1:{port};
                location / {{
                    proxy_pass http://service; proxy_http_version 1.1; proxy_set_header Connection '';
                    proxy_set_header X-Forwarded-For $proxy_add_x_forwarded_for;
                }}
            }}
        }}",
        folders.join(" ")
    );
    fs::write(&file, configuration)?;
    let mut command = Command::new("nginx");
    command
        .args(["-e", "stderr", "-p"])
        .arg(&service.folder)
        .arg("-c")
        .arg(file);
    let nginx = Running::start(command)?;
    wait_until(PATIENCE, "nginx", || get(port, "/").is_ok())?;
    Ok((nginx, port))
}

/// Loads a proxy in a closed loop, and returns its CPU time per request in microseconds.
fn cpu_per_request(pid: u32, port: u16) -> Result<f64> {
    let (before, end) = (Usage::of(&[pid])?.cpu, Instant::now() + WINDOW);
    let client = || {
        let (mut connection, mut count) = (Connection::open(port)?, 0_u32);
        while Instant::now() < end {
            connection.get(&format!("/id/customer-{count}"))?;
            count += 1;
        }
        Ok(count)
    };
    let count = thread::scope(|scope| {
        let clients = [(); CONNECTIONS].map(|()| scope.spawn(client));
        clients
            .into_iter()
            .flat_map(|client| client.join())
            .sum::<io::Result<u32>>()
    })?;
    Ok((Usage::of(&[pid])?.cpu - before).as_secs_f64() * 1e6 / f64::from(count))
}

/// Returns a number of `/proc/PID/status`.
fn status_field(pid: u32, name: &str) -> Result<u64> {
    let status = fs::read_to_string(format!("/proc/{pid}/status"))?;
    let value = status
        .lines()
        .find_map(|line| line.strip_prefix(name)?.split_whitespace().next()?.parse().ok());
    value.ok_or_else(|| Error::Invalid(format!("process {pid} has no {name}")))
}

fn mebibytes(bytes: u64) -> f64 {
    bytes as f64 / f64::from(1 << 20)
}
