"""Compares the outcomes that clients saw with the values in the store."""

from collections import Counter
from dataclasses import dataclass


@dataclass
class Write:
    key: str
    value: str
    start: float
    end: float
    error: str | None
    # The number of the client among those of the key.
    client: int = 0
    # The key that the agent has routed by, if that is not `key`.
    routing_key: str | None = None


@dataclass
class Crash:
    start: float
    # The time from which the victim could acknowledge no new write.
    killed: float
    # The time at which the load balancer had noticed it.
    end: float
    keys: set[str]


def violations(writes: list[Write], store: dict[str, list[str]], crashes: list[Crash], unsaved: float) -> list[str]:
    """Returns a line for each write that failed, was lost or was repeated.

    A crash may fail the writes that overlap it. It may lose the last `unsaved` seconds of the keys that it hit.
    """
    copies = Counter((key, value) for key, values in store.items() for value in values)
    lines = []
    for write in writes:
        may_fail = any(write.start <= crash.end and crash.start <= write.end for crash in crashes)
        may_be_lost = unsaved > 0 and any(
            write.key in crash.keys and crash.start - unsaved <= write.end and write.start <= crash.killed
            for crash in crashes
        )
        if write.error and not may_fail:
            lines.append(f"failed: {write}")
        if not write.error and not copies[write.key, write.value] and not may_be_lost:
            lines.append(f"lost: {write}")
        if copies[write.key, write.value] > 1:
            lines.append(f"repeated: {write}")
    return lines
