"""The Python peer of the ownership workload. `peer.rs` does the same with the Rust SDK.

Usage: ownership_peer.py SERVICE STORE LEASE RESTART_WAIT KEY...
"""

import json
import logging
import os
import random
import sys
import threading
import time

from meshkit import Member, Shard

RETRY_PAUSE_S = 0.04
# Most requests outlast a hand-over that does not wait for them.
REQUEST_S_MAX = 0.4
FAILS_ONE_IN = 40


class Unreliable:
    """A listener whose calls fail now and then."""

    def prepare(self, shard: Shard) -> None:
        if random.randrange(FAILS_ONE_IN) == 0:
            raise RuntimeError("the listener fails")

    start = prepare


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


def stop_at_end_of_input(member: Member) -> None:
    # Unlike sys.stdin, this holds no lock that the interpreter's exit needs.
    while os.read(0, 1):
        pass
    member.stop(wait=False)


def main() -> None:
    service, path, lease, restart_wait, *keys = sys.argv[1:]
    logging.basicConfig(level=logging.INFO, format="%(asctime)s %(levelname)s %(message)s")
    store = os.open(path, os.O_WRONLY | os.O_APPEND)
    # No router calls this endpoint.
    with Member.join(service, "127.0.0.1:1", Unreliable(), lease=int(lease), restart_wait=int(restart_wait)) as member:
        for key in keys:
            threading.Thread(target=serve, args=(member, int(lease), key, store), daemon=True).start()
        threading.Thread(target=stop_at_end_of_input, args=(member,), daemon=True).start()
        member.wait()


if __name__ == "__main__":
    main()
