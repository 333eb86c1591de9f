"""The owners of one namespace's shards at one revision. No IO."""

from __future__ import annotations

from array import array
from dataclasses import dataclass, field, replace

from meshkit import v1
from meshkit._errors import MeshError
from meshkit._feed import Update

SHARDS_MAX = 1 << 20
# Values of `owners` that name no peer.
ABSENT, UNOWNED, DISABLED = range(3)
# Departed peers are swept out whenever this many new ones have appeared.
_SWEEP_EVERY = 256


def _column() -> array[int]:
    return array("Q")


@dataclass(slots=True, eq=False)
class ShardMap:
    """A published map is never changed, so threads read it without a lock.

    It has one array per attribute rather than one object per shard, which makes copying and loading it cheap.
    """

    mesh: str = ""
    epoch: int = 0
    revision: int = 0
    resume_token: str = ""
    count: int = 0
    """The namespace's number of shards; 0 if unknown. No column is shorter."""
    peers: dict[int, tuple[str, tuple[str, ...]]] = field(default_factory=dict)
    """Peer ids and endpoints, by the numbers in `owners`."""
    owners: array[int] = field(default_factory=_column)
    shard_epochs: array[int] = field(default_factory=_column)
    created: array[int] = field(default_factory=_column)
    changed: array[int] = field(default_factory=_column)

    def columns(self) -> tuple[array[int], ...]:
        return self.owners, self.shard_epochs, self.created, self.changed

    def is_complete(self) -> bool:
        return self.count > 0 and ABSENT not in self.owners

    def updated(self, update: Update, mesh: str, epoch: int, resume_token: str) -> ShardMap:
        """Returns the map after `update`. A shard that is older than the known one is ignored."""
        if update.is_snapshot:
            new = ShardMap(mesh, epoch, update.revision, resume_token)
        else:
            new = replace(self, epoch=epoch, revision=max(self.revision, update.revision), resume_token=resume_token)
            if not (update.shards or update.removed or update.endpoints):
                return new
            new.peers = dict(self.peers)
            new.owners, new.shard_epochs, new.created, new.changed = (column[:] for column in self.columns())
        for shard in update.removed:
            # Only a namespace that is being deleted loses shards.
            new.count = 0
            if shard.shard < len(new.owners):
                new.owners[shard.shard] = ABSENT
        numbers = {peer: number for number, (peer, _) in new.peers.items()}
        # A failover may lose the latest moves, so shards of different epochs are not compared.
        is_comparable = (mesh, epoch) == (self.mesh, self.epoch)
        for shard in update.shards:
            if not (is_comparable and self._is_newer_than(shard)):
                new._put(shard, numbers)
            elif update.is_snapshot:
                new._put(self._record(shard.shard), numbers)
        for peer, endpoints in update.endpoints.items():
            if peer in numbers:
                new.peers[numbers[peer]] = peer, endpoints
        if len(new.peers) // _SWEEP_EVERY > len(self.peers) // _SWEEP_EVERY:
            new.peers = {number: new.peers[number] for number in sorted(set(new.owners)) if number in new.peers}
        return new

    def _is_newer_than(self, shard: v1.Shard) -> bool:
        at = shard.shard
        if at >= len(self.owners) or self.owners[at] == ABSENT:
            return False
        known = self.created[at], self.shard_epochs[at], self.changed[at]
        return known > (shard.created_revision, shard.token.shard_epoch, shard.changed_revision)

    def _record(self, at: int) -> v1.Shard:
        peer, endpoints = self.peers.get(self.owners[at], ("", ()))
        return v1.Shard(
            shard=at,
            shard_count=self.count,
            owner=peer,
            owner_endpoints=endpoints,
            status=v1.Shard.DISABLED if self.owners[at] == DISABLED else v1.Shard.ACTIVE,
            token=v1.FencingToken(shard_epoch=self.shard_epochs[at]),
            created_revision=self.created[at],
            changed_revision=self.changed[at],
        )

    def _put(self, shard: v1.Shard, numbers: dict[str, int]) -> None:
        at, peer, count = shard.shard, shard.owner, shard.shard_count
        if not at < count <= SHARDS_MAX:
            hint = "the Python router needs nodes of release 0.2 or later"
            raise MeshError("unimplemented", f"the node sent shard {at} with a shard count of {count}", hint)
        if count != self.count:
            self.count = count
            for column in self.columns():
                del column[count:]
                column.frombytes(bytes(column.itemsize * (count - len(column))))
        if shard.status == v1.Shard.DISABLED:
            self.owners[at] = DISABLED
        elif not peer:
            self.owners[at] = UNOWNED
        else:
            # `peers` is in ascending order.
            self.owners[at] = numbers.get(peer) or numbers.setdefault(peer, next(reversed(self.peers), DISABLED) + 1)
            self.peers[self.owners[at]] = peer, tuple(shard.owner_endpoints)
        self.shard_epochs[at] = shard.token.shard_epoch
        self.created[at] = shard.created_revision
        self.changed[at] = shard.changed_revision
