"""The clock of leases, and the pauses of this process that it shows."""

import asyncio
import sys
import time
from collections.abc import Callable
from functools import partial

from google.protobuf.duration_pb2 import Duration

Clock = Callable[[], float]

# The number is the same on every Linux. A Python that was built with old headers lacks `time.CLOCK_BOOTTIME`.
_CLOCK_BOOTTIME = 7

# Unlike time.monotonic, Linux's boot clock keeps counting while the machine is suspended.
LEASE_CLOCK: Clock = partial(time.clock_gettime, _CLOCK_BOOTTIME) if sys.platform == "linux" else time.monotonic


def duration(seconds: float) -> Duration:
    message = Duration()
    message.FromMilliseconds(round(seconds * 1000))
    return message


class PauseDetector:
    """Measures the longest time for which the current event loop has not run. The result is up to a second too long."""

    def __init__(self) -> None:
        self._awake = LEASE_CLOCK()
        self._longest = 0.0
        self._tick()

    def longest_pause(self) -> float:
        return max(self._longest, LEASE_CLOCK() - self._awake)

    def close(self) -> None:
        self._timer.cancel()

    def _tick(self) -> None:
        self._longest, self._awake = self.longest_pause(), LEASE_CLOCK()
        self._timer = asyncio.get_running_loop().call_later(1.0, self._tick)
