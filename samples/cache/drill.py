#!/usr/bin/env python3
"""Takes the cache through a scale-out, a rolling restart, a killed process and a killed region, under load.

Starts its own mesh, and needs `meshkit-node` and `mesh` on PATH. Exits with 1 if a check fails.
"""

import argparse
import signal
import subprocess
import sys
import time
from collections import Counter
from contextlib import closing
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import NamedTuple

from load import Load
from meshkit import MeshError, Owner, Router
from testbed import DrillError, Testbed, check
from transport import request

KEY = "load-0"


class Size(NamedTuple):
    nodes: int
    caches: int
    shards: int
    keys: int
    rate: int
    lease_s: int
    """The peers' lease during the faults, whose steps mostly wait for it to expire."""


FULL = Size(nodes=3, caches=5, shards=100, keys=400, rate=300, lease_s=10)
SMALL = Size(nodes=1, caches=2, shards=12, keys=48, rate=100, lease_s=5)


class Drill:
    def __init__(self, bed: Testbed, size: Size, base_port: int) -> None:
        self.bed, self.size = bed, size
        self.names = [f"cache-{number + 1}" for number in range(size.caches)]
        print("Start: a mesh in two regions, and one cache", flush=True)
        bed.start_mesh(size.nodes, size.shards, base_port)
        # A process that stalls on a busy machine must not be taken for dead during the planned steps.
        bed.mesh("config set presence.suspect_after=60s --reason drill")
        bed.start_caches(self.names[0])
        bed.spawn_sample("where", "where.py", KEY)
        self.router = Router.connect("orders")
        self.load = Load(self.router, size.keys, size.rate)

    def run(self) -> None:
        with self.router, closing(self.load):
            self.wait_for_balance()
            self.finish_step()
            self.scale_out()
            self.restart_in_turn()
            self.kill_process()
            self.kill_region()
            self.promote()

    def scale_out(self) -> None:
        print(f"Scale-out: from 1 cache to {len(self.names)}", flush=True)
        self.bed.start_caches(*self.names[1:])
        self.wait_for_balance()
        counts = self.finish_step()
        check(counts["missed"] == counts["stale"] == 0, "every entry to move with its shard")

    def restart_in_turn(self) -> None:
        print("Rolling restart: SIGTERM for each cache in turn", flush=True)
        before = {key: self.owner(key).token for key in self.load.keys}
        for name in self.names:
            check(self.bed.end_cache(name, signal.SIGTERM) == 0, f"{name} to exit with 0")
            self.bed.start_caches(name)
            self.wait_for_balance()
        counts = self.finish_step()
        check(all(self.owner(key).token > token for key, token in before.items()), "every key to have changed owners")
        check(counts["missed"] == counts["stale"] == 0, "every entry to survive the restart")

    def kill_process(self) -> None:
        before = self.owner()
        print(f"Killed process: SIGKILL for {before.peer}", flush=True)
        self.bed.mesh(f"config set presence.lease={self.size.lease_s}s presence.suspect_after=5s --reason drill")
        check(self.bed.end_cache(before.peer, signal.SIGKILL) == -signal.SIGKILL, "the cache to die of SIGKILL")
        self.wait_for_balance()
        counts = self.finish_step()
        check(self.owner().peer != before.peer and self.owner().token > before.token, "a new owner and a higher token")
        check(counts["missed"] > 0, "the killed cache's entries to be lost")

    def kill_region(self) -> None:
        print("Killed region: SIGKILL for the control plane's active region; the caches keep running", flush=True)
        self.bed.wait_until(lambda: not any(self.beliefs()), "confirmed owners")
        self.bed.kill_first_region()
        self.bed.wait_until(lambda: all(self.beliefs()), "the router and every owner to report a belief")
        check(self.finish_step()["believed"] >= 2 * self.size.keys, "every key to be served without a lease")

    def promote(self) -> None:
        print("Failover: the operator promotes the other region", flush=True)
        epoch = self.owner().token.mesh_epoch
        self.bed.mesh("clusters promote dev-2 --emergency --allow-data-loss --confirm dev-2 --reason drill")
        self.bed.wait_until(lambda: not any(self.beliefs()), "confirmed owners")
        check(self.owner().token.mesh_epoch > epoch, "tokens of a new epoch")
        # The killed cache returns, which takes a working control plane.
        self.bed.start_caches(*set(self.names).difference(self.bed.endpoints))
        self.wait_for_balance()
        self.finish_step()

    def owner(self, key: str = KEY) -> Owner:
        return self.router.call(key, lambda owner: owner)

    def beliefs(self) -> list[bool]:
        """Returns the `believed` flag of the router, and that of one response from each owner."""

        def read(key: str) -> bool:
            return self.router.call(
                key, lambda owner: request(owner.endpoints[0], "GET", f"/keys/{key}", peer=owner.peer), timeout=60
            ).believed

        key_of_peer = {self.owner(key).peer: key for key in self.load.keys}
        return [self.owner().believed, *map(read, key_of_peer.values())]

    def wait_for_balance(self) -> None:
        def is_balanced() -> bool:
            counts = self.bed.served_shards().values()
            return sum(counts) == self.size.shards and min(counts) >= self.size.shards // len(counts) // 3

        def is_settled() -> bool:
            status = self.bed.mesh("shards rebalance status")
            return status["state"] != "executing" and not any(peer["newcomer"] for peer in status["outside"])

        try:
            self.bed.wait_until(lambda: is_balanced() and is_settled(), "all shards to be served and spread")
        except DrillError:
            print("rebalancer:", self.bed.mesh("shards rebalance status"), file=sys.stderr)
            raise

    def finish_step(self) -> Counter[str]:
        """Waits until every key was read back, prints the step's results, and checks that no request failed."""
        unvisited = self.load.begin_sweep()
        self.bed.wait_until(lambda: not unvisited, "a request for every key")

        def last_location() -> str:
            return self.bed.output("where").rstrip().rpartition("\n")[2]

        self.bed.wait_until(lambda: self.owner().endpoints[0] in last_location(), "where.py to print the owner")
        print("  shards:  ", ", ".join(f"{name} {count}" for name, count in self.bed.served_shards().items()))
        print("  where.py:", last_location())
        counts = self.load.report()
        check(counts["failed"] == 0, "no failed request")
        return counts


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--small", action="store_true", help="one node per region, two caches, little load")
    parser.add_argument("--base-port", type=int, default=0, help="as for `meshkit-node dev`; 0 picks free ports")
    args = parser.parse_args()
    for number in (signal.SIGTERM, signal.SIGINT):
        signal.signal(number, lambda *_: sys.exit("the drill was interrupted"))
    started = time.monotonic()
    with (
        TemporaryDirectory(prefix="meshkit-drill-", ignore_cleanup_errors=True) as directory,
        closing(Testbed(Path(directory))) as bed,
    ):
        try:
            Drill(bed, SMALL if args.small else FULL, args.base_port).run()
        except (DrillError, MeshError, OSError, subprocess.TimeoutExpired) as error:
            bed.print_logs()
            sys.exit(f"the drill failed: {error}")
    print(f"All checks passed in {time.monotonic() - started:.0f} s.")


if __name__ == "__main__":
    main()
