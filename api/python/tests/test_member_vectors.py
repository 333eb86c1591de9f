"""Plays the cases of api/vectors/lease.json and ranges.json against the member's core."""

import pytest
from devmesh import vectors
from differential.core import Json, play

from meshkit._member.core import Core


@pytest.mark.parametrize("case", vectors("lease")["cases"] + vectors("ranges")["cases"], ids=lambda case: case["name"])
def test_core_follows_the_shared_vectors(case: Json) -> None:
    core = Core("a", case.get("resizes", False))
    for step in case["steps"]:
        decision = play(core, step)
        assert decision["actions"] == step["actions"], step
        for name, expected in step.get("expect", {}).items():
            assert decision["state"][name] == expected, step
