//! Rolling restart and growth of a fleet of real peer processes (`api/client/examples/peer.rs`).
//!
//! `MESHKIT_TEST_PAUSE=10s` keeps each stopped peer away for that long. With `--nocapture` the test prints the longest time that
//! a shard was unserved. It also prints the time until the sixth peer was within 10 % of the mean.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use harness::{Mesh, Options, SOON, api::audit::verify_audit, wait_until};

use super::example_peers::{ExamplePeers, LogLine, endpoint};

/// Checks that no shard had two owners, and that each new owner was told the previous one. Returns the unserved gaps, sorted.
fn check_moves(log: &[LogLine]) -> Vec<Duration> {
    let (mut owners, mut sources, mut gaps) = (BTreeMap::new(), BTreeMap::new(), Vec::new());
    let mut stops: BTreeMap<&String, &LogLine> = BTreeMap::new();
    for line in log {
        match line.verb.as_str() {
            "copy" => drop(sources.insert((&line.shard, &line.peer), &line.details)),
            "stop" => {
                assert_eq!(owners.remove(&line.shard), Some(&line.peer), "{line:?}");
                stops.insert(&line.shard, line);
            }
            "start" => {
                assert_eq!(owners.insert(&line.shard, &line.peer), None, "two owners: {line:?}");
                let Some(stop) = stops.remove(&line.shard) else {
                    continue;
                };
                assert_eq!(stop.details[1], "Moving", "not handed over: {stop:?}");
                gaps.push(line.at - stop.at);
                // A cancelled move restarts the shard on the same peer.
                if stop.peer != line.peer {
                    let expected = vec![stop.peer.clone(), endpoint(&stop.peer)];
                    assert_eq!(sources.remove(&(&line.shard, &line.peer)), Some(&expected));
                }
            }
            _ => {}
        }
    }
    gaps.sort();
    gaps
}

#[test]
fn rolling_restart_hands_every_shard_over_and_a_sixth_peer_is_filled() {
    let pause = std::env::var("MESHKIT_TEST_PAUSE").unwrap_or_else(|_| "200ms".to_owned());
    let pause = api_client::duration::parse(&pause).unwrap();
    let mesh = Mesh::start(Options::default()).unwrap();
    mesh.mesh(["config", "set", "rebalance.ramp=0s", "--yes"]).ok().unwrap();
    let peers = ["p1", "p2", "p3", "p4", "p5", "p6"];
    let mut fleet = ExamplePeers::new(&mesh, &peers[..5], 320);
    wait_until(SOON, "recorded load", || fleet.presence("p1").hottest.len() == 16).unwrap();

    for peer in &peers[..5] {
        let signalled = Instant::now();
        fleet.stop(&[peer]);
        assert_eq!(fleet.presence(peer).shards, 0, "{peer} exited with shards");
        let handed_over = signalled.elapsed();
        std::thread::sleep(pause);
        let started = Instant::now();
        fleet.start(peer);
        fleet.wait_filled(peer);
        eprintln!(
            "{peer}: handed over in {handed_over:.1?}, refilled in {:.1?}",
            started.elapsed()
        );
    }
    let started = Instant::now();
    fleet.add("p6");
    fleet.wait_filled("p6");
    eprintln!(
        "p6: within 10 % of the mean in {:.1?} (target: at most 30s)",
        started.elapsed()
    );
    fleet.wait_served();
    // The logs are consistent with each other only after all processes have ended.
    fleet.stop(&peers);

    let gaps = check_moves(&fleet.log());
    let (moves, median, longest) = (gaps.len(), gaps[gaps.len() / 2], gaps[gaps.len() - 1]);
    eprintln!("{moves} moves; unserved gap: median {median:.1?}, longest {longest:.1?} (target: at most 500ms)");
    verify_audit(&mesh);
}
