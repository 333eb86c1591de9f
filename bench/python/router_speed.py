"""Measures the Python router at 65,536 fixed and elastic shards: a lookup, and a start from the cache file without a control plane.

Run it with `scripts/python.sh bench/python/router_speed.py`. It needs no mesh: the map is synthetic.
"""

import logging
import socket
import statistics
import subprocess
import sys
import tempfile
from pathlib import Path
from time import thread_time

from meshkit import Context, Router, v1
from meshkit._feed import Update
from meshkit._router import cache
from meshkit._router.shard_map import ShardMap

SHARDS = 65_536
PEERS = 1_000
RUNS = 15
START = """
import sys, time
began = time.perf_counter()
from meshkit import Context, Router
imported = time.perf_counter()
Router.connect("orders", context=Context((sys.argv[1],)), cache=sys.argv[2]).owner(b"customer-17")
print(imported - began, time.perf_counter() - imported)
"""


def write_map(path: Path, is_elastic: bool) -> None:
    width = 2**64 // SHARDS
    shards = [
        v1.Shard(
            shard=number,
            shard_count=0 if is_elastic else SHARDS,
            range={"first": f"{number * width:016x}", "last": f"{(number + 1) * width - 1:016x}"}
            if is_elastic
            else None,
            owner=f"orders-{number % PEERS}",
            owner_endpoints=[f"pod-{number % PEERS}:8443"],
            token=v1.FencingToken(mesh_epoch=1, shard_epoch=1_000 + number),
        )
        for number in range(SHARDS)
    ]
    cache.store(path, "orders", ShardMap().updated(Update(1, is_snapshot=True, shards=shards), "bench", 1, ""))


def lookup_us(router: Router, run: int) -> float:
    keys = [f"customer-{run}-{number}".encode() for number in range(100_000)]
    began = thread_time()
    for key in keys:
        router.owner(key)
    return (thread_time() - began) / len(keys) * 1e6


def start_ms(endpoint: str, path: Path) -> list[float]:
    result = subprocess.run([sys.executable, "-c", START, endpoint, path], capture_output=True, check=True, timeout=60)
    return [float(seconds) * 1e3 for seconds in result.stdout.split()]


def report(name: str, values: list[float]) -> None:
    print(f"{name:<32} median {statistics.median(values):7.2f}  min {min(values):7.2f}  max {max(values):7.2f}")


def measure(is_elastic: bool) -> None:
    print("elastic namespace" if is_elastic else "fixed namespace")
    with tempfile.TemporaryDirectory() as folder, socket.socket() as refusing:
        refusing.bind(("127.0.0.1", 0))
        endpoint, path = f"http://127.0.0.1:{refusing.getsockname()[1]}", Path(folder, "map")
        write_map(path, is_elastic)
        with Router.connect("orders", context=Context((endpoint,)), cache=path) as router:
            report("lookup (µs of CPU time)", [lookup_us(router, run) for run in range(RUNS)])
        starts = [start_ms(endpoint, path) for _ in range(RUNS)]
        report("connect to first answer (ms)", [answer for _, answer in starts])
        report("import meshkit (ms)", [imported for imported, _ in starts])


if __name__ == "__main__":
    logging.getLogger("meshkit").setLevel(logging.ERROR)
    measure(is_elastic=False)
    measure(is_elastic=True)
