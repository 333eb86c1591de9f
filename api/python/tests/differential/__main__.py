"""Compares the two SDKs. The Rust tests in api/client/src/peer/tests/python.rs start this, and play the Rust side.

MESHKIT_TRACES is the number of traces for each level, and MESHKIT_TRACE_SEED is the first seed.
"""

import json
import logging
import os
import sys
from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from random import Random
from typing import Any
from unittest.mock import patch

from differential import core, member, traces
from differential.core import Json
from meshkit import StopReason
from meshkit._member.claims import ClaimTable
from meshkit._member.core import Core
from meshkit._member.ranges import SpanSet

TRACES = {"core": 600, "member": 300}
"""Odd seeds give an elastic namespace."""

_CALLS = ["prepare", "abandon", "start", "acknowledge"]
_REASONS = [reason.value for reason in StopReason]
REQUIRED = {
    "core": [*_CALLS, "follow", '"resize"', '"reader": true', *(f'"why": "{reason}"' for reason in _REASONS)],
    "member": [*_CALLS, *_REASONS, '"leave"', "HANDING_OVER", " -> ", "b true", "unfollow"],
}
"""Words that must occur in the decisions. Otherwise the traces are too tame to prove anything."""


def play_python(settings: Json, steps_of: Callable[[Any], Iterable[Json]]) -> list[Json]:
    """`steps_of` receives the progress of the play, as the level's generator needs it."""
    if settings["level"] == "member":
        script = member.Script()
        return member.play(settings, steps_of(script.waiting), script)
    peer = Core("a", settings.get("resizes", False))
    decisions: list[Json] = []
    for step in steps_of(decisions):
        decisions.append(core.play(peer, step))
    return decisions


def play_rust(trace: Json) -> list[Json]:
    print(json.dumps(trace), flush=True)
    decisions: list[Json] = json.loads(sys.stdin.readline())
    return decisions


def generate(level: str, seed: int) -> tuple[Json, list[Json]]:
    """Returns a seed's trace, and the Python SDK's decisions."""
    random = Random(seed)
    settings = (traces.member_settings if level == "member" else traces.core_settings)(random, seed % 2 == 1)
    trace: Json = {"level": level, **settings, "steps": []}

    def steps_of(progress: Any) -> Iterator[Json]:
        for step in (traces.member_steps if level == "member" else traces.core_steps)(random, settings, progress):
            trace["steps"].append(step)
            yield step

    return trace, play_python(trace, steps_of)


def normalised(decision: Json) -> Json:
    """Sorts a member's calls by their subject. Only the order of one shard's listener calls is promised."""

    def subject(call: str) -> str:
        method, _, shard = call.partition(":")[0].partition(" ")
        return shard if method in ("prepare", "abandon", "start", "stop", "follow", "unfollow") else call

    return {**decision, "calls": sorted(decision["calls"], key=subject)} if "calls" in decision else decision


def first_difference(trace: Json, python: list[Json] | None = None) -> tuple[int, Json, Json] | None:
    """Returns the number of the first step at which the SDKs differ, and both decisions."""
    pairs = zip(python or play_python(trace, lambda _: trace["steps"]), play_rust(trace), strict=True)
    for at, (ours, theirs) in enumerate(pairs):
        if not all(normalised(theirs)[name] == value for name, value in normalised(ours).items()):
            return at, ours, theirs
    return None


def shrink(trace: Json) -> Json:
    """Removes ever smaller groups of steps while the SDKs still differ, until no single step can be removed."""
    steps, size = trace["steps"], len(trace["steps"]) // 2
    while True:
        before = len(steps)
        for start in reversed(range(0, before, size)):
            rest = steps[:start] + steps[start + size :]
            if difference := first_difference({**trace, "steps": rest}):
                steps = rest[: difference[0] + 1]
        if size == 1 and len(steps) == before:
            return {**trace, "steps": steps}
        size = (size + 1) // 2


def search(level: str, seeds: range, seen: Counter[str]) -> tuple[int, Json] | None:
    """Returns the first seed at which the SDKs differ, and its shortest trace."""
    for seed in seeds:
        trace, decisions = generate(level, seed)
        text = json.dumps(decisions)
        seen.update(word for word in REQUIRED[level] if word in text)
        if first_difference(trace, decisions):
            return seed, shrink(trace)
    return None


def describe(seed: int, trace: Json) -> str:
    difference = first_difference(trace)
    assert difference
    settings = {name: value for name, value in trace.items() if name != "steps"}
    lines = [f"the SDKs differ (repeat: MESHKIT_TRACE_SEED={seed} MESHKIT_TRACES=1); shortest trace for {settings}:"]
    for step, decision in zip(trace["steps"], play_rust(trace)[: difference[0]] + [{}], strict=False):
        lines.append(f"  {json.dumps(step)}")
        lines += [f"      both:   {call}" for call in decision.get("calls") or decision.get("actions", [])]
    return "\n".join(
        [*lines, f"      Python: {json.dumps(difference[1])}", f"      Rust:   {json.dumps(difference[2])}"]
    )


def compare(level: str) -> None:
    first = int(os.environ.get("MESHKIT_TRACE_SEED") or 0)
    count = int(os.environ.get("MESHKIT_TRACES") or TRACES[level])
    seen = Counter[str]()
    if found := search(level, range(first, first + count), seen):
        sys.exit(describe(*found))
    print(f"{count} traces of {traces.STEPS} steps agree; traces with each decision: {dict(seen)}")
    missing = [word for word in REQUIRED[level] if not seen[word]]
    assert count < TRACES[level] or not missing, f"no trace led to {missing}"


def find_planted() -> None:
    """Changes one rule of the Python SDK at a time. The comparison must find it, and show it in a few steps."""
    respond, remove = Core.on_heartbeat_response, ClaimTable.remove

    def lease_counts_from_the_response(self: Core, now: float, sent: float, lease: float, *rest: Any) -> None:
        respond(self, now, sent, lease and lease + now - sent, *rest)

    def stop_ignores_held_claims(self: ClaimTable, key: Any) -> set[Any]:
        remove(self, key)
        return set()

    lease_ignores_suspends = property(lambda _: 0.0, lambda *_: None)
    plants: list[tuple[str, type, str, object]] = [
        ("core", Core, "on_heartbeat_response", lease_counts_from_the_response),
        ("core", SpanSet, "has_other_in", lambda *_: False),
        ("member", ClaimTable, "remove", stop_ignores_held_claims),
        ("member", member.Script, "suspended", lease_ignores_suspends),
    ]
    for level, owner, name, plant in plants:
        with patch.object(owner, name, plant, create=True):
            found = search(level, range(TRACES[level]), Counter())
            assert found, f"the change of {name} was not found"
            assert len(found[1]["steps"]) <= 12, describe(*found)
            print(f"planted in {name}: {describe(*found)}")
        assert not first_difference(found[1]), "the SDKs differ without the change too"


if __name__ == "__main__":
    # The members log every scripted failure.
    logging.getLogger("meshkit").disabled = True
    if sys.argv[1] == "planted":
        find_planted()
    else:
        compare(sys.argv[1])
