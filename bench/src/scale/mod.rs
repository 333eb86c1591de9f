//! Measures a mesh at a base size and at a multiple of it, and checks that no cost grows faster than the records.
//!
//! Peers and shards grow separately, each size on a new mesh. Rendezvous placement costs peers × shards, so
//! growing both at once would not be a tenfold load.

mod cost;
mod growth;

use tokio::runtime::Runtime;

use self::cost::Size;
use crate::{Error, Result, report::Report};

/// The most shards of one namespace.
const NAMESPACE_SHARDS: u32 = 1_000;

/// The sizes of the measurements.
#[derive(Debug, Clone, Copy, clap::Args)]
pub struct Options {
    /// Peers at the base size. 0 leaves the peers out.
    #[arg(long, default_value_t = 10_000, value_parser = clap::value_parser!(u32).range(0..=500_000))]
    peers: u32,
    /// Shards at the base size, rounded up to whole namespaces of 1,000. 0 leaves the shards out.
    #[arg(long, default_value_t = 100_000, value_parser = clap::value_parser!(u32).range(0..=2_500_000))]
    shards: u32,
    /// Peers that own the shards, at both sizes.
    #[arg(long, default_value_t = 1_000, value_parser = clap::value_parser!(u32).range(2..=10_000))]
    owners: u32,
    /// The large size, as a multiple of the base size. The quotas are 1,000,000 peers and 5,000,000 shards.
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u32).range(2..=100))]
    factor: u32,
    /// Duration of each of the three write loads at each size.
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u64).range(1..=600))]
    seconds: u64,
}

/// Measures each size, and returns the costs with their growth.
///
/// # Errors
/// A mesh does not start, a size exceeds its quota, or a call fails while filling.
pub fn run(options: Options, progress: impl Fn(&str)) -> Result<Report> {
    let runtime = Runtime::new().map_err(Error::Runtime)?;
    let mut report = Report::default();
    report.note("cargo profile", crate::usage::profile()?);
    let measure = |sizes| cost::measure(&runtime, sizes, options.seconds, &progress);
    let factor = options.factor as usize;
    if options.peers > 0 {
        let size = |multiple: usize| Size {
            peers: options.peers as usize * multiple,
            namespaces: 0,
            namespace_shards: 0,
        };
        let [base, large] = measure([1, factor].map(size))?;
        let title = format!("{} → {} peers", size(1).peers, size(factor).peers);
        growth::check(&mut report, &title, &base, &large, options.factor);
    }
    if options.shards > 0 {
        let size = |multiple: usize| Size {
            peers: options.owners as usize,
            namespaces: options.shards.div_ceil(NAMESPACE_SHARDS) as usize * multiple,
            namespace_shards: options.shards.min(NAMESPACE_SHARDS),
        };
        let [base, large] = measure([1, factor].map(size))?;
        let title = format!("{} → {} shards", size(1).shards(), size(factor).shards());
        growth::check(&mut report, &title, &base, &large, options.factor);
    }
    Ok(report)
}
