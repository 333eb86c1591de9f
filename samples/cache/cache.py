#!/usr/bin/env python3
"""One process of a sharded in-memory cache. A shard's entries move with it."""

import argparse
import json
import os
import signal
import sys
from contextlib import suppress
from functools import partial
from threading import Lock

from meshkit import Claim, Listener, Member, MeshError, NotOwner, Shard, Source, StopReason, Token
from transport import Reply, Server, request

ENTRIES_PER_SHARD_MAX, ENTRY_BYTES_MAX = 1000, 2048
Entries = dict[str, str]


class Cache(Listener):
    def __init__(self, endpoint: str) -> None:
        self.endpoint, self.lock = endpoint, Lock()
        self.serving: dict[int, Entries] = {}
        self.exported: dict[int, tuple[str, Entries]] = {}  # the next owner's endpoint, and its copy
        self.copied: dict[int, Entries] = {}  # copies that lack the old owner's last writes
        self.complete: dict[int, Entries] = {}
        self.paused: dict[int, tuple[int, Entries]] = {}  # the shard epoch in which the entries are valid

    def prepare(self, shard: Shard, owner: Source | None) -> None:
        """Copies the shard while its owner still serves it. If that fails, the shard starts empty."""
        if owner:
            with suppress(OSError, NotOwner):
                reply = request(owner.endpoints[0], "POST", f"/shards/{shard:d}", self.endpoint, owner.peer)
                self.copied[shard] = json.loads(reply.text)

    def abandon(self, shard: Shard) -> None:
        self.copied.pop(shard, None)
        self.complete.pop(shard, None)

    def start(self, shard: Shard, token: Token) -> None:
        self.copied.pop(shard, None)
        epoch, kept = self.paused.pop(shard, (0, {}))
        self.serving[shard] = self.complete.pop(shard, kept if epoch == token.shard_epoch else {})

    def stop(self, shard: Shard, token: Token, why: StopReason) -> None:
        """Sends the next owner the changes since its copy. It starts only after this returns."""
        with self.lock:
            entries = self.serving.pop(shard, {})
            successor, copy = self.exported.pop(shard, ("", {}))
        if why in ("lease", "token", "epoch"):  # an outage or a failover: the shard may stay here
            self.paused[shard] = token.shard_epoch, entries
        elif successor and why == "moving":
            changes = {key: entries.get(key) for key in copy | entries if entries.get(key) != copy.get(key)}
            with suppress(OSError, NotOwner):
                request(successor, "PUT", f"/shards/{shard:d}", json.dumps(changes))

    def respond(self, member: Member, method: str, path: str, body: str, peer: str | None) -> Reply:
        if method in ("GET", "PUT") and path.startswith("/keys/"):
            key = path.removeprefix("/keys/")
            # The client may mean a process that had this port before, even one of another service.
            with member.hold(key, peer=peer) as claim, self.lock:  # `stop` waits for the end of this block
                if claim is None:
                    raise NotOwner
                member.record(claim.shard)  # the rebalancer evens out this load
                return self.access(claim, key, body if method == "PUT" else None)
        if peer not in (None, member.id):
            raise NotOwner
        with self.lock:
            match [method, *path[1:].split("/", 1)]:
                case ["POST", "shards", number] if int(number) in self.serving:
                    self.exported[int(number)] = body, dict(self.serving[int(number)])
                    return Reply(200, json.dumps(self.serving[int(number)]))
                case ["PUT", "shards", number] if int(number) in self.copied:
                    merged = self.copied.pop(int(number)) | json.loads(body)
                    self.complete[int(number)] = {key: value for key, value in merged.items() if value is not None}
                    return Reply(200)
                case [_, "shards", _]:
                    raise NotOwner
                case ["GET", "status"]:
                    return Reply(200, json.dumps({"peer": member.id, "pid": os.getpid(), "shards": len(member.shards)}))
            return Reply(404, "use GET or PUT /keys/KEY\n")

    def access(self, claim: Claim, key: str, value: str | None) -> Reply:
        """Reads a key, or writes it if there is a value. A full shard evicts its oldest key."""
        entries = self.serving[claim.shard]
        if value is None:
            return Reply(200 if key in entries else 404, entries.get(key, ""), claim.believed)
        if len((key + value).encode()) > ENTRY_BYTES_MAX:
            return Reply(413, f"key and value exceed {ENTRY_BYTES_MAX} bytes\n")
        entries[key] = value
        if len(entries) > ENTRIES_PER_SHARD_MAX:
            del entries[next(iter(entries))]
        return Reply(200, "", claim.believed)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("port", type=int, help="0 picks a free port")
    parser.add_argument("--host", default="127.0.0.1", help="the IPv4 address to listen on and to advertise")
    parser.add_argument("--service", default="orders")
    args = parser.parse_args()
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    try:
        server = Server(args.host, args.port)
        cache = Cache(server.endpoint)
        # SIGTERM and Ctrl-C leave this block, which hands the shards over while the server still runs.
        with suppress(KeyboardInterrupt), Member(args.service, cache, endpoint=server.endpoint) as member:
            server.start(partial(cache.respond, member))
            print(f"{member.id} joined (pid {os.getpid()})", flush=True)
            member.wait()
    except (MeshError, OSError, OverflowError) as error:
        sys.exit(f"cannot serve on {args.host}:{args.port}: {error}")


if __name__ == "__main__":
    main()
