//! The rebalancer's planner on a large shard map: its own time, and its effect on writes.

mod planning;
mod writes;

use std::time::Duration;

use crate::Result;

/// The size of the mesh, and the parts to measure.
#[derive(Debug, Clone, Copy, clap::Args)]
pub struct Options {
    /// Peers that own the shards.
    #[arg(long, default_value_t = 1_000, value_parser = clap::value_parser!(u16).range(20..=10_000))]
    peers: u16,
    /// Namespaces, of 1,000 shards each. The planner alone is also timed with 10,000 each.
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u16).range(1..=200))]
    namespaces: u16,
    /// Duration of each measurement of writes.
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u64).range(1..=600))]
    seconds: u64,
    /// Time the planner alone, and start no mesh.
    #[arg(long)]
    no_writes: bool,
}

/// Runs the measurements and returns their tables.
///
/// # Errors
/// The mesh does not start, a call fails, or a plan is not of the kind that was to be timed.
pub fn run(options: Options, progress: impl Fn(&str)) -> Result<String> {
    let (peers, namespaces) = (options.peers.into(), options.namespaces.into());
    let mut tables = vec![planning::run(peers, namespaces, &progress)?];
    if !options.no_writes {
        tables.push(writes::run(
            peers,
            namespaces,
            Duration::from_secs(options.seconds),
            &progress,
        )?);
    }
    Ok(tables.join("\n\n"))
}
