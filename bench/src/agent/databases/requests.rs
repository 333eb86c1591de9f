//! The rate and latency of one key's reads and writes: through the agent, and directly with Litestream alone.

use std::{
    io,
    panic::resume_unwind,
    thread,
    time::{Duration, Instant},
};

use super::{
    Rows, Spread,
    alone::Alone,
    server::{READ, WRITE},
    site::Setup,
};
use crate::{
    Result,
    agent::{Agent, http::Connection},
};

pub(super) const MANY_CLIENTS: usize = 32;
const READ_WINDOW: Duration = Duration::from_millis(500);
/// With 1 MB, a window includes about one of the whole copies that the agent uploads from time to time.
const WRITE_WINDOW: Duration = Duration::from_millis(1_500);
const READ_ADDED_MS_MAX: f64 = 2.0;
const MANY_CLIENTS_RATIO_MIN: f64 = 8.0;

type Request = fn(&mut Connection) -> io::Result<String>;

struct Round {
    agent: Turn,
    alone: Turn,
}

/// One side's part of a round.
struct Turn {
    reads: Sample,
    one_writer: Sample,
    many_writers: Sample,
}

/// The requests of one window.
struct Sample {
    per_second: f64,
    p50_ms: f64,
    p99_ms: f64,
    slowest_ms: f64,
}

pub(super) fn measure(setup: &Setup, agent: &Agent, round_count: u16, rows: &mut Rows) -> Result<()> {
    let alone = Alone::start(setup)?;
    let mut rounds = Vec::new();
    for _ in 0..round_count {
        Alone::settle();
        rounds.push(Round {
            agent: Turn::take(agent.port)?,
            alone: Turn::take(alone.server.port)?,
        });
    }

    report_writes(&rounds, "1 client", |turn| &turn.one_writer, rows);
    let many = format!("{MANY_CLIENTS} clients");
    report_writes(&rounds, &many, |turn| &turn.many_writers, rows);
    report_shared_uploads(&rounds, rows);
    report_reads(&rounds, rows);
    Ok(())
}

impl Turn {
    /// The reads come first, while no write is pending.
    fn take(port: u16) -> io::Result<Self> {
        Ok(Self {
            reads: Sample::take(port, 1, READ_WINDOW, |connection| connection.get(READ))?,
            one_writer: Sample::take(port, 1, WRITE_WINDOW, |connection| connection.post(WRITE))?,
            many_writers: Sample::take(port, MANY_CLIENTS, WRITE_WINDOW, |connection| connection.post(WRITE))?,
        })
    }
}

impl Sample {
    /// Each client sends its next request as soon as it has a response. Any failure ends the benchmark.
    fn take(port: u16, clients: usize, window: Duration, request: Request) -> io::Result<Self> {
        let began = Instant::now();
        let times_of_clients = thread::scope(|scope| {
            let clients = (0..clients).map(|_| scope.spawn(move || time_requests(port, began + window, request)));
            Vec::from_iter(clients)
                .into_iter()
                .map(|client| client.join().unwrap_or_else(|panic| resume_unwind(panic)))
                .collect::<io::Result<Vec<_>>>()
        })?;
        let elapsed = began.elapsed();

        let mut times = times_of_clients.concat();
        times.sort_unstable();
        Ok(Self {
            per_second: times.len() as f64 / elapsed.as_secs_f64(),
            p50_ms: percentile_ms(&times, 50),
            p99_ms: percentile_ms(&times, 99),
            slowest_ms: percentile_ms(&times, 100),
        })
    }
}

fn time_requests(port: u16, end: Instant, request: Request) -> io::Result<Vec<Duration>> {
    let mut connection = Connection::open(port)?;
    let mut times = Vec::new();
    while Instant::now() < end {
        let began = Instant::now();
        request(&mut connection)?;
        times.push(began.elapsed());
    }
    Ok(times)
}

/// Returns the shortest time within which this share of the requests has ended.
fn percentile_ms(sorted: &[Duration], percent: usize) -> f64 {
    let rank = (sorted.len() * percent).div_ceil(100);
    let time = sorted.get(rank.saturating_sub(1));
    time.map_or(f64::NAN, |time| time.as_secs_f64() * 1e3)
}

fn report_writes(rounds: &[Round], clients: &str, sample: fn(&Turn) -> &Sample, rows: &mut Rows) {
    let agent = Vec::from_iter(rounds.iter().map(|round| sample(&round.agent)));
    let alone = Vec::from_iter(rounds.iter().map(|round| sample(&round.alone)));
    let ratio = Spread::of(rounds, |round| {
        sample(&round.agent).per_second / sample(&round.alone).per_second
    });

    rows.note(
        &format!("writes of {clients}: agent, Litestream alone"),
        &format!("{:.0}/s, {:.0}/s: {}", rate(&agent), rate(&alone), ratio.text(3, "×")),
    );
    rows.note("their p50, p99 and slowest through the agent", &latencies(&agent));
    rows.note("their p50, p99 and slowest with Litestream alone", &latencies(&alone));
}

fn rate(samples: &[&Sample]) -> f64 {
    Spread::of(samples, |sample| sample.per_second).median
}

/// The slowest request is that of all rounds. A median would hide the rare pause for a whole copy of a large database.
fn latencies(samples: &[&Sample]) -> String {
    let p50_ms = Spread::of(samples, |sample| sample.p50_ms).median;
    let p99_ms = Spread::of(samples, |sample| sample.p99_ms).median;
    let slowest_ms = Spread::of(samples, |sample| sample.slowest_ms).most;
    format!("{p50_ms:.2} ms, {p99_ms:.2} ms, {slowest_ms:.0} ms")
}

fn report_shared_uploads(rounds: &[Round], rows: &mut Rows) {
    let ratio = Spread::of(rounds, |round| {
        round.agent.many_writers.per_second / round.agent.one_writer.per_second
    });
    rows.check(
        &format!("rate of {MANY_CLIENTS} clients ÷ rate of 1, through the agent"),
        &ratio.text(1, "×"),
        &format!("≥ {MANY_CLIENTS_RATIO_MIN} ×"),
        ratio.median >= MANY_CLIENTS_RATIO_MIN,
    );
}

fn report_reads(rounds: &[Round], rows: &mut Rows) {
    let agent_ms = Spread::of(rounds, |round| round.agent.reads.p50_ms).median;
    let alone_ms = Spread::of(rounds, |round| round.alone.reads.p50_ms).median;
    let added_ms = Spread::of(rounds, |round| round.agent.reads.p50_ms - round.alone.reads.p50_ms);
    rows.check(
        "p50 of a read without a pending write: agent, Litestream alone",
        &format!("{agent_ms:.2} ms, {alone_ms:.2} ms: {}", added_ms.text(2, "ms more")),
        &format!("≤ {READ_ADDED_MS_MAX} ms more"),
        added_ms.median <= READ_ADDED_MS_MAX,
    );

    let agent_ms = Spread::of(rounds, |round| round.agent.reads.p99_ms).median;
    let alone_ms = Spread::of(rounds, |round| round.alone.reads.p99_ms).median;
    rows.note("its p99", &format!("{agent_ms:.2} ms, {alone_ms:.2} ms"));
}
