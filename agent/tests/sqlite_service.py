"""A server that knows SQLite and nothing of MeshKit: `sqlite_service.py PORT FOLDER [HABIT]`.

A habit is `rollback` (no WAL mode), `reopen` (a connection for each request) or `late` (no file before the first write).
"""

import json
import os
import sqlite3
import sys
import threading
import time
from collections.abc import Iterator
from contextlib import closing, contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from urllib.parse import parse_qsl, urlsplit

FOLDER = Path(sys.argv[2])
HABIT = sys.argv[3] if sys.argv[3:] else ""

lock = threading.Lock()
connections: dict[str, sqlite3.Connection] = {}


def connect(name: str) -> sqlite3.Connection:
    connection = sqlite3.connect(FOLDER / name, isolation_level=None, check_same_thread=False)
    connection.execute(f"PRAGMA journal_mode = {'DELETE' if HABIT == 'rollback' else 'WAL'}")
    connection.execute("CREATE TABLE IF NOT EXISTS notes (text TEXT PRIMARY KEY, padding BLOB)")
    return connection


@contextmanager
def database(name: str) -> Iterator[sqlite3.Connection]:
    with lock:
        if HABIT == "reopen":
            with closing(connect(name)) as connection:
                yield connection
        else:
            if name not in connections:
                connections[name] = connect(name)
            yield connections[name]


class Handler(BaseHTTPRequestHandler):
    """Paths are `/VERB/KEY`. The query may have `file`, and `padding` in bytes."""

    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def log_message(self, *_: object) -> None:
        pass

    def respond(self, value: object) -> None:
        body = json.dumps(value).encode()
        self.wfile.write(b"HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\n%s" % (len(body), body))

    def query(self, name: str, default: str) -> str:
        return dict(parse_qsl(urlsplit(self.path).query)).get(name, default)

    def notes(self) -> list[str]:
        with database(self.query("file", "data.db")) as connection:
            return [text for (text,) in connection.execute("SELECT text FROM notes ORDER BY rowid")]

    def do_POST(self) -> None:
        text = self.rfile.read(int(self.headers["Content-Length"])).decode()
        padding = int(self.query("padding", "0"))
        with database(self.query("file", "data.db")) as connection:
            connection.execute("INSERT INTO notes VALUES (?, randomblob(?))", (text, padding))
        self.respond(text)

    def do_GET(self) -> None:
        if self.path.startswith("/notes/"):
            self.respond(self.notes())
        elif self.path.startswith(("/events/", "/socket/")):
            self.stream_notes()
        else:
            self.respond({"pid": os.getpid(), "folder": str(FOLDER), "environment": dict(os.environ)})

    def stream_notes(self) -> None:
        """Sends each note once, as a line of a response without an end or as a WebSocket's message."""
        is_socket = self.path.startswith("/socket/")
        if is_socket:
            self.wfile.write(b"HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n")
        else:
            self.wfile.write(b"HTTP/1.1 200 OK\r\nContent-Type: text/event-stream\r\nConnection: close\r\n\r\n")

        sent = 0
        while True:
            for text in self.notes()[sent:]:
                line = f"{text}\n".encode()
                self.wfile.write(bytes([0x81, len(line)]) + line if is_socket else line)
                sent += 1
            time.sleep(0.01)


if HABIT != "late":
    with database("data.db"):
        pass
ThreadingHTTPServer.request_queue_size = 128
ThreadingHTTPServer(("127.0.0.1", int(sys.argv[1])), Handler).serve_forever()
