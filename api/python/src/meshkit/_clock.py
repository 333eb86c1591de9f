"""The clock of leases."""

import time
from collections.abc import Callable
from functools import partial

Clock = Callable[[], float]

# Unlike time.monotonic, Linux's boot clock keeps counting while the machine is suspended.
LEASE_CLOCK: Clock = (
    partial(time.clock_gettime, time.CLOCK_BOOTTIME) if hasattr(time, "CLOCK_BOOTTIME") else time.monotonic
)
