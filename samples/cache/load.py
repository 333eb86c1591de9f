#!/usr/bin/env python3
"""Reads and writes the cache through a Router, and compares every read with the last write."""

import argparse
import itertools
import sys
import time
import uuid
from collections import Counter
from contextlib import closing, suppress
from threading import Event, Lock, Thread

from meshkit import MeshError, Owner, Router
from transport import Reply, request

WORKERS = 4
REQUEST_TIMEOUT_S = 60
OUTCOMES = ("ok", "failed", "retried", "missed", "stale", "believed")


class Load:
    """Workers that each read and rewrite their own keys in turn, until `close`."""

    def __init__(self, router: Router, keys: int, rate: float) -> None:
        self.router, self.pause_s = router, 2 * WORKERS / rate
        self.lock, self.closed = Lock(), Event()
        self.counts: Counter[str] = Counter()
        self.slowest_s = 0.0
        self.keys = [f"load-{number}" for number in range(keys)]
        self.unvisited: set[str] = set()
        self.workers = [Thread(target=self.work, args=[self.keys[n::WORKERS]], daemon=True) for n in range(WORKERS)]
        for worker in self.workers:
            worker.start()

    def work(self, keys: list[str]) -> None:
        written: dict[str, str] = {}
        for key in itertools.cycle(keys):
            if self.closed.wait(self.pause_s):
                return
            unvisited, expected, value = self.unvisited, written.pop(key, None), uuid.uuid4().hex
            try:
                reply = self.send("GET", key)
                if expected and reply.text != expected:
                    self.count("missed" if reply.status == 404 else "stale")
                self.send("PUT", key, value)
                written[key] = value
            except MeshError as error:
                print(f"request for {key} failed: {error}", file=sys.stderr)
                self.count("failed")
            unvisited.discard(key)

    def send(self, method: str, key: str, value: str = "") -> Reply:
        """Sends one request. The only retry is that of `Router.call`."""
        attempts, started = itertools.count(1), time.monotonic()

        def attempt(owner: Owner) -> Reply:
            if next(attempts) == 2:
                self.count("retried")
            return request(owner.endpoints[0], method, f"/keys/{key}", value, owner.peer)

        reply = self.router.call(key, attempt, timeout=REQUEST_TIMEOUT_S)
        is_ok = reply.status == 200 or (method, reply.status) == ("GET", 404)
        with self.lock:
            self.counts.update(ok=is_ok, failed=not is_ok, believed=reply.believed)
            self.slowest_s = max(self.slowest_s, time.monotonic() - started)
        return reply

    def count(self, outcome: str) -> None:
        with self.lock:
            self.counts[outcome] += 1

    def begin_sweep(self) -> set[str]:
        """Returns a set of all keys. Each is removed once it has been read and written after this call."""
        self.unvisited = set(self.keys)
        return self.unvisited

    def report(self) -> Counter[str]:
        """Prints and returns the counts since the last report."""
        with self.lock:
            counts, slowest_s = self.counts, self.slowest_s
            self.counts, self.slowest_s = Counter(), 0.0
        figures = ", ".join(f"{counts[outcome]:d} {outcome}" for outcome in OUTCOMES)
        print(f"  requests: {figures}; slowest {slowest_s * 1000:.0f} ms", flush=True)
        return counts

    def close(self) -> None:
        """Waits for the requests in flight, so that their failures are counted."""
        self.closed.set()
        for worker in self.workers:
            worker.join()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--service", default="orders")
    parser.add_argument("--seconds", type=int, default=60)
    parser.add_argument("--keys", type=int, default=500)
    parser.add_argument("--rate", type=int, default=500, help="the most requests per second")
    args = parser.parse_args()
    if not all(1 <= number <= 1_000_000 for number in (args.seconds, args.keys, args.rate)):
        parser.error("--seconds, --keys and --rate take 1 to 1000000")
    try:
        router = Router.connect(args.service)
    except MeshError as error:
        sys.exit(f"cannot route to {args.service}: {error}")
    total: Counter[str] = Counter()
    with closing(Load(router, args.keys, args.rate)) as load:
        for _ in range(args.seconds - 1):
            time.sleep(1)
            total += load.report()
        time.sleep(1)
    total += load.report()
    if total["failed"]:
        sys.exit(f"{total['failed']} requests failed")


if __name__ == "__main__":
    with suppress(KeyboardInterrupt):
        main()
