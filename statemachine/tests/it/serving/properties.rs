//! Random faults, compared with the truth that the test knows.

use proptest::prelude::*;

use super::*;

const PEERS: u8 = 3;

/// Changes a peer's fault, and returns true if it serves afterwards.
fn inject(leader: &mut Leader, peer: u8, fault: u8) -> bool {
    if !leader.peers.contains_key(&peer) {
        leader.restart(peer);
    }
    let kinds = [ObstacleKind::Failing, ObstacleKind::Starting, ObstacleKind::NoLease];
    leader.report(peer).obstacles = Vec::from_iter(kinds.get(usize::from(fault)).cloned().map(obstacle));
    if fault == 3 {
        leader.crash(peer);
    }
    fault > 3
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: prop::test_runner::RngSeed::Fixed(1), ..ProptestConfig::with_cases(50) })]

    #[test]
    fn no_outage_is_hidden_and_none_is_invented(steps in prop::collection::vec((0..PEERS, 0..7_u8, 1..30_u32), 1..30)) {
        let mut leader = Leader::new(PEERS, Ownership::Exclusive);
        let mut truth = [(true, 0); PEERS as usize];
        for (peer, fault, passes) in steps {
            let serves = inject(&mut leader, peer, fault);
            if truth[usize::from(peer)].0 != serves {
                truth[usize::from(peer)] = (serves, leader.wall_ms());
            }
            for _ in 0..passes {
                leader.wait(PASS_MS);
                let mut overdue = 0;
                for (peer, (serves, since_ms)) in (0..).zip(truth) {
                    let (index, age_s) = (leader.shard_of(peer), (leader.wall_ms() - since_ms) / 1_000);
                    let seen = leader.sees(index);
                    match serves {
                        true => prop_assert!(seen.is_none() || age_s < 6, "{seen:?} after {age_s} s of service"),
                        false => prop_assert!(seen.is_some_and(|seen| seen.2 >= age_s), "{seen:?} after {age_s} s"),
                    }
                    overdue += 2 * u64::from(seen.is_some_and(|seen| seen.0 == State::Unserved && seen.2 >= 10));
                }
                prop_assert_eq!(leader.overdue(), overdue, "the survey misses no shard");
            }
        }
        leader.wait(20_000);
        let (writes, before) = (leader.versions.len(), Vec::from_iter((0..6).map(|index| leader.sees(index))));
        prop_assert_eq!(Vec::from_iter((0..6).map(|index| leader.follower_sees(index))), before);
        leader.elect();
        leader.wait(60_000);
        prop_assert_eq!(leader.versions.len(), writes, "a steady state writes nothing");
        leader.world.state.mesh.scrub_memory(&mut |_| true).unwrap();
    }
}
