"""Shards as ranges of hashes. A split gives the same keys other numbers, and a reused number names other keys."""

from __future__ import annotations

from bisect import bisect_left
from dataclasses import dataclass, field
from typing import Generic, TypeVar

from meshkit import v1
from meshkit._keys import HASHES, range_of
from meshkit._member.model import Shard, ShardKey

V = TypeVar("V")
Extent = tuple[str, int, int]
"""A namespace, and the first and last of some hashes."""


@dataclass(frozen=True, slots=True)
class Span:
    """A shard's identity. Two spans are equal if they have the same number and the same extent."""

    key: ShardKey
    extent: Extent
    """The extent by which work on shards is compared. A fixed shard's number stands for its hashes."""
    is_elastic: bool
    public: Shard = field(compare=False)

    @staticmethod
    def of(record: v1.Shard) -> Span | None:
        """Returns None if the record's range is invalid."""
        namespace, number, is_elastic = record.namespace, record.shard, record.HasField("range")
        hashes = range_of(record)
        if is_elastic and hashes is None:
            return None
        first, last = hashes if hashes and is_elastic else (number, number)
        shard = Shard(namespace, number, hashes, is_elastic)
        return Span((namespace, number), (namespace, first, last), is_elastic, shard)

    @property
    def hashes(self) -> Extent:
        return self.key[0], *self.public.range

    def precedes(self, other: Span) -> bool:
        return (self.extent[0], self.extent[2] + 1) == other.extent[:2]

    def conflicts_with(self, other: Span) -> bool:
        """Returns true if the shards share their number or a hash."""
        (namespace, first, last), theirs = self.extent, other.extent
        return self.key == other.key or (namespace == theirs[0] and first <= theirs[2] and theirs[1] <= last)

    def __str__(self) -> str:
        return f"{self.key[0]}/{self.key[1]}"


class RangeMap(Generic[V]):
    """Maps hashes to values. One thread may change it while others call `get`."""

    def __init__(self) -> None:
        # In order and without overlap. Each change is one assignment to a slice, which is atomic.
        self._rows: list[tuple[str, int, int, V]] = []

    def __len__(self) -> int:
        return len(self._rows)

    def get(self, namespace: str, hash: int) -> V | None:
        rows, probe, tried = self._rows, (namespace, hash, HASHES), 0
        # The rows may shift between the search and the read, so a miss is confirmed by a second search.
        while (at := bisect_left(rows, probe)) != tried:
            for found, first, last, value in rows[at - 1 : at]:
                if first <= hash <= last and found == namespace:
                    return value
            tried = at
        return None

    def overlapping(self, extent: Extent) -> list[V]:
        """Returns the values in order of their hashes."""
        return [row[3] for row in self._rows[self._find(extent)]]

    def put(self, extent: Extent, value: V) -> None:
        self._replace(extent, [(*extent, value)])

    def remove(self, extent: Extent) -> None:
        self._replace(extent, [])

    def discard(self, extent: Extent, value: V) -> None:
        """Removes what is left of an earlier `put` with the same arguments."""
        found = self._find(extent)
        self._rows[found] = [row for row in self._rows[found] if row[3] != value]

    def _find(self, extent: Extent) -> slice:
        (namespace, first, last), rows = extent, self._rows
        low = bisect_left(rows, (namespace, first))
        if low and rows[low - 1][0] == namespace and rows[low - 1][2] >= first:
            low -= 1
        return slice(low, bisect_left(rows, (namespace, last + 1), low))

    def _replace(self, extent: Extent, rows: list[tuple[str, int, int, V]]) -> None:
        (namespace, first, last), found = extent, self._find(extent)
        old = self._rows[found]
        before = [(namespace, start, first - 1, value) for _, start, _, value in old[:1] if start < first]
        after = [(namespace, last + 1, end, value) for _, _, end, value in old[-1:] if end > last]
        self._rows[found] = before + rows + after


class SpanSet:
    """Shards that do not overlap, by number and by extent."""

    def __init__(self) -> None:
        self._by_key: dict[ShardKey, Span] = {}
        self._by_extent = RangeMap[Span]()

    def __len__(self) -> int:
        return len(self._by_key)

    def __contains__(self, key: ShardKey) -> bool:
        return key in self._by_key

    def add(self, shard: Span) -> None:
        self._by_key[shard.key] = shard
        self._by_extent.put(shard.extent, shard)

    def pop(self, key: ShardKey) -> Span | None:
        if shard := self._by_key.pop(key, None):
            self._by_extent.discard(shard.extent, shard)
        return shard

    def overlapping(self, shard: Span) -> list[Span]:
        return self._by_extent.overlapping(shard.extent)

    def has_other_in(self, shard: Span) -> bool:
        """Returns true if a shard with another number overlaps this one."""
        return any(other.key != shard.key for other in self.overlapping(shard))
