"""The Python peer of the recovery benchmark. bench/src/recovery/peer.rs does the same with the Rust SDK.

Usage: recovery_peer.py SERVICE LEASE RESTART_WAIT
"""

import os
import socket
import sys
import threading

from meshkit import Member


def exit_at_end_of_input() -> None:
    while os.read(0, 1):
        pass
    os._exit(0)


def main() -> None:
    service, lease, restart_wait = sys.argv[1:]
    threading.Thread(target=exit_at_end_of_input, daemon=True).start()
    server = socket.socket(type=socket.SOCK_DGRAM)
    server.bind(("127.0.0.1", 0))
    endpoint = f"127.0.0.1:{server.getsockname()[1]}"
    print("joining", flush=True)
    member = Member.join(service, endpoint, lease=int(lease), restart_wait=int(restart_wait))
    while True:
        key, client = server.recvfrom(64)
        with member.hold(key) as claim:
            server.sendto(b"yes" if claim else b"no", client)


if __name__ == "__main__":
    main()
