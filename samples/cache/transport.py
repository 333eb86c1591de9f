"""Plain HTTP for the cache, with one connection per request. Status 421 stands for `meshkit.NotOwner`."""

from collections.abc import Callable
from contextlib import closing, suppress
from http.client import HTTPConnection, HTTPException
from http.server import BaseHTTPRequestHandler
from socketserver import ThreadingTCPServer
from threading import Thread
from typing import NamedTuple
from urllib.parse import quote, unquote

from meshkit import NotOwner

BODY_BYTES_MAX = 32 << 20
TIMEOUT_S = 15


class Reply(NamedTuple):
    status: int
    text: str = ""
    believed: bool = False
    """True if the owner served without a lease."""


def request(endpoint: str, method: str, path: str, text: str = "", peer: str = "") -> Reply:
    """Sends one request, which only `peer` may serve if it is given.

    Raises NotOwner or OSError, both of which `Router.call` retries.
    """
    try:
        with closing(HTTPConnection(endpoint, timeout=TIMEOUT_S)) as connection:
            connection.request(method, quote(path), text.encode(), {"Peer": peer} if peer else {})
            response = connection.getresponse()
            if response.status == 421:
                raise NotOwner(f"{endpoint} does not serve {path}")
            return Reply(response.status, response.read().decode(), response.getheader("Believed") == "true")
    except HTTPException as error:
        raise ConnectionError(f"incomplete response from {endpoint}") from error


class Server(ThreadingTCPServer):
    """Binds its port at once, and queues connections until `start`."""

    allow_reuse_address = daemon_threads = True
    request_queue_size = 128

    def __init__(self, host: str, port: int) -> None:
        super().__init__((host, port), Handler)
        self.endpoint = f"{host}:{self.server_address[1]}"

    def start(self, respond: Callable[[str, str, str, str | None], Reply]) -> None:
        """Serves `respond(method, path, body, peer)` in background threads."""
        self.respond = respond
        Thread(target=self.serve_forever, daemon=True).start()


class Handler(BaseHTTPRequestHandler):
    server: Server
    timeout = TIMEOUT_S

    def do_GET(self) -> None:
        try:
            path = unquote(self.path, errors="strict")
            reply = self.server.respond(self.command, path, self.read_body(), self.headers.get("Peer"))
        except NotOwner:
            reply = Reply(421, "this process does not own the shard\n")
        except ValueError as error:
            reply = Reply(400, f"{error}\n")
        body = reply.text.encode()
        self.send_response_only(reply.status)
        self.send_header("Content-Type", "text/plain; charset=utf-8")
        self.send_header("Content-Length", str(len(body)))
        self.send_header("Believed", str(reply.believed).lower())
        with suppress(ConnectionError):
            self.end_headers()
            self.wfile.write(body)

    do_PUT = do_POST = do_GET

    def read_body(self) -> str:
        length = int(self.headers.get("Content-Length", 0))
        if not 0 <= length <= BODY_BYTES_MAX or "Transfer-Encoding" in self.headers:
            raise ValueError(f"a body needs a Content-Length of at most {BODY_BYTES_MAX}")
        body = self.rfile.read(length)
        if len(body) < length:
            raise ValueError("the body is incomplete")
        return body.decode()
