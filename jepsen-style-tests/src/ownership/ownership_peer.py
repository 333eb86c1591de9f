"""The Python peer of the ownership workload. `peer.rs` does the same with the Rust SDK.

Usage: ownership_peer.py [--listen ADDRESS --counters SOCKET [--resize]] SERVICE STORE LEASE RESTART_WAIT KEY...
"""

import argparse
import json
import logging
import os
import random
import socket
import threading
import time
from contextlib import suppress

from meshkit import Member, Shard, StopReason, Token

RETRY_PAUSE_S = 0.04
# Most requests outlast a hand-over that does not wait for them.
REQUEST_S_MAX = 0.4
FAILS_ONE_IN = 40


# The counters' values in memory. An entry without a value was dropped by a resize.
cache: dict[str, int | None] = {}
lock = threading.Lock()


class Unreliable:
    """A listener whose calls fail now and then."""

    def prepare(self, shard: Shard) -> None:
        if random.randrange(FAILS_ONE_IN) == 0:
            raise RuntimeError("the listener fails")

    start = prepare

    def stop(self, shard: Shard, token: Token, why: StopReason) -> None:
        with lock:
            for key in [key for key in cache if shard.contains(key)]:
                cache[key] = None
                if why != StopReason.RESIZED:
                    del cache[key]


class Resizing(Unreliable):
    """A listener that keeps its entries across splits and merges. No start fails, because such a shard cannot be resized."""

    def start(self, shard: Shard) -> None:
        pass

    def resize(self, old: dict[Shard, Token], new: dict[Shard, Token]) -> None:
        pass


def machine_time_us() -> int:
    return time.clock_gettime_ns(time.CLOCK_MONOTONIC) // 1000


def serve(member: Member, lease_s: int, key: str, store: int) -> None:
    """Serves one request after another while this peer owns the key."""
    while True:
        asked_us = machine_time_us()
        with member.hold(key) as claim:
            if claim is None:
                time.sleep(RETRY_PAUSE_S)
                continue
            granted_us = machine_time_us()
            time.sleep(random.uniform(0, REQUEST_S_MAX))
            write = {
                "peer": member.id,
                "process": os.getpid(),
                "lease_s": lease_s,
                "key": key,
                "token": claim.token,
                "asked_us": asked_us,
                "granted_us": granted_us,
                "written_us": machine_time_us(),
            }
            os.write(store, json.dumps(write).encode() + b"\n")


def call_store(path: str, key: str, token: Token, **change: int | str) -> int | None:
    """Reads a counter, or writes it if there is a change. Returns its value, or None if the token is refused."""
    with socket.socket(socket.AF_UNIX) as store:
        store.connect(path)
        store.sendall(json.dumps({"key": key, "token": token, "change": change or None}).encode() + b"\n")
        value: int | None = json.loads(store.recv(64))
        return value


def increment(member: Member, path: str, key: str, update: int) -> tuple[int, int]:
    """Returns the status and the counter's new value."""
    with member.hold(key) as claim, lock:
        if claim is None:
            return 503, 0
        source = "store" if key not in cache else "store-after-resize" if cache[key] is None else "memory"
        value = cache.pop(key, None) or call_store(path, key, claim.token)
        if value is not None:
            writer: dict[str, int | str] = {"peer": member.id, "process": os.getpid()}
            value = call_store(path, key, claim.token, update=update, value=value + 1, source=source, **writer)
        if value is None:
            return 409, 0
        cache[key] = value
        return 200, value


def serve_counters(member: Member, address: str, path: str) -> None:
    host, port = address.rsplit(":", 1)
    server = socket.create_server((host, int(port)))
    while True:
        with suppress(OSError, KeyError), server.accept()[0] as client, client.makefile() as request:
            lines = iter(lambda: request.readline().strip(), "")
            headers = dict(line.split(": ", 1) for line in lines if ": " in line)
            status, value = increment(member, path, headers["Key"], int(headers["Update"]))
            client.sendall(f"HTTP/1.1 {status} \r\n\r\n{value}\n".encode())


def stop_at_end_of_input(member: Member) -> None:
    # Unlike sys.stdin, this holds no lock that the interpreter's exit needs.
    while os.read(0, 1):
        pass
    member.stop(wait=False)


def main() -> None:
    parser = argparse.ArgumentParser()
    # Without counters, no router calls this endpoint.
    parser.add_argument("--listen", default="127.0.0.1:1")
    parser.add_argument("--counters")
    parser.add_argument("--resize", action="store_true")
    options, (service, path, lease, restart_wait, *keys) = parser.parse_known_args()
    logging.basicConfig(level=logging.INFO, format="%(asctime)s %(levelname)s %(message)s")
    store = os.open(path, os.O_WRONLY | os.O_APPEND)
    listener = Resizing() if options.resize else Unreliable()
    with Member.join(service, options.listen, listener, lease=int(lease), restart_wait=int(restart_wait)) as member:
        if options.counters:
            arguments = member, options.listen, options.counters
            threading.Thread(target=serve_counters, args=arguments, daemon=True).start()
        for key in keys:
            threading.Thread(target=serve, args=(member, int(lease), key, store), daemon=True).start()
        threading.Thread(target=stop_at_end_of_input, args=(member,), daemon=True).start()
        member.wait()


if __name__ == "__main__":
    main()
