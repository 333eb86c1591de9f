"""The actions that the core returns."""

from __future__ import annotations

from dataclasses import dataclass

from meshkit import v1
from meshkit._member.model import Source, StopReason
from meshkit._member.ranges import Span
from meshkit._token import Token


@dataclass(frozen=True)
class Heartbeat:
    seen_revision: int


@dataclass(frozen=True)
class RestartWatch:
    """Replaces a watch that lags or is of an outdated epoch, starting with a snapshot."""

    mesh: str
    epoch: int


@dataclass(frozen=True)
class Prepare:
    shard: Span
    move: int
    source: Source | None


@dataclass(frozen=True)
class Abandon:
    shard: Span


@dataclass(frozen=True)
class Start:
    shard: Span
    token: Token
    affinity: bool


@dataclass(frozen=True)
class Stop:
    shard: Span
    token: Token
    reason: StopReason


@dataclass(frozen=True)
class Renew:
    """Gives a served shard the token of a new mesh epoch, without a stop."""

    start: Start


@dataclass(frozen=True)
class Resize:
    """Replaces served shards by others with the same hashes. Both sides are in order of their ranges."""

    old: tuple[Start, ...]
    new: tuple[Start, ...]


@dataclass(frozen=True)
class Standby:
    """Follows a shard's owner as a replica or a reader. Without an owner, it ends the following."""

    shard: Span
    owner: Source | None = None
    is_reader: bool = False
    affinity: bool = False


@dataclass(frozen=True)
class Acknowledge:
    shard: Span
    move: int
    step: v1.Shard.Move.Step
    token: Token
    failed: bool


Action = Heartbeat | RestartWatch | Prepare | Abandon | Start | Stop | Renew | Resize | Standby | Acknowledge
