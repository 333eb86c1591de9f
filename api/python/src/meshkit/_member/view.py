"""A peer's view of the shards that concern it."""

from __future__ import annotations

from typing import NamedTuple

from meshkit import v1
from meshkit._member.model import Source
from meshkit._member.ranges import Span
from meshkit._token import Token

PREPARING = v1.Shard.Move.PREPARING
STOPPING = v1.Shard.Move.STOPPING


class Position(NamedTuple):
    """A place in the mesh's history. The epoch compares first, because revisions repeat after a restore."""

    epoch: int = 0
    revision: int = 0


class ShardView(NamedTuple):
    shard: Span
    owned: bool
    servable: bool
    """True if this peer owns the shard and its status allows serving."""
    incoming: bool
    affinity: bool
    token: Token
    move: int | None
    """The revision at which the current move began."""
    step: v1.Shard.Move.Step
    source: Source | None
    followed: Source | None
    """The owner, if this peer is a replica or a reader."""
    is_reader: bool

    @staticmethod
    def of(shard: v1.Shard, peer: str) -> ShardView | None:
        """Returns None if the record's range is invalid."""
        if (span := Span.of(shard)) is None:
            return None
        is_reader = peer in shard.readers
        move, owned = shard.moving, shard.owner == peer
        active = shard.status in (v1.Shard.ACTIVE, v1.Shard.PAUSED)
        has_source = move.to == peer and shard.owner and move.cause != v1.Shard.Move.DIED
        owner = Source(shard.owner, tuple(shard.owner_endpoints))
        return ShardView(
            shard=span,
            owned=owned,
            servable=owned and (active or (shard.status == v1.Shard.MOVING and move.step == PREPARING)),
            incoming=move.to == peer,
            affinity=shard.ownership == v1.Namespace.OWNERSHIP_AFFINITY,
            token=Token(shard.token.mesh_epoch, shard.token.shard_epoch),
            move=move.begun if shard.HasField("moving") else None,
            step=move.step,
            source=owner if has_source else None,
            followed=owner if shard.owner and (is_reader or peer in shard.replicas) else None,
            is_reader=is_reader,
        )

    def token_in(self, epoch: int) -> Token:
        """Returns the token with the mesh's current epoch. A record holds the epoch of its last change."""
        return Token(max(self.token.mesh_epoch, epoch), self.token.shard_epoch)
