"""Exponential backoff with jitter."""

import random

# Independent of `random.seed`, which may be equal in all processes of a service.
_random = random.SystemRandom()


class Backoff:
    """Delays in seconds that double from `first` to `longest`. Each is shortened by up to half at random."""

    def __init__(self, first: float, longest: float) -> None:
        self._first = self._current = first
        self._longest = longest

    def next(self) -> float:
        delay, self._current = self._current, min(self._current * 2, self._longest)
        return _random.uniform(delay / 2, delay)

    def reset(self) -> None:
        self._current = self._first
