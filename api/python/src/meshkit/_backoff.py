"""Exponential backoff with jitter."""

import random

# Independent of `random.seed`, which may be equal in all processes of a service.
_random = random.SystemRandom()


def up_to(longest: float) -> float:
    return _random.uniform(0, longest)


def jitter(full: float) -> float:
    """Returns `full` less up to half of it, so that clients do not act together."""
    return _random.uniform(full / 2, full)


class Backoff:
    """Delays in seconds that double from `first` to `longest`. Each is shortened by up to half at random."""

    def __init__(self, first: float, longest: float) -> None:
        self._first = self._current = first
        self._longest = longest

    def next(self) -> float:
        delay, self._current = self._current, min(self._current * 2, self._longest)
        return jitter(delay)

    def reset(self) -> None:
        self._current = self._first
