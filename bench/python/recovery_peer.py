"""The Python peer of the recovery benchmark. bench/src/recovery/peer.rs does the same with the Rust SDK.

Usage: recovery_peer.py SERVICE ENDPOINT LEASE RESTART_WAIT COLD_PREPARE
"""

import os
import socket
import sys
import threading
import time

from meshkit import Member, Shard, Source


class Listener:
    def __init__(self, cold_prepare_s: int) -> None:
        self.cold_prepare_s = cold_prepare_s
        self.followed: set[Shard] = set()
        self.stopped: list[Shard] = []

    def prepare(self, shard: Shard, owner: Source | None) -> None:
        if owner is None and shard not in self.followed:
            time.sleep(self.cold_prepare_s)

    def follow(self, shard: Shard) -> None:
        self.followed.add(shard)

    def unfollow(self, shard: Shard) -> None:
        self.followed.discard(shard)

    def stop(self, shard: Shard) -> None:
        self.stopped.append(shard)


def exit_at_end_of_input() -> None:
    while os.read(0, 1):
        pass
    os._exit(0)


def main() -> None:
    service, endpoint, lease, restart_wait, cold_prepare = sys.argv[1:]
    threading.Thread(target=exit_at_end_of_input, daemon=True).start()
    host, port = endpoint.split(":")
    server = socket.socket(type=socket.SOCK_DGRAM)
    server.bind((host, int(port)))
    listener = Listener(int(cold_prepare))
    print("joining", flush=True)
    member = Member.join(service, endpoint, listener, lease=int(lease), restart_wait=int(restart_wait))
    while True:
        key, client = server.recvfrom(64)
        with member.hold(key) as claim:
            if key == b"stops":
                server.sendto(b"%d" % len(listener.stopped), client)
            elif claim and key == b"poison":
                os._exit(9)
            else:
                server.sendto(b"yes" if claim else b"no", client)


if __name__ == "__main__":
    main()
