//! The flag and the messages for the pause of leases in a restored or recovered mesh.

use api_input::duration::{self, humanize_ms};
use clap::Args;
use statemachine::presence::Terms;
use statemachine::record::Settings;

use crate::commands::printing::println;
use crate::offline::new_history::flag_value;

/// The flag that `restore` and `recover` share.
#[derive(Debug, Args)]
pub(crate) struct LeasePause {
    /// The longest `presence.lease` that the lost mesh may have used, such as 10s, or the longest lease that the lost writes
    /// may have given a namespace. Peers get no lease until one of this length has expired.
    /// A value that is too low can give a shard two owners [default: 60s]
    #[arg(long, value_name = "DURATION", value_parser = parse_lease_ms)]
    pub longest_lease: Option<u64>,
}

impl LeasePause {
    /// Prints the length of the pause.
    pub(crate) fn print(&self, copy: &Settings, is_fenced: bool) {
        let terms = Terms::of(copy);
        let known = humanize_ms(terms.lease_ms);
        let pause_s = |lease_ms| terms.expiry_ms(lease_ms) / 1000;
        let max_s = pause_s(Terms::lease_max_ms());
        match self.longest_lease {
            _ if is_fenced => println!(
                "After a promotion of this cluster, peers start no shard for {max_s} s. --longest-lease does not shorten \
                 that, because another cluster can raise a lease until then."
            ),
            None => println!(
                "Peers start no shard for the first {max_s} s, because the lost writes may have raised `presence.lease` \
                 from {known}, or a namespace's lease. To shorten the pause, name the longest lease that was in use: --longest-lease {} makes \
                 it {} s.",
                flag_value(terms.lease_ms),
                pause_s(terms.lease_ms)
            ),
            Some(named_ms) => println!("Peers start no shard for at least the first {} s.", pause_s(named_ms)),
        }
    }
}

fn parse_lease_ms(text: &str) -> Result<u64, String> {
    let (lease, max_ms) = (
        duration::parse(text).map_err(|error| error.to_string())?,
        Terms::lease_max_ms(),
    );
    let lease_ms = u64::try_from(lease.as_millis())
        .ok()
        .filter(|lease_ms| *lease_ms <= max_ms);
    lease_ms.ok_or_else(|| format!("`presence.lease` is at most {}", flag_value(max_ms)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flag_takes_a_duration_up_to_the_maximum_lease() {
        let parsed = ["1500ms", "1m", "61s", "10"].map(|text| parse_lease_ms(text).ok());
        assert_eq!(parsed, [Some(1_500), Some(60_000), None, None]);
    }
}
