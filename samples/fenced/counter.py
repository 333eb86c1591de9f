#!/usr/bin/env python3
"""Counters whose owner keeps serving without the control plane. The store keeps two owners from both writing.

Each line of input is a key. The reply is its new count, or "not the owner".
"""

import argparse
import sqlite3
import sys
from contextlib import closing

from meshkit import Claim, Member, MeshError, NotOwner, Token

SCHEMA = """
CREATE TABLE IF NOT EXISTS key_fences (key TEXT PRIMARY KEY, mesh_epoch INTEGER, shard_epoch INTEGER);
CREATE TABLE IF NOT EXISTS counts (key TEXT PRIMARY KEY, count INTEGER);
"""
# A fence belongs to a key. An elastic namespace moves keys to other shard numbers, and reuses the numbers.
RAISE_FENCE = """
INSERT INTO key_fences VALUES (?, ?, ?) ON CONFLICT (key) DO UPDATE
SET mesh_epoch = excluded.mesh_epoch, shard_epoch = excluded.shard_epoch
WHERE (mesh_epoch, shard_epoch) <= (excluded.mesh_epoch, excluded.shard_epoch)
"""


class Counters:
    def __init__(self, store: sqlite3.Connection) -> None:
        self.store = store
        store.executescript(SCHEMA)
        # A count in memory is valid only under the token with which it was written.
        self.memory: dict[str, tuple[Token, int]] = {}

    def increment(self, claim: Claim, key: str) -> int:
        with self.store:  # one transaction
            if not self.store.execute(RAISE_FENCE, (key, *claim.token)).rowcount:
                raise NotOwner  # the store has seen a later owner
            token, count = self.memory.get(key, (None, 0))
            if token != claim.token:
                (count,) = self.store.execute("SELECT count FROM counts WHERE key = ?", (key,)).fetchone() or (0,)
            self.store.execute("REPLACE INTO counts VALUES (?, ?)", (key, count + 1))
        self.memory[key] = claim.token, count + 1
        return count + 1


def serve(member: Member, counters: Counters, key: str) -> str:
    with member.hold(key) as claim:
        try:
            if claim is None:
                raise NotOwner
            return str(counters.increment(claim, key))
        except NotOwner:
            return "not the owner"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("store", help="the SQLite file that all processes share")
    parser.add_argument("endpoint", help="the HOST:PORT to advertise")
    args = parser.parse_args()
    try:
        with closing(sqlite3.connect(args.store)) as store, Member.join("counters", args.endpoint, lease=3) as member:
            counters = Counters(store)
            for line in sys.stdin:
                print(serve(member, counters, line.strip()), flush=True)
    except (MeshError, sqlite3.Error) as error:
        sys.exit(f"cannot serve counters: {error}")


if __name__ == "__main__":
    main()
