"""Keeps each tenant's events in a DuckDB file, which stays open and locked. Usage: python3 tenants.py PORT FOLDER"""

import re
import signal
import sys
from contextlib import suppress
from functools import cache
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path

import duckdb

PORT, FOLDER = int(sys.argv[1]), Path(sys.argv[2])


@cache
def database(tenant: str) -> duckdb.DuckDBPyConnection:
    return duckdb.connect(FOLDER / f"{tenant}.duckdb").execute("CREATE TABLE IF NOT EXISTS events (body TEXT)")


class Handler(BaseHTTPRequestHandler):
    def do_POST(self) -> None:
        body = self.rfile.read(int(self.headers.get("Content-Length", 0))).decode(errors="replace")
        if not (path := re.fullmatch(r"/tenants/([a-z0-9]+)/events", self.path)):
            self.send_error(404)
            return
        try:
            database(path[1]).execute("INSERT INTO events VALUES (?)", [body])
        except duckdb.Error as error:
            self.send_error(500, explain=str(error))
            return
        self.send_response(204)
        self.end_headers()


FOLDER.mkdir(parents=True, exist_ok=True)
signal.signal(signal.SIGTERM, signal.default_int_handler)
HTTPServer.request_queue_size = 128
with HTTPServer(("127.0.0.1", PORT), Handler) as server, suppress(KeyboardInterrupt):
    server.serve_forever()
