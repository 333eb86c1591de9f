"""Values in memory that stay equal to those in a store, although their keys leave and return.

A value is kept only after it was loaded or saved, together with the fence of that time. Every new owner of a key gets
a higher fence, so an equal fence proves that no other process has changed the key since.
A request takes the value out while it works, and puts it back last. So an error or a cancellation leaves no unsaved value.
"""

import asyncio
from collections import OrderedDict
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from copy import deepcopy
from dataclasses import dataclass
from typing import Generic, TypeVar
from weakref import WeakValueDictionary

from meshkit._errors import invalid

V = TypeVar("V")


@dataclass
class Entry(Generic[V]):
    value: V
    """Change it in place, or assign another one."""


class KeyCache(Generic[V]):
    """Keeps the values of a store in memory, and loads a value again if its key may have had another owner.

    The calls for one key run one after the other. Pass each call the key of its request, and that request's `Mesh-Fence`.
    docs/services/fencing.md has both operations of the store for PostgreSQL, Redis and SQLite.

    Args:
        load: `await load(key, fence)` raises the key's fence, and returns its value. It must raise if the key has a higher fence.
        save: `await save(key, fence, value)` writes the value. It must raise if the key has another fence.
        capacity: The number of values to keep. Those that were used last stay.
    """

    def __init__(
        self,
        load: Callable[[str, str], Awaitable[V]],
        save: Callable[[str, str, V], Awaitable[object]],
        *,
        capacity: int = 10_000,
    ) -> None:
        if not isinstance(capacity, int) or capacity < 0:
            raise invalid(f"cannot use capacity={capacity!r}", "give a whole number that is not negative")
        self._load = load
        self._save = save
        self._capacity = capacity
        # The fence and the value of each key that is not in use, in the order of their last use.
        self._kept = OrderedDict[str, tuple[str, V]]()
        self._locks = WeakValueDictionary[str, asyncio.Lock]()

    async def read(self, key: str, fence: str) -> V:
        """Returns a copy of the key's value."""
        async with self._take(key, fence) as entry:
            return deepcopy(entry.value)

    @asynccontextmanager
    async def change(self, key: str, fence: str) -> AsyncIterator[Entry[V]]:
        """Gives the key's entry, and saves its `value` at the end of the block. An exception discards the change."""
        async with self._take(key, fence) as entry:
            yield entry
            await self._save(key, fence, entry.value)

    @asynccontextmanager
    async def _take(self, key: str, fence: str) -> AsyncIterator[Entry[V]]:
        if not fence:
            hint = "pass the request's header Mesh-Fence. A reader gets none, and must read from the store"
            raise invalid("cannot use the cache without a fence", hint)

        lock = self._locks.setdefault(key, asyncio.Lock())
        async with lock:
            match self._kept.pop(key, None):
                case (kept_fence, value) if kept_fence == fence:
                    entry = Entry(value)
                case _:
                    entry = Entry(await self._load(key, fence))

            yield entry

            self._kept[key] = (fence, entry.value)
            if len(self._kept) > self._capacity:
                self._kept.popitem(last=False)
