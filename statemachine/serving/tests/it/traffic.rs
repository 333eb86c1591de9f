//! The requests that peers and proxies count.

use serving::{ProxyMeters, Source, Spread, Traffic};
use statemachine::presence::RequestCounts;

use super::*;

#[test]
fn traffic_names_the_canary_and_counts_no_request_of_an_earlier_leader() {
    let mut leader = service(4);
    for second in 100..=120 {
        for peer in 0..4 {
            let failed = if peer == 2 { second * 9 } else { 0 };
            leader.report(peer).requests = Some(RequestCounts {
                ended: second * 10,
                failed,
                latency_p99_us: peer.into(),
                ..RequestCounts::default()
            });
        }
        leader.wait(1_000);
    }
    let traffic = &leader.live.traffic["shop"];
    assert_eq!(
        (
            traffic.total.ended,
            traffic.recent.ended,
            traffic.recent.failed,
            traffic.recent.latency_p99_us
        ),
        (800, 400, 90, 3)
    );
    let spread = traffic.failed.as_ref().unwrap();
    assert_eq!(spread.worst, Source::Peer(peer_id(2)));
    assert_eq!((spread.at_worst.failed, spread.at_worst.ended), (90, 100));
    assert_eq!(leader.versions.len(), 0);
}

fn failures(number: u64) -> RequestCounts {
    RequestCounts {
        ended: number,
        failed: number,
        undelivered: number,
        ..RequestCounts::default()
    }
}

#[test]
fn requests_without_a_key_last_only_while_they_keep_coming_and_cause_no_commit() {
    let mut leader = service(2);
    for (keyless, lasted_ms) in [(0, None), (50, Some(500)), (50, Some(500)), (51, Some(4_500))] {
        leader.report(1).requests = Some(RequestCounts {
            keyless,
            ..RequestCounts::default()
        });
        leader.wait(2_000);

        let traffic = &leader.live.traffic["shop"];
        assert_eq!(traffic.keyless.as_ref().map(Spread::lasted_ms), lasted_ms);
        assert_eq!((traffic.recent.keyless, traffic.recent.ended), (keyless, 0));
    }

    leader.wait(10_000);
    assert_eq!(leader.live.traffic["shop"].keyless, None);
    assert!(leader.versions.is_empty());
}

#[test]
fn trickle_of_requests_without_a_key_does_not_prolong_a_burst() {
    let mut leader = service(2);
    for (keyless, ended) in [(0, 0), (50, 0), (52, 8), (54, 16), (56, 24)] {
        leader.report(1).requests = Some(RequestCounts {
            keyless,
            ended,
            ..RequestCounts::default()
        });
        leader.wait(2_000);
    }

    let keyless = leader.live.traffic["shop"].keyless.as_ref();
    assert_eq!(keyless.map(Spread::lasted_ms), Some(500));
}

#[test]
fn failures_at_proxies_are_added_to_those_of_the_peers_until_they_are_old() {
    let mut proxies = ProxyMeters::default();
    for at_ms in (100_000..105_000).step_by(100) {
        proxies.record("shop", failures(2), Vec::new(), at_ms);
    }

    let of_peers = Traffic {
        recent: failures(7),
        ..Traffic::default()
    };
    let mut services = BTreeMap::from([("shop".to_owned(), of_peers)]);
    proxies.add_to(&mut services, 105_000);
    assert_eq!(services["shop"].recent, failures(107));
    let spread = services["shop"].failed.as_ref().unwrap();
    assert_eq!(spread.worst, Source::Proxies { keys: Vec::new() });
    assert_eq!(spread.lasted_ms(), 5_500);

    services.clear();
    proxies.add_to(&mut services, 115_000);
    assert_eq!(services["shop"].recent, failures(0));
    assert_eq!(services["shop"].total, failures(100));

    services.clear();
    proxies.add_to(&mut services, 4_000_000);
    assert!(services.is_empty());
}
