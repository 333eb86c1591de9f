#!/usr/bin/env python3
"""Proves the fewest moves that balance small, seeded fleets, with OR-Tools' CP-SAT solver.

Prints one line per case. The output is kept as statemachine/tests/golden/planner-optima.txt,
and a test compares the planner with it. See docs/reference/performance.md.
"""

import argparse
import random
from dataclasses import dataclass

from ortools.sat.python import cp_model

BAND_PERCENT = 10
TRIGGER_PERCENT = 20
# In the solver's deterministic seconds, so that the output does not depend on the machine.
EFFORT_MAX = 3.0
# Peers, shards, and the sigma of the shards' log-normal load.
SHAPES = [(3, 24, 0.5), (5, 50, 0.5), (5, 50, 1.0), (6, 90, 1.5), (8, 160, 1.0)]


@dataclass(frozen=True)
class Case:
    """A fleet: the capacity of each peer, and the owner and load of each shard."""

    capacities: list[int]
    shards: list[tuple[int, int]]

    def load(self, peer: int) -> int:
        """Returns the peer's load before any move."""
        return sum(load for owner, load in self.shards if owner == peer)

    def bounds(self, peer: int, percent: int) -> tuple[int, int]:
        """Returns the least and the most load within `percent` of the peer's fair share."""
        weighted = sum(load for _, load in self.shards) * self.capacities[peer]
        divisor = 100 * sum(self.capacities)
        return -(-weighted * (100 - percent) // divisor), weighted * (100 + percent) // divisor

    def beyond(self, percent: int) -> list[int]:
        """Returns the peers that are farther than `percent` from their fair share."""
        bounds = (self.bounds(peer, percent) for peer in range(len(self.capacities)))
        return [peer for peer, (low, high) in enumerate(bounds) if not low <= self.load(peer) <= high]


def generate(rng: random.Random, peers: int, shards: int, sigma: float) -> Case:
    """Returns a fleet whose shards have random owners, whatever their capacity."""
    capacities = [rng.choice([100, 100, 200]) for _ in range(peers)]
    return Case(
        capacities, [(rng.randrange(peers), int(1000 * rng.lognormvariate(0, sigma)) + 1) for _ in range(shards)]
    )


def fewest_moves(case: Case, due: list[int]) -> int | str:
    """Returns the fewest moves that bring the due peers into their band, or the solver's status if it has no proof.

    No other peer may end farther outside its band. None of the planner's further rules applies.
    """
    model = cp_model.CpModel()
    peers = range(len(case.capacities))
    owns = [[model.new_bool_var("") for _ in peers] for _ in case.shards]
    for choices in owns:
        model.add_exactly_one(choices)
    for peer in peers:
        low, high = case.bounds(peer, BAND_PERCENT)
        if peer not in due:
            low, high = min(low, case.load(peer)), max(high, case.load(peer))
        total = sum(load * owns[shard][peer] for shard, (_, load) in enumerate(case.shards))
        model.add_linear_constraint(total, low, high)
    model.minimize(sum(1 - owns[shard][owner] for shard, (owner, _) in enumerate(case.shards)))
    solver = cp_model.CpSolver()
    solver.parameters.num_workers = 1
    solver.parameters.max_deterministic_time = EFFORT_MAX
    status = solver.solve(model)
    return round(solver.objective_value) if status == cp_model.OPTIMAL else solver.status_name(status)


def main() -> None:
    """Prints the cases. In every second one all peers are due, in the others those beyond the trigger."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--cases", type=int, default=24, help="cases per shape")
    arguments = parser.parse_args()
    rng = random.Random(arguments.seed)
    print(f"# Written by bench/optimum/solve.py --seed {arguments.seed} --cases {arguments.cases}")
    print("# fewest moves | due peers | capacities | owner and load of each shard")
    for peers, shards, sigma in SHAPES:
        for number in range(arguments.cases):
            case = generate(rng, peers, shards, sigma)
            due = (case.beyond(TRIGGER_PERCENT) if number % 2 else []) or list(range(peers))
            optimum = fewest_moves(case, due)
            if isinstance(optimum, str):
                print(f"# No proven optimum for {peers} peers, {shards} shards, sigma {sigma}: {optimum}")
                continue
            columns = [[optimum], due, case.capacities, [value for shard in case.shards for value in shard]]
            print(" | ".join(" ".join(map(str, column)) for column in columns))


if __name__ == "__main__":
    main()
