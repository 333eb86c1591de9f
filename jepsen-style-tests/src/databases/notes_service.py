"""A server that knows SQLite and nothing of MeshKit: `notes_service.py PORT FOLDER MACHINE CONNECTIONS`.

`POST /KEY/ID` appends a row with that id. The table has no constraint, so a repeated request leaves two rows.
`GET /KEY/N` reads the last N rows. Both respond with the number of rows and the last ids.

CONNECTIONS is `shared` for one connection under a lock, or `per-request`.
"""

import json
import os
import sqlite3
import sys
import threading
from collections.abc import Iterator
from contextlib import closing, contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

PORT, FOLDER, MACHINE, CONNECTIONS = sys.argv[1:]


def connect() -> sqlite3.Connection:
    return sqlite3.connect(Path(FOLDER, "data.db"), timeout=30, isolation_level=None, check_same_thread=False)


Path(FOLDER).mkdir(parents=True, exist_ok=True)
with closing(connect()) as first:
    first.execute("PRAGMA journal_mode = WAL")
    first.execute("CREATE TABLE IF NOT EXISTS notes (id INTEGER, padding BLOB)")

lock = threading.Lock()
shared = connect() if CONNECTIONS == "shared" else None


@contextmanager
def database() -> Iterator[sqlite3.Connection]:
    if shared:
        with lock:
            yield shared
    else:
        with closing(connect()) as connection:
            yield connection


def append(connection: sqlite3.Connection, note: int) -> tuple[int, list[int]]:
    cursor = connection.execute("INSERT INTO notes VALUES (?, randomblob(?))", (note, note % 500))
    return cursor.lastrowid or 0, [note]


def read(connection: sqlite3.Connection, limit: int) -> tuple[int, list[int]]:
    rows = connection.execute("SELECT rowid, id FROM notes ORDER BY rowid DESC LIMIT ?", (limit,)).fetchall()
    return rows[0][0] if rows else 0, [note for _, note in reversed(rows)]


class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def log_message(self, *_: object) -> None:
        pass

    def serve(self) -> None:
        work = append if self.command == "POST" else read
        try:
            with database() as connection:
                count, last = work(connection, int(self.path.split("/")[2]))
        except sqlite3.Error as error:
            self.respond(500, str(error))
        else:
            self.respond(200, json.dumps({"count": count, "last": last, "machine": MACHINE, "process": os.getpid()}))

    def respond(self, status: int, body: str) -> None:
        self.wfile.write(f"HTTP/1.1 {status} \r\nContent-Length: {len(body)}\r\n\r\n{body}".encode())

    do_GET = do_POST = serve


ThreadingHTTPServer.request_queue_size = 1024
ThreadingHTTPServer(("127.0.0.1", int(PORT)), Handler).serve_forever()
