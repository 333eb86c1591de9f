"""The types that a program exchanges with its `Member`."""

from __future__ import annotations

import enum
from collections.abc import Awaitable, Mapping
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any, NamedTuple

from meshkit._errors import MeshError
from meshkit._keys import HashRange
from meshkit._token import Token

if TYPE_CHECKING:
    from typing_extensions import Self

ShardKey = tuple[str, int]
"""A namespace and a shard number."""

FIGURE_MAX = 2**53 - 1
"""The leader refuses a heartbeat with a larger figure."""

TELEMETRY_MAX = 32
_TELEMETRY_NAME_BYTES_MAX = 64


class Shard(int):
    """A shard number that knows its namespace and its keys.

    It equals the plain number, such as `Owner.shard`. Two shards of different namespaces are never equal.
    An elastic namespace reuses a number after its shard has stopped, so do not store anything under it for longer.
    """

    namespace: str
    range: HashRange
    """The hashes of its keys."""
    is_elastic: bool
    """True if it may be split or merged."""

    def __new__(cls, namespace: str, number: int, range: HashRange | None = None, is_elastic: bool = False) -> Self:
        """Without a range, the shard gets a single hash."""
        shard = super().__new__(cls, number)
        shard.namespace, shard.range, shard.is_elastic = namespace, range or HashRange(number, number), is_elastic
        return shard

    def contains(self, key: bytes | str) -> bool:
        """Returns true if `key` belongs to this shard."""
        return self.range.contains(key)

    def __eq__(self, other: object) -> bool:
        if isinstance(other, Shard) and other.namespace != self.namespace:
            return False
        return int(self) == other

    def __ne__(self, other: object) -> bool:
        return not self == other

    __hash__ = int.__hash__

    def __reduce__(self) -> tuple[type[Shard], tuple[str, int, HashRange, bool]]:
        return Shard, (self.namespace, int(self), self.range, self.is_elastic)


class _ClaimFields(NamedTuple):
    shard: Shard
    token: Token
    """Send this with every write, so that the store can refuse an outdated owner."""
    believed: bool
    """True if an affinity shard is served without confirmation. Another process may own it too."""


class Claim(_ClaimFields):
    """The right to serve one request: `shard`, `token` and `believed`."""

    # The key's hash, in an elastic namespace. It is no field, because programs unpack the three.
    _hash: int | None = None


class ReadClaim(NamedTuple):
    """The right to serve one read. It has no token."""

    shard: Shard
    is_reader: bool
    """True if another peer owns the shard. This peer's copy of the data may then be stale."""
    believed: bool
    hash: int
    """The key's hash."""


class Source(NamedTuple):
    """The peer that serves a shard while this one prepares or follows it."""

    peer: str
    endpoints: tuple[str, ...]


class StopReason(str, enum.Enum):
    """The reason for `Listener.stop`."""

    MOVING = "moving"
    """The next owner waits for this peer to stop."""
    LOST = "lost"
    """The shard was reassigned, disabled or deleted."""
    LEASE = "lease"
    """The lease expired or was withdrawn."""
    TOKEN = "token"
    """The shard restarts under a new token."""
    EPOCH = "epoch"
    """The mesh began a new epoch, after an emergency failover or a restore."""
    LEAVING = "leaving"
    """The peer is stopping."""
    RESIZED = "resized"
    """The shard was split or merged. Its keys start again on this peer, in other shards."""

    def __str__(self) -> str:
        return str(self.value)


@dataclass(frozen=True)
class Report:
    """The figures that heartbeats carry, validated so that they cannot cost the lease."""

    busy: bool = False
    capacity: int = 0
    load: int = 0
    telemetry: Mapping[str, int] = field(default_factory=dict)

    def __post_init__(self) -> None:
        if len(self.telemetry) > TELEMETRY_MAX:
            raise ValueError(f"cannot report {len(self.telemetry)} telemetry figures: the limit is {TELEMETRY_MAX}")
        for name, value in [("capacity", self.capacity), ("load", self.load), *self.telemetry.items()]:
            if not (
                isinstance(name, str) and name.isprintable() and 0 < len(name.encode()) <= _TELEMETRY_NAME_BYTES_MAX
            ):
                raise ValueError(f"cannot report {name!r}: a name is 1 to {_TELEMETRY_NAME_BYTES_MAX} bytes of text")
            if type(value) is not int or not 0 <= value <= FIGURE_MAX:
                raise ValueError(f"cannot report {name} = {value!r}: expected an integer from 0 to 2**53 - 1")


class Listener:
    """Callbacks for changes of ownership. Every method is optional, and so is this base class.

    Calls for shards that share a number or a key run in order. Other calls run concurrently, in worker threads.
    `meshkit.aio.Member` also accepts `async def` methods, and runs them on its event loop.
    """

    def attach(self, member: Any, /) -> None:
        """Receives the `Member` before it joins. The other callbacks may begin before `join` returns."""

    def prepare(self, shard: Shard, owner: Source | None, /) -> Awaitable[None] | None:
        """Loads a shard that is moving here. An exception refuses the move.

        `owner` keeps serving meanwhile. It is None if the shard has no living owner.
        """
        return None

    def abandon(self, shard: Shard, /) -> Awaitable[None] | None:
        """Releases a prepared shard that will not start."""
        return None

    def start(self, shard: Shard, token: Token, /) -> Awaitable[None] | None:
        """Opens a shard, which may not have been prepared. Claims succeed afterwards.

        After an exception, `stop` is called to clean up. The shard is then retried, here and on other peers.
        """
        return None

    def resize(self, old: dict[Shard, Token], new: dict[Shard, Token], /) -> Awaitable[None] | None:
        """Divides or joins the state of served shards after a split or merge, once no claim is held.

        Both sides have the same keys, in order of their ranges. Claims are refused until it returns.
        An exception ends the peer. Without this method, the old shards stop and the new ones start.
        """
        return None

    def follow(self, shard: Shard, owner: Source, is_reader: bool, /) -> Awaitable[None] | None:
        """Makes this peer a standby or a reader. A standby is a replica, and the first choice if `owner` dies.

        A reader's `claim_read` succeeds once this has returned.
        It is called again for each new owner or role. If this peer becomes the owner, `start` ends the following.
        """
        return None

    def unfollow(self, shard: Shard, /) -> Awaitable[None] | None:
        """Ends the following of a shard that this peer does not start, once no read is held."""
        return None

    def stop(self, shard: Shard, token: Token, why: StopReason, /) -> Awaitable[None] | None:
        """Closes a shard, once no claim is held. In a planned move, the next owner waits for the return."""
        return None

    def failed(self, error: MeshError, /) -> Awaitable[None] | None:
        """Receives the error that ended the peer."""
        return None
