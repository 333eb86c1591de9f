"""Clients that hold connections open, and those of `grpc_service.js`. The test's end closes them."""

import hashlib
import json
import socket
from contextlib import closing
from http.client import HTTPConnection, HTTPResponse
from io import BufferedReader
from typing import Any

import grpc
import pytest
from agents import HERE, HOST, Service, needs, request

# Below the agent's limit for a client's pause, which would end the stalls that tests look for.
WAIT_S = 20
AUTHORITY = "shop.example:8443"
PROTOCOLS = ["http", pytest.param("grpc", marks=needs("typescript"))]


def grpc_service(service: Service, *arguments: str) -> list[str]:
    """Returns the command of `grpc_service.js`. A call's path is /METHOD/KEY."""
    return ["node", str(HERE / "grpc_service.js"), "{port}", str(service.folder), *arguments]


def command_for(service: Service, protocol: str) -> list[str] | None:
    return grpc_service(service) if protocol == "grpc" else None


def open_channel(service: Service, port: int, host: str = HOST) -> Any:
    """Returns a channel with a connection of its own, which repeats no call and has fixed windows."""
    options = {
        "grpc.use_local_subchannel_pool": 1,
        "grpc.enable_retries": 0,
        "grpc.enable_http_proxy": 0,
        "grpc.http2.bdp_probe": 0,
        "grpc.default_authority": AUTHORITY,
    }
    return service.stack.enter_context(grpc.insecure_channel(f"{host}:{port}", list(options.items())))


def echo_grpc(channel: Any, body: bytes = b"") -> dict[str, str]:
    """Checks that a body arrives whole, and returns the headers that the service got."""
    reply = json.loads(channel.unary_unary("/Echo/k")(body, timeout=WAIT_S))
    assert reply["sha256"] == hashlib.sha256(body).hexdigest()
    return dict(reply["headers"])


def echo(service: Service, protocol: str, port: int, body: bytes = b"") -> dict[str, str]:
    """Checks that a body and the client's host arrive over a new connection. Returns the service's headers."""
    if protocol == "grpc":
        with open_channel(service, port) as channel:
            headers = echo_grpc(channel, body)
        assert headers[":authority"] == AUTHORITY
        return headers
    reply = request(port, "/echo/k", body).json()
    assert (reply["sha256"], reply["headers"]["host"]) == (hashlib.sha256(body).hexdigest(), f"{HOST}:{port}")
    return dict(reply["headers"])


def connect(service: Service, port: int) -> HTTPConnection:
    return service.stack.enter_context(closing(HTTPConnection(HOST, port, timeout=WAIT_S)))


def begin_download(service: Service, port: int, path: str, **headers: str) -> HTTPResponse:
    connection = connect(service, port)
    connection.request("GET", path, headers=headers)
    response = service.stack.enter_context(connection.getresponse())
    assert response.status == 200
    return response


def begin_upload(service: Service, port: int, path: str, length: int) -> HTTPConnection:
    """Sends the head and the first byte."""
    connection = connect(service, port)
    connection.request("POST", path, b"x", {"Content-Length": str(length)})
    return connection


def open_websocket(service: Service, port: int) -> BufferedReader:
    """Checks that a message of `plain_service.py` returns. Returns the bytes that follow it."""
    connection = service.stack.enter_context(socket.create_connection((HOST, port), WAIT_S))
    data = service.stack.enter_context(connection.makefile("rb"))
    # The key is the example of RFC 6455.
    connection.sendall(
        b"GET /socket/k HTTP/1.1\r\nHost: h\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n"
        b"Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n\r\n"
    )
    assert b" 101 " in data.readline()
    while data.readline().strip():
        pass
    connection.sendall(b"\x81\x82\0\0\0\0hi")
    assert data.read(4) == b"\x81\x02hi"
    return data
