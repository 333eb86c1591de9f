//! The values of `--load`, which `meshkit-node dev` passes on to `meshkit-fleet`.

use std::fmt;

use clap::ValueEnum;

/// The distribution of load over the shards of simulated peers. A shard keeps its load when it moves.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum LoadPattern {
    /// Every shard costs 1,000 a second.
    Steady,
    /// Like hot-peer, but every two minutes the next peer's initial shards become the heavy ones.
    Shifting,
    /// Shard n costs 1/(n+1) of shard 0, and the mean is 1,000 a second.
    Zipf,
    /// The first peer's initial shards cost 2,500 a second, and the others 1,000.
    HotPeer,
}

impl fmt::Display for LoadPattern {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.to_possible_value()
            .map_or(Ok(()), |value| f.write_str(value.get_name()))
    }
}
