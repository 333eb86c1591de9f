"""The checker of the recipes, on planted histories."""

import pytest
from recipe_history import Crash, Write, violations


@pytest.mark.parametrize(
    ("write", "copies", "unsaved", "expected"),
    [
        (Write("hit", "v", 1, 2, None), 1, 0, []),
        (Write("hit", "v", 1, 2, None), 2, 0, ["repeated"]),
        (Write("hit", "v", 8, 9, "502"), 0, 5, ["failed"]),
        (Write("hit", "v", 13, 14, "502"), 0, 5, ["failed"]),
        (Write("other", "v", 9, 70, "timeout"), 1, 0, []),
        (Write("hit", "v", 8, 9, None), 0, 5, []),
        (Write("other", "v", 8, 9, None), 0, 5, ["lost"]),
        (Write("hit", "v", 3, 4, None), 0, 5, ["lost"]),
        (Write("hit", "v", 13, 14, None), 0, 5, ["lost"]),
        (Write("hit", "v", 9, 13, None), 0, 5, []),
        (Write("hit", "v", 11.5, 12, None), 0, 5, ["lost"]),
        (Write("hit", "v", 9, 11, None), 0, 0, ["lost"]),
    ],
)
def test_crash_excuses_only_running_and_unsaved_writes(
    write: Write, copies: int, unsaved: float, expected: list[str]
) -> None:
    lines = violations([write], {write.key: ["v"] * copies}, [Crash(10, 11, 12, {"hit"})], unsaved)
    assert [line.partition(":")[0] for line in lines] == expected
