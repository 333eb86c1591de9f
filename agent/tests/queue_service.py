"""A worker that reports the length of its queue. Usage: queue_service.py PORT SHARDS_FILE LONG_QUEUES_FILE

Each of its shards has 10 waiting jobs, or 100 if the second file lists it.
"""

import json
import sys
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

PORT, SHARDS_FILE, LONG_QUEUES_FILE = int(sys.argv[1]), Path(sys.argv[2]), Path(sys.argv[3])


def queue_length() -> int:
    long_queues = json.loads(LONG_QUEUES_FILE.read_text())
    return sum(100 if owned["shard"] in long_queues else 10 for owned in json.loads(SHARDS_FILE.read_text())["shards"])


class Handler(BaseHTTPRequestHandler):
    def log_message(self, *_: object, **__: object) -> None:
        pass

    def do_GET(self) -> None:
        self.send_response(200)
        self.send_header("Mesh-Telemetry", f"queue={queue_length()}")
        self.send_header("Content-Length", "0")
        self.end_headers()


ThreadingHTTPServer(("127.0.0.1", PORT), Handler).serve_forever()
