"""Maps keys to hashes and shards, exactly as the nodes do."""

from __future__ import annotations

import re
from collections.abc import Iterable
from hashlib import sha256
from heapq import nlargest
from itertools import pairwise
from struct import Struct
from typing import NamedTuple

from meshkit import v1

HASHES = 1 << 64
"""The number of key hashes."""

_new_hasher = sha256(b"meshkit.key\0").copy
_first_word = Struct(">Q").unpack_from
_is_hash = re.compile("[0-9a-fA-F]{16}").fullmatch


def key_hash(key: bytes | str) -> int:
    """Returns the 64-bit hash that decides the shard of `key`. Text is hashed as UTF-8."""
    hasher = _new_hasher()
    try:
        hasher.update(key.encode() if isinstance(key, str) else key)
    except TypeError:
        raise TypeError(f"a key must be bytes or str, not {type(key).__name__}") from None
    word: int = _first_word(hasher.digest())[0]
    return word


def shard_of(key: bytes | str, count: int) -> int:
    """Returns the shard of `key` in a fixed namespace of `count` shards. Text is hashed as UTF-8."""
    return key_hash(key) * count >> 64


class HashRange(NamedTuple):
    """An inclusive range of key hashes."""

    first: int
    last: int

    def contains(self, key: bytes | str) -> bool:
        """Returns true if the hash of `key` is in the range."""
        return self.first <= key_hash(key) <= self.last

    def __str__(self) -> str:
        return f"{self.first:016x}-{self.last:016x}"


def covering_ranges(ranges: Iterable[HashRange], count_max: int) -> list[HashRange]:
    """Joins disjoint ranges that touch, and then those with the smallest gaps, until at most `count_max` are left."""
    ordered = sorted(ranges)
    if not ordered:
        return []

    gaps = [(after.first - before.last, before.last, after.first) for before, after in pairwise(ordered)]
    kept = sorted((last, first) for width, last, first in nlargest(count_max - 1, gaps) if width > 1)
    firsts = [ordered[0].first, *(first for _, first in kept)]
    lasts = [*(last for last, _ in kept), ordered[-1].last]
    return list(map(HashRange, firsts, lasts))


def range_of(shard: v1.Shard) -> HashRange | None:
    """Returns the hashes of a fixed or an elastic shard, or None if its record names no valid ones."""
    if shard.HasField("range"):
        first, last = shard.range.first, shard.range.last
        found = HashRange(int(first, 16), int(last, 16)) if _is_hash(first) and _is_hash(last) else None
        return found if found and found.first <= found.last else None
    number, count = shard.shard, shard.shard_count
    if number >= count:
        return None
    return HashRange(-(-number * HASHES // count), -(-(number + 1) * HASHES // count) - 1)
