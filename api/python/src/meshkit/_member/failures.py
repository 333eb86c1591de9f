"""The shards for which the listener fails, as heartbeats report them."""

from __future__ import annotations

import heapq
import math
from collections.abc import Callable

from meshkit import v1
from meshkit._clock import Clock
from meshkit._errors import MeshError
from meshkit._member.obstacles import DELIVERY_GAP_MAX_S
from meshkit._member.ranges import Span

_FAILURES_MAX = 16
_ERROR_CHARS_MAX = 200
# A failed start is reported for as long as it lasts.
_REPORTED_FOR_S = {v1.ShardFailure.PREPARE: 5, v1.ShardFailure.START: math.inf, v1.ShardFailure.STOP: 5}


class Failures:
    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._all: dict[Span, tuple[float, v1.ShardFailure]] = {}
        self._last_delivery = -math.inf

    def add(self, shard: Span, call: v1.ShardFailure.Call, error: MeshError) -> None:
        method = v1.ShardFailure.Call.Name(call).lower()
        text = f"listener.{method} raised {error.__cause__!r}" if error.__cause__ else error.detail
        text = text[:_ERROR_CHARS_MAX].encode(errors="replace").decode()
        self._all[shard] = self._clock(), v1.ShardFailure(call=call, error=text)

    def remove(self, shard: Span) -> None:
        self._all.pop(shard, None)

    def on_delivered(self, sent: float) -> None:
        """Records that a leader has answered the heartbeat of that time. Failures do not age while none answers."""
        last, self._last_delivery = self._last_delivery, sent
        for shard, (at, one) in list(self._all.items()):
            shifted = at + max(sent - max(last, at) - DELIVERY_GAP_MAX_S, 0)
            if sent < shifted + _REPORTED_FOR_S[one.call]:
                self._all[shard] = shifted, one
            else:
                del self._all[shard]

    def report(self, successors: Callable[[Span], list[Span]]) -> list[v1.ShardFailure]:
        """Returns the failures for a heartbeat, the latest first. They name the shards that have the keys now."""
        failures = [
            v1.ShardFailure(namespace=current.key[0], shard=current.key[1], call=one.call, error=one.error)
            for shard, (_, one) in heapq.nlargest(_FAILURES_MAX, self._all.items(), key=lambda item: item[1][0])
            for current in (successors(shard) if shard.is_elastic else [shard])
        ]
        return failures[:_FAILURES_MAX]
