//! The time that a sleeping key's first response takes, beyond the server's own start.
//!
//! A wake fetches the last whole copy, and one further piece for each upload since then.
//! It then uploads a new whole copy.

use std::time::{Duration, Instant};

use harness::wait_until;

use super::{
    Rows, Spread,
    server::{READ, WRITE},
    site::{Setup, Site},
};
use crate::{
    Result,
    agent::{
        Agent, PATIENCE,
        http::{Connection, get},
        per_key::awake_keys,
    },
};

/// With 1 MB, the agent begins a new whole copy after about 95 uploads. So this is nearly the worst case.
const WRITES: usize = 90;
const ADDED_MS_MAX: f64 = 300.0;

struct Round {
    direct_start_ms: f64,
    one_piece_ms: f64,
    many_pieces_ms: f64,
}

pub(super) fn measure(setup: &Setup, round_count: u16, rows: &mut Rows) -> Result<()> {
    let folder = setup.copy_original("direct")?;
    let site = Site::create(setup, "wakes")?;
    let agent = site.start_agent("--idle 300ms")?;

    let mut rounds = Vec::new();
    for _ in 0..round_count {
        wait_until_asleep(&agent)?;
        let direct_start_ms = milliseconds(setup.server.start_directly(&folder)?.start_time);
        let one_piece_ms = wake_ms(&agent)?;

        write_one_by_one(&agent)?;
        wait_until_asleep(&agent)?;
        rounds.push(Round {
            direct_start_ms,
            one_piece_ms,
            many_pieces_ms: wake_ms(&agent)?,
        });
    }

    report(&rounds, "a copy with one piece", |round| round.one_piece_ms, rows);
    let later = format!("a copy and {WRITES} later writes");
    report(&rounds, &later, |round| round.many_pieces_ms, rows);
    Ok(())
}

fn wait_until_asleep(agent: &Agent) -> Result<()> {
    Ok(wait_until(PATIENCE, "a sleeping key", || awake_keys(agent) == Some(0))?)
}

fn wake_ms(agent: &Agent) -> Result<f64> {
    let began = Instant::now();
    get(agent.port, READ)?;
    Ok(milliseconds(began.elapsed()))
}

/// No two of these writes share an upload, so each adds a piece.
fn write_one_by_one(agent: &Agent) -> Result<()> {
    let mut connection = Connection::open(agent.port)?;
    for _ in 0..WRITES {
        connection.post(WRITE)?;
    }
    Ok(())
}

fn milliseconds(time: Duration) -> f64 {
    time.as_secs_f64() * 1e3
}

fn report(rounds: &[Round], source: &str, time_ms: fn(&Round) -> f64, rows: &mut Rows) {
    let agent_ms = Spread::of(rounds, time_ms).median;
    let direct_ms = Spread::of(rounds, |round| round.direct_start_ms).median;
    let added_ms = Spread::of(rounds, |round| time_ms(round) - round.direct_start_ms);
    rows.check(
        &format!("first response: after a wake from {source}, after a direct start"),
        &format!("{agent_ms:.0} ms, {direct_ms:.0} ms: {}", added_ms.text(0, "ms more")),
        &format!("≤ {ADDED_MS_MAX} ms more"),
        added_ms.median <= ADDED_MS_MAX,
    );
}
