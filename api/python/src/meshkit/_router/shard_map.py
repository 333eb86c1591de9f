"""The owners and readers of one namespace's shards at one revision. No IO."""

from __future__ import annotations

from array import array
from bisect import bisect_right
from dataclasses import dataclass, field, replace

from meshkit import v1
from meshkit._errors import MeshError
from meshkit._feed import Update
from meshkit._keys import HASHES, range_of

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

    Its rows cover all hashes in order. A row is one shard, or is `ABSENT` if no known shard has its hashes.
    It has one array per attribute rather than one object per shard, which makes copying and loading it cheap.
    """

    mesh: str = ""
    epoch: int = 0
    revision: int = 0
    resume_token: str = ""
    count: int = 0
    """The number of rows; 0 if unknown. No column is shorter, except `firsts` and `numbers`."""
    peers: dict[int, tuple[str, tuple[str, ...]]] = field(default_factory=dict)
    """Peer ids and endpoints, by the numbers in `owners` and `readers`."""
    readers: dict[int, tuple[int, ...]] = field(default_factory=dict)
    """The readers of the shards that have some, by each shard's first hash."""
    owners: array[int] = field(default_factory=_column)
    shard_epochs: array[int] = field(default_factory=_column)
    created: array[int] = field(default_factory=_column)
    changed: array[int] = field(default_factory=_column)
    firsts: array[int] = field(default_factory=_column)
    """Each row's first hash. Empty in a fixed namespace, whose rows are equally wide."""
    numbers: array[int] = field(default_factory=_column)
    """Each row's shard number. Empty in a fixed namespace, where that is the row's index."""

    def columns(self, is_elastic: bool) -> tuple[array[int], ...]:
        common = self.owners, self.shard_epochs, self.created, self.changed
        return (*common, self.firsts, self.numbers) if is_elastic else common

    def is_complete(self) -> bool:
        return self.count > 0 and ABSENT not in self.owners

    def locate(self, hash: int) -> tuple[int, int]:
        """Returns the row and the number of the shard that has `hash`."""
        if self.firsts:
            row = bisect_right(self.firsts, hash) - 1
            return row, self.numbers[row]
        row = hash * self.count >> 64
        return row, row

    def servers(self, row: int) -> list[int]:
        """Returns the row's owner, if it has one, and its readers."""
        if not self.count:
            return []
        readers = self.readers.get(self.firsts[row], ()) if self.firsts else ()
        return [peer for peer in (self.owners[row], *readers) if peer in self.peers]

    def updated(self, update: Update, mesh: str, epoch: int, resume_token: str) -> ShardMap:
        """Returns the map after the whole of `update`. A key's token never falls: older records are ignored."""
        # A failover may lose the latest moves, so shards of different epochs are not compared.
        is_comparable = (mesh, epoch) == (self.mesh, self.epoch)
        if is_comparable and self.firsts and any(map(self._has_newer_range_than, update.shards)):
            # A part of the update would leave keys without a shard.
            update = Update(update.revision, endpoints=update.endpoints)
        if update.is_snapshot:
            new = ShardMap(mesh, epoch, update.revision, resume_token)
        else:
            new = replace(self, epoch=epoch, revision=max(self.revision, update.revision), resume_token=resume_token)
            if not (update.shards or update.removed or update.endpoints):
                return new
            new.peers, new.readers = dict(self.peers), dict(self.readers)
            copies = (column[:] for column in self.columns(is_elastic=True))
            new.owners, new.shard_epochs, new.created, new.changed, new.firsts, new.numbers = copies
        for shard in update.removed:
            new._remove(shard)
        known = {peer: number for number, (peer, _) in new.peers.items()}
        # In this order, each range of a snapshot is appended.
        for shard in sorted(update.shards, key=lambda shard: shard.range.first):
            if not (is_comparable and self._is_newer_than(shard)):
                new._put(shard, known)
            elif update.is_snapshot:
                new._put(self._record(shard.shard), known)
        for peer, endpoints in update.endpoints.items():
            if peer in known:
                new.peers[known[peer]] = peer, endpoints
        if len(new.peers) // _SWEEP_EVERY > len(self.peers) // _SWEEP_EVERY:
            used = set(new.owners).union(*new.readers.values())
            new.peers = {number: peer for number, peer in new.peers.items() if number in used}
        return new

    def _has_newer_range_than(self, shard: v1.Shard) -> bool:
        """Compares an elastic shard with those that have its keys, because numbers are reused."""
        if not (hashes := shard.HasField("range") and range_of(shard)):
            return False
        rows = range(self.locate(hashes.first)[0], self.locate(hashes.last)[0] + 1)
        offered = shard.token.shard_epoch, shard.changed_revision
        return any((self.shard_epochs[row], self.changed[row]) > offered for row in rows)

    def _is_newer_than(self, shard: v1.Shard) -> bool:
        """Compares a fixed shard with the one that has its number."""
        at = shard.shard
        if self.firsts or shard.HasField("range") or at >= len(self.owners) or self.owners[at] == ABSENT:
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

    def _remove(self, shard: v1.Shard) -> None:
        if shard.HasField("range"):
            self._clear_range(shard)
        elif not self.firsts:
            # A fixed namespace loses shards only if it is being deleted.
            self.count = 0
            if shard.shard < len(self.owners):
                self.owners[shard.shard] = ABSENT

    def _put(self, shard: v1.Shard, known: dict[str, int]) -> None:
        at = self._clear_range(shard) if shard.HasField("range") else self._fixed_row(shard)
        if shard.status == v1.Shard.DISABLED:
            self.owners[at] = DISABLED
        else:
            self.owners[at] = self._add_peer(shard.owner, tuple(shard.owner_endpoints), known)
            if self.firsts and shard.readers:
                endpoints = {reader.peer: tuple(reader.endpoints) for reader in shard.reader_endpoints}
                readers = (self._add_peer(peer, endpoints.get(peer, ()), known) for peer in shard.readers)
                self.readers[self.firsts[at]] = tuple(readers)
        self.shard_epochs[at] = shard.token.shard_epoch
        self.created[at] = shard.created_revision
        self.changed[at] = shard.changed_revision

    def _add_peer(self, peer: str, endpoints: tuple[str, ...], known: dict[str, int]) -> int:
        if not peer:
            return UNOWNED
        # `peers` is in ascending order.
        number = known.get(peer) or known.setdefault(peer, next(reversed(self.peers), DISABLED) + 1)
        self.peers[number] = peer, endpoints
        return number

    def _fixed_row(self, shard: v1.Shard) -> int:
        at, count = shard.shard, shard.shard_count
        if not at < count <= SHARDS_MAX:
            raise MeshError("internal", f"the node sent shard {at} with a shard count of {count}")
        if self.firsts:
            self._reset()
        if count != self.count:
            self.count = count
            for column in self.columns(is_elastic=False):
                del column[count:]
                column.frombytes(bytes(column.itemsize * (count - len(column))))
        return at

    def _clear_range(self, shard: v1.Shard) -> int:
        """Returns a new, absent row for the shard's range. Every shard that overlaps the range becomes absent."""
        hashes = range_of(shard)
        if hashes is None or self.count > SHARDS_MAX:
            raise MeshError("internal", f"the node sent shard {shard.shard} with an invalid range, or too many shards")
        if not self.firsts:
            self._reset()
            for column in self.columns(is_elastic=True):
                column.append(0)
        firsts = self.firsts
        low, high = bisect_right(firsts, hashes.first) - 1, bisect_right(firsts, hashes.last)
        end = firsts[high] if high < len(firsts) else HASHES
        starts = sorted({firsts[low], hashes.first, hashes.last + 1} - {end})
        for first in firsts[low:high]:
            self.readers.pop(first, None)
        absent = array("Q", [ABSENT] * len(starts))
        for column in self.columns(is_elastic=True):
            column[low:high] = array("Q", starts) if column is firsts else absent
        at, self.count = low + starts.index(hashes.first), len(firsts)
        self.numbers[at] = shard.shard
        return at

    def _reset(self) -> None:
        """Forgets the rows of a deleted namespace, whose successor is of the other kind."""
        self.count, self.readers = 0, {}
        for column in self.columns(is_elastic=True):
            del column[:]
