//! The CPU time of a request, a call or a message, through one proxy and through two in a row.

use std::{
    io,
    panic::resume_unwind,
    thread,
    time::{Duration, Instant},
};

use harness::Usage;

use super::{
    Agent, Service, grpc,
    http::Connection,
    nginx::{Nginx, Ports},
    websocket::WebSocket,
};
use crate::{Result, report::Report, table::median};

/// The number of operations that run at any time.
const CONCURRENCY: usize = 32;
const GRPC_CONNECTIONS: usize = 4;
const WINDOW: Duration = Duration::from_secs(1);
const RATIO_MAX: f64 = 1.5;
const AWAKE_RATIO_MAX: f64 = 1.1;

/// One kind of traffic.
pub(super) struct Workload {
    operation: &'static str,
    connections: usize,
    /// Loads the connection with this number in a closed loop, and returns the count of its operations.
    client: fn(Ports, usize, Instant) -> io::Result<u32>,
}

pub(super) const HTTP: Workload = Workload {
    operation: "HTTP/1.1 request",
    connections: CONCURRENCY,
    client: |ports, _, end| {
        let mut connection = Connection::open(ports.http)?;
        repeat_until(end, |count| connection.get(&format!("/id/customer-{count}")).map(drop))
    },
};

pub(super) const GRPC: Workload = Workload {
    operation: "gRPC call",
    connections: GRPC_CONNECTIONS,
    client: |ports, _, end| grpc::call_until(ports.grpc, CONCURRENCY / GRPC_CONNECTIONS, end),
};

pub(super) const WEBSOCKET: Workload = Workload {
    operation: "WebSocket message and its echo",
    connections: CONCURRENCY,
    client: |ports, number, end| {
        let mut socket = WebSocket::open(ports.http, number)?;
        repeat_until(end, |_| socket.echo())
    },
};

/// Proxies in a row: the ports of the first, and the process ids of all.
struct Chain<'a>(Ports, &'a [u32]);

/// Compares an agent with one nginx, and the forwarded hop with two. All have the same service behind them.
pub(super) fn measure(service: &Service, workload: &Workload, rounds: u16, report: &mut Report) -> Result<()> {
    let agent = service.start_owner()?;
    // A proxy forwards with the agent's code, and no shard can move to it during the measurement.
    let proxy = service.start(&format!("proxy --namespace {}", service.name), None)?;
    let inner = Nginx::start(&service.folder, Ports::single(agent.upstream), CONCURRENCY)?;
    let outer = Nginx::start(&service.folder, inner.ports, CONCURRENCY)?;
    let own = [agent.process.pid(), proxy.process.pid()];
    let theirs = [inner.process.pid(), outer.process.pid()];
    for (kind, length, port, ports) in [
        ("", 1, agent.port, inner.ports),
        ("forwarded ", 2, proxy.port, outer.ports),
    ] {
        let chains = [
            Chain(Ports::single(port), &own[..length]),
            Chain(ports, &theirs[..length]),
        ];
        let mut samples = Vec::new();
        for _ in 0..rounds {
            samples.push([workload.cost_us(&chains[0])?, workload.cost_us(&chains[1])?]);
        }
        let figure = format!("CPU per {kind}{}: agent, nginx", workload.operation);
        report_ratio(report, &figure, &samples, RATIO_MAX);
    }
    Ok(())
}

/// Compares requests to awake keys with those to one shared service. Both agents get the same keys.
pub(super) fn measure_awake_keys(per_key: &Agent, shared: &Agent, rounds: u16, report: &mut Report) -> Result<()> {
    let workload = Workload {
        client: |ports, number, end| {
            let mut connection = Connection::open(ports.http)?;
            let path = format!("/id/customer-{}", number % 4);
            repeat_until(end, |_| connection.get(&path).map(drop))
        },
        ..HTTP
    };
    let cost_us = |agent: &Agent| workload.cost_us(&Chain(Ports::single(agent.port), &[agent.process.pid()]));
    cost_us(per_key)?;

    let mut samples = Vec::new();
    for _ in 0..rounds {
        samples.push([cost_us(per_key)?, cost_us(shared)?]);
    }
    let figure = "CPU per request to an awake key, and under `--cache none`";
    report_ratio(report, figure, &samples, AWAKE_RATIO_MAX);
    Ok(())
}

/// Each sample has the CPU time of the measured side, and that of the other.
fn report_ratio(report: &mut Report, figure: &str, samples: &[[f64; 2]], limit: f64) {
    let [own, theirs] = [0, 1].map(|side| median(samples.iter().map(|sample| sample[side])).unwrap_or(f64::NAN));
    let ratios = samples.iter().map(|[own, theirs]| own / theirs);
    let ratio = median(ratios.clone()).unwrap_or(f64::NAN);
    let least = ratios.clone().fold(ratio, f64::min);
    let most = ratios.fold(ratio, f64::max);
    report.check(
        figure,
        format!("{own:.1} µs, {theirs:.1} µs: {ratio:.2} × (rounds: {least:.2}–{most:.2})"),
        &format!("≤ {limit} ×"),
        ratio <= limit,
    );
}

impl Workload {
    /// Loads a chain, and returns its CPU time per operation.
    fn cost_us(&self, &Chain(ports, pids): &Chain) -> Result<f64> {
        let (before, end) = (Usage::of(pids)?.cpu, Instant::now() + WINDOW);
        let count = thread::scope(|scope| {
            let start = |number| scope.spawn(move || (self.client)(ports, number, end));
            Vec::from_iter((0..self.connections).map(start))
                .into_iter()
                .map(|client| client.join().unwrap_or_else(|panic| resume_unwind(panic)))
                .sum::<io::Result<u32>>()
        })?;
        Ok((Usage::of(pids)?.cpu - before).as_secs_f64() * 1e6 / f64::from(count))
    }
}

fn repeat_until(end: Instant, mut operation: impl FnMut(u32) -> io::Result<()>) -> io::Result<u32> {
    let mut count = 0;
    while Instant::now() < end {
        operation(count)?;
        count += 1;
    }
    Ok(count)
}
