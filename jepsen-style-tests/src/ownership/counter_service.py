"""The service of the agents workload: counters with a write-through cache. It uses no SDK.

Usage: counter_service.py PORT KEEPS SOCKET CLAIMS PEER LEASE

KEEPS is the life of a cached value: `never`, `per-token`, or `always` unless a hook drops it.
SOCKET is the counters' store. Each request is also appended to the file CLAIMS, as `ownership_peer.py` does.
"""

import json
import os
import random
import socket
import sys
import threading
import time
from contextlib import suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import NamedTuple

PORT, KEEPS, SOCKET, CLAIMS, PEER, LEASE = sys.argv[1:]
# The parent is the keeper. Under `--cache restart`, several processes of one agent use one token in turn.
AGENT = int(Path(f"/proc/{os.getppid()}/stat").read_text().rsplit(")")[-1].split()[1])
# Most requests outlast a hand-over that does not wait for them.
REQUEST_S_MAX = 0.4
FAILS_ONE_IN = 40


class Cached(NamedTuple):
    shard: int
    token: list[int]
    value: int


cache: dict[str, Cached] = {}
lock = threading.Lock()
claims = os.open(CLAIMS, os.O_WRONLY | os.O_APPEND)


def now_us() -> int:
    return time.monotonic_ns() // 1000


def call_store(key: str, token: list[int], **change: int | str) -> int | None:
    """Reads a counter, or writes it if there is a change. Returns its value, or None if the token is refused."""
    with socket.socket(socket.AF_UNIX) as store:
        store.connect(SOCKET)
        store.sendall(json.dumps({"key": key, "token": token, "change": change or None}).encode() + b"\n")
        value: int | None = json.loads(store.recv(64))
        return value


def increment(key: str, shard: int, token: list[int], update: int) -> int | None:
    with lock:
        cached = cache.pop(key, None)
        is_kept = cached and {"never": False, "per-token": cached.token == token, "always": True}[KEEPS]
        value = cached.value if cached and is_kept else call_store(key, token)
        if value is None or call_store(key, token, update=update, value=value + 1, peer=PEER, process=AGENT) is None:
            return None
        cache[key] = Cached(shard, token, value + 1)
        return value + 1


class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def log_request(self, code: int | str = "", size: int | str = "") -> None:
        pass

    def handle(self) -> None:
        with suppress(ConnectionError):
            super().handle()

    def reply(self, status: int, value: int | None = None) -> None:
        body = f"{value}\n".encode()
        self.send_response(status)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def do_GET(self) -> None:
        """Serves the health check. It fails without the store, so no agent outlives the runner."""
        call_store("", [0, 0])
        self.reply(200)

    def do_POST(self) -> None:
        if self.path.startswith("/hooks/"):
            self.serve_hook()
        else:
            self.serve_update()

    def serve_hook(self) -> None:
        shard = json.loads(self.rfile.read(int(self.headers["Content-Length"])))["shard"]
        if random.randrange(FAILS_ONE_IN) == 0:
            self.reply(500)
            return
        if self.path in ("/hooks/start", "/hooks/stop"):
            with lock:
                for key in [key for key, cached in cache.items() if cached.shard == shard]:
                    del cache[key]
        self.reply(200)

    def serve_update(self) -> None:
        # The agent has claimed the key between the client's time and this one.
        times = {"asked_us": int(self.headers["Sent-Us"]), "granted_us": now_us()}
        key, token = self.headers["Key"], [int(epoch) for epoch in self.headers["Mesh-Token"].split(".")]
        time.sleep(random.uniform(0, REQUEST_S_MAX))
        value = increment(key, int(self.headers["Mesh-Shard"]), token, int(self.headers["Update"]))
        claim = {"peer": PEER, "process": AGENT, "lease_s": int(LEASE), "key": key, "token": token}
        os.write(claims, json.dumps({**claim, **times, "written_us": now_us()}).encode() + b"\n")
        self.reply(409 if value is None else 200, value)


class Server(ThreadingHTTPServer):
    request_queue_size = 128


Server(("127.0.0.1", int(PORT)), Handler).serve_forever()
