"""An HTTP service that knows nothing of MeshKit. Usage: plain_service.py PORT FOLDER CACHE

Its counters are files in FOLDER. CACHE is `none`, `naive`, `token`, `hooks`, or `exit`, which saves only at SIGTERM.
"""

import base64
import hashlib
import json
import os
import signal
import sys
import threading
import time
from contextlib import closing, suppress
from http.client import HTTPConnection
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any

PORT, FOLDER, CACHE = int(sys.argv[1]), Path(sys.argv[2]), sys.argv[3]
CHUNK = 1 << 16
lock = threading.Lock()
# Each key's shard, token and value.
cached: dict[str, tuple[str, str, int]] = {}


def note(name: str, line: str) -> None:
    with (FOLDER / name).open("a") as log:
        log.write(f"{line}\n")


def count_slowly(key: str) -> None:
    path = FOLDER / f"count-{key}"
    value = int(path.read_text()) if path.exists() else 0
    note("slow", key)
    time.sleep(3)
    path.write_text(str(value + 1))


def wait_for_file(name: str) -> None:
    while not (FOLDER / name).exists():
        time.sleep(0.02)


def save_and_exit(*_: object) -> None:
    time.sleep(0.3)
    while (FOLDER / f"slow-save-{os.getpid()}").exists():
        time.sleep(0.02)
    if (FOLDER / "disk-full").exists():
        os._exit(3)
    for key, (_shard, _token, value) in cached.items():
        (FOLDER / f"count-{key}").write_text(str(value))
    note("saves", str(os.getpid()))
    os._exit(0)


class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def log_message(self, *_: Any, **__: Any) -> None:
        pass

    def reply(self, status: int = 200, **fields: object) -> None:
        body = json.dumps({"pid": os.getpid(), **fields}).encode()
        self.send_response(status)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def handle_one_request(self) -> None:
        with suppress(ConnectionError):
            super().handle_one_request()

    def do_GET(self) -> None:
        _, verb, key, *_ = f"{self.path}/".split("/")
        getattr(self, f"serve_{verb}")(key)

    do_POST = do_OPTIONS = do_GET

    def serve_health(self, _: str) -> None:
        self.reply(500 if (FOLDER / f"sick-{os.getpid()}").exists() else 200)

    def serve_status(self, _: str) -> None:
        self.reply(int(self.headers["Status"]))

    def serve_torn(self, _: str) -> None:
        self.begin_chunks("text/plain")
        self.close_connection = True

    def serve_stalled(self, _: str) -> None:
        self.wfile.write(b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\na")
        self.wfile.flush()
        wait_for_file("gate")

    def serve_hooks(self, name: str) -> None:
        body = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        note("hooks", json.dumps({"hook": name, **body}))
        while (FOLDER / f"hang-{name}").exists():
            time.sleep(0.02)
        dropped = {str(one["shard"]) for one in body.get("old", [body])}
        with lock:
            for key in [key for key, (shard, _, _) in cached.items() if shard in dropped]:
                del cached[key]
        self.reply()

    def serve_count(self, key: str) -> None:
        path, shard, token = FOLDER / f"count-{key}", self.headers["Mesh-Shard"], self.headers["Mesh-Token"]
        with lock:
            if CACHE == "none" or key not in cached or (CACHE == "token" and cached[key][1] != token):
                cached[key] = (shard, token, int(path.read_text()) if path.exists() else 0)
            value = cached[key][2] + 1
            # A second owner would read the old value now.
            time.sleep(0.002)
            if CACHE != "exit":
                draft = path.with_suffix(f".{os.getpid()}")
                draft.write_text(str(value))
                draft.rename(path)
            cached[key] = (shard, token, value)
        self.reply(value=value)

    def begin_chunks(self, kind: str) -> None:
        self.send_response(200)
        self.send_header("Content-Type", kind)
        self.send_header("Transfer-Encoding", "chunked")
        self.end_headers()
        self.wfile.write(b"7\r\nloaded\n\r\n")

    def serve_early(self, key: str) -> None:
        self.begin_chunks("text/plain")
        count_slowly(key)
        self.wfile.write(b"6\r\nsaved\n\r\n0\r\n\r\n")

    def serve_export(self, key: str) -> None:
        self.begin_chunks("text/plain")
        wait_for_file(f"gate-{key}")
        self.wfile.write(b"6\r\nsaved\n\r\n0\r\n\r\n")

    def serve_file(self, key: str) -> None:
        self.send_response(200)
        self.send_header("Content-Length", "13")
        self.end_headers()
        self.wfile.write(b"loaded\n")
        wait_for_file(f"gate-{key}")
        self.wfile.write(b"saved\n")

    def serve_nested(self, port: str) -> None:
        """Calls another key through the agent at this port."""
        time.sleep(0.1)
        host = self.headers["Host"].split(":")[0]
        with closing(HTTPConnection(host, int(port))) as agent:
            agent.request("POST", "/count/inner", headers={"Mesh-Nested": "1"})
            self.reply(agent.getresponse().status)

    def serve_sleep(self, _: str) -> None:
        time.sleep(0.1)
        self.reply()

    def serve_slow(self, _: str) -> None:
        time.sleep(1.5)
        self.reply()

    def serve_later(self, key: str) -> None:
        threading.Thread(target=count_slowly, args=[key]).start()
        self.reply()

    def serve_poll(self, _: str) -> None:
        note("polls", "open")
        self.rfile.read()
        note("polls", "closed")

    def serve_events(self, key: str) -> None:
        self.begin_chunks("text/event-stream")
        self.serve_poll(key)

    def serve_overlap(self, _: str) -> None:
        note("tokens", self.headers["Mesh-Fence"])
        with lock:
            time.sleep(0.01)
        note("tokens", self.headers["Mesh-Fence"])
        self.reply()

    def read_chunk(self) -> bytes:
        return self.rfile.read(int(self.rfile.readline(), 16) + 2)[:-2]

    def serve_echo(self, _: str) -> None:
        digest, left = hashlib.sha256(), int(self.headers.get("Content-Length", 0))
        while left and (chunk := self.rfile.read(min(left, CHUNK))):
            digest.update(chunk)
            left -= len(chunk)
        while "Transfer-Encoding" in self.headers and (chunk := self.read_chunk()):
            digest.update(chunk)
        headers = {name.lower(): value for name, value in self.headers.items()}
        self.reply(path=self.path, headers=headers, sha256=digest.hexdigest())

    def serve_zeros(self, _: str) -> None:
        chunks = int(self.headers["Chunks"])
        self.send_response(200)
        self.send_header("Content-Length", str(chunks * CHUNK))
        self.end_headers()
        for _chunk in range(chunks):
            self.wfile.write(bytes(CHUNK))

    def serve_gated(self, key: str) -> None:
        note("gated", key)
        wait_for_file("gate")
        self.serve_echo(key)

    def serve_crash(self, key: str) -> None:
        note("crashes", key)
        os._exit(7)

    def serve_late_crash(self, key: str) -> None:
        time.sleep(6)
        self.serve_crash(key)

    def serve_socket(self, key: str) -> None:
        """Sends each short frame back."""
        if self.headers["Upgrade"] != "websocket":
            self.reply(426)
            return
        self.send_response(101)
        proof = hashlib.sha1(f"{self.headers['Sec-WebSocket-Key']}258EAFA5-E914-47DA-95CA-C5AB0DC85B11".encode())
        self.send_header("Sec-WebSocket-Accept", base64.b64encode(proof.digest()).decode())
        self.send_header("Connection", "Upgrade")
        self.send_header("Upgrade", "websocket")
        self.end_headers()
        self.close_connection = True
        while len(header := self.rfile.read(6)) == 6:
            # The tests' mask is zero.
            message = self.rfile.read(header[1] & 127)
            if message == b"slow":
                count_slowly(key)
            elif message == b"task":
                threading.Thread(target=count_slowly, args=[key]).start()
            self.wfile.write(bytes([header[0], len(message)]) + message)


class Server(ThreadingHTTPServer):
    request_queue_size = 1024


if CACHE == "exit":
    signal.signal(signal.SIGTERM, save_and_exit)
Server(("127.0.0.1", PORT), Handler).serve_forever()
