"""The shards for which the listener fails, as heartbeats report them."""

from __future__ import annotations

import heapq
import math

from meshkit import v1
from meshkit._clock import Clock
from meshkit._errors import MeshError
from meshkit._member.model import ShardKey

_FAILURES_MAX = 16
_ERROR_CHARS_MAX = 200
# A failed start is reported for as long as it lasts.
_REPORTED_FOR_S = {v1.ShardFailure.PREPARE: 5, v1.ShardFailure.START: math.inf, v1.ShardFailure.STOP: 5}


class Failures:
    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._all: dict[ShardKey, tuple[float, v1.ShardFailure]] = {}

    def add(self, shard: ShardKey, call: v1.ShardFailure.Call, error: MeshError) -> None:
        method = v1.ShardFailure.Call.Name(call).lower()
        text = f"listener.{method} raised {error.__cause__!r}" if error.__cause__ else error.detail
        text = text[:_ERROR_CHARS_MAX].encode(errors="replace").decode()
        self._all[shard] = self._clock(), v1.ShardFailure(namespace=shard[0], shard=shard[1], call=call, error=text)

    def remove(self, shard: ShardKey) -> None:
        self._all.pop(shard, None)

    def report(self) -> list[v1.ShardFailure]:
        """Returns the failures for a heartbeat, the latest first."""
        now = self._clock()
        self._all = {shard: (at, one) for shard, (at, one) in self._all.items() if now < at + _REPORTED_FOR_S[one.call]}
        return [one for _, one in heapq.nlargest(_FAILURES_MAX, self._all.values(), key=lambda entry: entry[0])]
