//! Built-in scorers, their weights, and the registry.

use meshkit_statemachine::load::{
    BACKLOG, ERRORS_PERMILLE, Exclusion, Fleet, LATENCY_P99_US, LoadUnit, RegisterError, Scorer,
};

use super::*;

#[test]
fn peer_with_five_times_the_median_error_rate_or_latency_receives_no_shard() {
    for (name, usual) in [(ERRORS_PERMILLE, 1), (ERRORS_PERMILLE, 20), (LATENCY_P99_US, 3_000)] {
        let mut leader = Leader::owning(&[10; 4]);
        // It fails fast, so it looks idle.
        leader.report(&[5, 100, 100, 100]);
        let loads = leader.report_telemetry(name, &[5 * usual, usual, usual, usual]);
        assert_eq!(loads.recent.peers()[0].exclusion, Some(Exclusion::Unfit));
        leader.kill(3);
        assert_eq!(leader.run_until_idle(), [10, 15, 15, 0]);
    }
}

#[test]
fn fitness_ignores_idle_peers_and_small_differences_and_scales_with_its_weight() {
    let mut leader = Leader::owning(&[1; 7]);
    for (weight, slowest) in [(100, 200), (50, 600), (0, 1_000)] {
        leader.set("rebalance.weight.latency", weight);
        let loads = leader
            .report_telemetry(LATENCY_P99_US, &[0, 0, 0, 900, 1_000, 2_000, 10_000])
            .recent;
        let fitness: Vec<u64> = loads.peers().iter().map(|peer| peer.fitness).collect();
        assert_eq!(fitness, [1_000, 1_000, 1_000, 1_000, 1_000, 1_000, slowest]);
    }
}

#[test]
fn load_taken_over_from_an_unfit_peer_does_not_excuse_a_slow_one() {
    let mut leader = Leader::owning(&[10; 4]);
    leader.report(&[10, 100, 100, 100]);
    let loads = leader.report_telemetry(LATENCY_P99_US, &[20_000, 20_000, 1_000, 1_000]);
    assert_eq!(shares(&loads.recent), [14, 14, 141, 141]);
}

#[test]
fn weights_mix_load_backlog_and_count() {
    let mut leader = Leader::owning(&[2, 2]);
    leader.report(&[30, 10]);
    assert_eq!(
        peer_loads(&leader.report_telemetry(BACKLOG, &[0, 5_000]).recent),
        [30, 10]
    );
    leader.set("rebalance.weight.backlog", 100);
    let loads = leader.loads().recent;
    assert_eq!(loads.pools()[0].unit, LoadUnit::Ppm);
    assert_eq!(peer_loads(&loads), [375_000, 625_000]);
    leader.set("rebalance.weight.count", 50);
    assert_eq!(peer_loads(&leader.loads().recent), [400_000, 600_000]);
}

#[test]
fn telemetry_figure_counts_as_load_once_it_has_a_weight() {
    let mut leader = Leader::owning(&[2, 2]);
    leader.report(&[30, 10]);
    assert_eq!(
        peer_loads(&leader.report_telemetry("queue", &[0, 5_000]).recent),
        [30, 10]
    );

    leader.set("rebalance.weight.telemetry.queue", 100);
    let loads = leader.loads().recent;
    assert_eq!(peer_loads(&loads), [375_000, 625_000]);
    assert_eq!(loads.pools()[0].scorers["telemetry.queue"], 100);

    // A figure that the pool does not report changes nothing.
    leader.set("rebalance.weight.telemetry.memory", 100);
    assert_eq!(peer_loads(&leader.loads().recent), [375_000, 625_000]);
}

struct Veto(&'static str);

impl Scorer for Veto {
    fn name(&self) -> &str {
        self.0
    }

    fn fitness(&self, report: &Report, _: &Fleet<'_>) -> u64 {
        if report.telemetry.contains_key("veto") {
            0
        } else {
            u64::MAX
        }
    }
}

#[test]
fn third_party_scorer_needs_a_valid_free_name_and_a_weight() {
    let mut leader = Leader::owning(&[1, 1]);
    assert_eq!(
        leader.scorers.register(Veto("load")),
        Err(RegisterError::NameTaken("load".into()))
    );
    assert_eq!(
        leader.scorers.register(Veto("a b")),
        Err(RegisterError::InvalidName("a b".into()))
    );
    leader.scorers.register(Veto("veto")).unwrap();
    let accepts_shards = |loads: Snapshots| {
        loads
            .recent
            .peers()
            .iter()
            .map(PeerLoad::accepts_shards)
            .collect::<Vec<_>>()
    };
    assert_eq!(accepts_shards(leader.report_telemetry("veto", &[1])), [true, true]);
    leader.set("rebalance.weight.veto", 100);
    assert_eq!(accepts_shards(leader.loads()), [false, true]);
}
