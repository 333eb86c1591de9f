//! Compares the planner with the fewest moves that OR-Tools has proven. `bench/optimum/solve.py` writes the cases.

use meshkit_statemachine::record::GuardrailRule;

use super::fleet::{Fleet, due, runs};

const OPTIMA: &str = include_str!("../../golden/planner-optima.txt");

#[test]
#[allow(clippy::print_stdout, reason = "docs/reference/performance.md quotes the figures")]
fn planner_settles_95_percent_of_cases_within_115_percent_of_the_optimum() {
    let (mut cases, mut settled, mut moves, mut fewest_moves) = (0, 0, 0, 0);
    for line in OPTIMA.lines().filter(|line| !line.starts_with('#')) {
        let numbers = |column: &str| {
            column
                .split_whitespace()
                .map(|number| number.parse().unwrap())
                .collect()
        };
        let columns: Vec<Vec<u64>> = line.split('|').map(numbers).collect();
        let [optimum, due_peers, capacities, shards] = &columns[..] else {
            panic!("malformed case: {line}")
        };
        let fleet = Fleet::new(
            capacities,
            &runs(shards.chunks(2).map(|shard| (shard[0] as u8, 1, shard[1]))),
        );
        let plan = fleet.plan(due(due_peers.iter().map(|peer| *peer as u8)));
        // The solver may not push a helping peer out of its band, so a plan that does has not settled the case.
        let harms_none =
            plan.before.iter().zip(plan.shares_after()).all(|(before, after)| {
                (before.percent().min(90)..=before.percent().max(110)).contains(&after.percent())
            });
        cases += 1;
        let lists_no_due_peer = plan.not_moved.iter().all(|one| one.rule == GuardrailRule::Trigger);
        settled += u64::from(lists_no_due_peer && harms_none);
        // Giving up early must not improve the ratio.
        moves += optimum[0].max(plan.moves.len() as u64);
        fewest_moves += optimum[0];
    }
    println!("settled {settled} of {cases} cases with {moves} moves; the optimum is {fewest_moves}");
    assert!(cases >= 100);
    assert!(settled * 100 >= cases * 95);
    assert!(moves * 100 <= fewest_moves * 115);
}
