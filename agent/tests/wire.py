"""Reads HTTP/1.1 messages without normalizing them. As a program, it is a service. Usage: wire.py PORT FOLDER

The service saves each request in FOLDER/request, and responds with the bytes of FOLDER/response.
It sends the bytes after LATER only once the next request has come on that connection.
"""

import hashlib
import json
import socket
import sys
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path
from socketserver import BaseRequestHandler, ThreadingTCPServer

import h11

# The values of each part of a message, such as "body" or the header "Accept".
Message = dict[str, list[str]]
LATER = b"<the rest comes later>"


def add_fields(message: Message, fields: Iterable[tuple[bytes, bytes]]) -> None:
    for name, value in fields:
        message.setdefault(name.decode().title(), []).append(value.decode("latin-1"))


def read_message(connection: socket.socket, parser: h11.Connection) -> Message:
    message: Message = {}
    body = bytearray()
    while True:
        match event := parser.next_event():
            case h11.NEED_DATA:
                parser.receive_data(connection.recv(1 << 16))
            case h11.Request():
                message.update(method=[event.method.decode()], target=[event.target.decode()])
                add_fields(message, event.headers)
                if parser.they_are_waiting_for_100_continue:
                    connection.sendall(b"HTTP/1.1 100 Continue\r\n\r\n")
            case h11.Response():
                message.update(status=[str(event.status_code)], reason=[event.reason.decode()])
                add_fields(message, event.headers)
            case h11.Data():
                body += event.data
            case h11.EndOfMessage():
                if event.headers:
                    message["trailers"] = [str(field) for field in event.headers]
                return {**message, "body": [f"{len(body)} bytes, {hashlib.sha256(body).hexdigest()}"]}
            case h11.ConnectionClosed():
                raise ConnectionError


class Handler(BaseRequestHandler):
    def handle(self) -> None:
        folder, response = Path(sys.argv[2]), b""
        self.request.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        surplus = b""
        with suppress(ConnectionError, h11.RemoteProtocolError):
            while b"Connection: close" not in response:
                request = read_message(self.request, h11.Connection(h11.SERVER, 1 << 20))
                (folder / "request").write_text(json.dumps(request))
                response, _, surplus = (surplus + (folder / "response").read_bytes()).partition(LATER)
                self.request.sendall(response)


if __name__ == "__main__":
    ThreadingTCPServer.allow_reuse_address = True
    ThreadingTCPServer(("127.0.0.1", int(sys.argv[1])), Handler).serve_forever()
