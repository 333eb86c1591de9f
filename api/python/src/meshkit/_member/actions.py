"""The actions that the core returns."""

from __future__ import annotations

from dataclasses import dataclass

from meshkit import v1
from meshkit._member.model import ShardKey, Source, StopReason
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
    shard: ShardKey
    move: int
    source: Source | None


@dataclass(frozen=True)
class Abandon:
    shard: ShardKey


@dataclass(frozen=True)
class Start:
    shard: ShardKey
    token: Token
    affinity: bool
    shard_count: int


@dataclass(frozen=True)
class Stop:
    shard: ShardKey
    token: Token
    reason: StopReason


@dataclass(frozen=True)
class Acknowledge:
    shard: ShardKey
    move: int
    step: v1.Shard.Move.Step
    token: Token
    failed: bool


Action = Heartbeat | RestartWatch | Prepare | Abandon | Start | Stop | Acknowledge
