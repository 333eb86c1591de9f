//! Orders for a running fleet, one per line.
//!
//! | order | effect |
//! |---|---|
//! | `crash PEER` | stops the peer immediately |
//! | `stop PEER` | hands its shards over, and then stops it |
//! | `start PEER` | starts it again |
//! | `cut PEER`, `mend PEER` | partitions the peer, or heals it |
//! | `delay PEER MS` | delays preparing and stopping a shard |
//! | `mute PEER`, `unmute PEER` | stops or resumes acknowledgements |
//! | `refuse PEER`, `accept PEER` | fails or accepts preparing shards |
//! | `roll AT_ONCE DOWN_MS` | crashes and restarts all peers in batches; waits until all shards are served |
//! | `load PATTERN` | applies a pattern of `--load`, starting from the current owners; waits until the leader has the new figures |
//! | `served SECONDS` | waits until every shard is served |
//! | `who` | lists the peer that serves each shard |
//! | `report` | prints the report so far |
//! | `end` | prints the report and exits |

use std::{str::FromStr, time::Duration};

use clap::ValueEnum as _;
use node::LoadPattern;

/// A parsed order.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Order {
    /// An order for one peer.
    Peer(String, PeerOrder),
    /// A rolling restart.
    Roll {
        /// Number of peers restarted at once.
        at_once: usize,
        /// The downtime of each peer.
        down: Duration,
    },
    /// Switch to another load pattern.
    Load(LoadPattern),
    /// Wait until every shard is served.
    Served(Duration),
    /// List the peer that serves each shard.
    Who,
    /// Print the report so far.
    Report,
    /// Print the report and exit.
    End,
}

/// An order for one peer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PeerOrder {
    /// Stop immediately.
    Crash,
    /// Stop gracefully.
    Stop,
    /// Start.
    Start,
    /// Partition the peer (true), or heal it (false).
    CutOff(bool),
    /// Delay preparing and stopping a shard by this many ms.
    Delay(u64),
    /// Stop (true) or resume (false) sending acknowledgements.
    Mute(bool),
    /// Fail (true) or accept (false) preparing shards.
    Refuse(bool),
}

impl FromStr for Order {
    type Err = String;

    fn from_str(line: &str) -> Result<Self, String> {
        let words: Vec<&str> = line.split_whitespace().collect();
        let number = |text: &str| text.parse::<u64>().map_err(|_| format!("`{text}` is not a number"));
        let (peer, order) = match words[..] {
            ["roll", at_once, down] => {
                let at_once = usize::try_from(number(at_once)?).unwrap_or(usize::MAX).max(1);
                let down = Duration::from_millis(number(down)?);
                return Ok(Self::Roll { at_once, down });
            }
            ["served", seconds] => return Ok(Self::Served(Duration::from_secs(number(seconds)?))),
            ["load", name] => return pattern(name).map(Self::Load),
            ["who"] => return Ok(Self::Who),
            ["report"] => return Ok(Self::Report),
            ["end"] => return Ok(Self::End),
            ["crash", peer] => (peer, PeerOrder::Crash),
            ["stop", peer] => (peer, PeerOrder::Stop),
            ["start", peer] => (peer, PeerOrder::Start),
            ["cut", peer] => (peer, PeerOrder::CutOff(true)),
            ["mend", peer] => (peer, PeerOrder::CutOff(false)),
            ["delay", peer, ms] => (peer, PeerOrder::Delay(number(ms)?)),
            ["mute", peer] => (peer, PeerOrder::Mute(true)),
            ["unmute", peer] => (peer, PeerOrder::Mute(false)),
            ["refuse", peer] => (peer, PeerOrder::Refuse(true)),
            ["accept", peer] => (peer, PeerOrder::Refuse(false)),
            _ => return Err(format!("`{line}` is not a valid order")),
        };
        Ok(Self::Peer(peer.to_owned(), order))
    }
}

fn pattern(name: &str) -> Result<LoadPattern, String> {
    LoadPattern::from_str(name, false).map_err(|_| {
        let names: Vec<_> = LoadPattern::value_variants().iter().map(ToString::to_string).collect();
        format!("cannot simulate load `{name}`: use one of {}", names.join(", "))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn valid_orders_parse_and_invalid_ones_do_not() {
        let crash = Order::Peer("peer-01".into(), PeerOrder::Crash);
        assert_eq!("crash  peer-01".parse(), Ok(crash));
        let down = Duration::from_millis(200);
        assert_eq!("roll 5 200".parse(), Ok(Order::Roll { at_once: 5, down }));
        assert_eq!("delay p 70".parse(), Ok(Order::Peer("p".into(), PeerOrder::Delay(70))));
        assert_eq!("load hot-peer".parse(), Ok(Order::Load(LoadPattern::HotPeer)));
        for wrong in [
            "",
            "crash",
            "crash a b",
            "delay p soon",
            "roll 5",
            "explode p",
            "load",
            "load heavy",
        ] {
            assert!(wrong.parse::<Order>().is_err(), "{wrong}");
        }
    }
}
