"""A router's last map on disk, so that the next process can route while the control plane is away."""

import logging
import os
import sys
from pathlib import Path

from meshkit import _checked_file
from meshkit._generated.private_pb2 import SavedMap
from meshkit._router.shard_map import ShardMap

# The map of a fixed namespace has version 1. That of an elastic one has version 2, with ranges and readers.
_SALT_FIXED, _SALT_ELASTIC = (f"meshkit python map {version} {sys.byteorder}".encode() for version in (1, 2))
_BYTES_MAX = 64 * 1024 * 1024
_log = logging.getLogger("meshkit")


def load(path: Path, namespace: str) -> ShardMap:
    """Returns the saved map, or an empty one if the file is missing or unusable."""
    fixed = _checked_file.load(path, _SALT_FIXED, _BYTES_MAX)
    payload = fixed or _checked_file.load(path, _SALT_ELASTIC, _BYTES_MAX)
    saved = SavedMap.FromString(payload or b"")
    if saved.namespace != namespace:
        if os.path.exists(path):
            reason = f"it is of namespace {saved.namespace}" if payload else "it is damaged or of another format"
            _log.warning("ignoring the cache file %s: %s", path, reason)
        return ShardMap()
    peers = {number: (peer.id, tuple(peer.endpoints)) for number, peer in sorted(saved.peers.items())}
    readers = {first: tuple(found.peers) for first, found in saved.readers.items()}
    shards = ShardMap(saved.mesh, saved.epoch, saved.revision, saved.resume_token, saved.count, peers, readers)
    for column, data in zip(shards.columns(is_elastic=not fixed), saved.columns, strict=True):
        column.frombytes(data)
    return shards


def store(path: Path, namespace: str, shards: ShardMap) -> None:
    """Replaces the file. Raises OSError if that fails."""
    is_elastic = bool(shards.firsts)
    saved = SavedMap(
        mesh=shards.mesh,
        namespace=namespace,
        resume_token=shards.resume_token,
        epoch=shards.epoch,
        revision=shards.revision,
        count=shards.count,
        peers={number: SavedMap.Peer(id=id, endpoints=endpoints) for number, (id, endpoints) in shards.peers.items()},
        columns=[column.tobytes() for column in shards.columns(is_elastic)],
        readers={first: SavedMap.Readers(peers=peers) for first, peers in shards.readers.items()},
    )
    path.parent.mkdir(parents=True, exist_ok=True)
    _checked_file.store(path, _SALT_ELASTIC if is_elastic else _SALT_FIXED, saved.SerializeToString(), sync=True)
