"""A gRPC service that knows nothing of MeshKit. Its messages are plain bytes, so it needs no generated code.

Usage: greeter.py PORT
"""

import sys
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import grpc

# A HealthCheckResponse with the status SERVING.
SERVING = b"\x08\x01"


def greet(name: bytes, context: Any) -> bytes:
    if not name:
        context.abort(grpc.StatusCode.INVALID_ARGUMENT, "a name is missing")
    context.set_trailing_metadata([("greetings", "1")])
    return b"Hello, " + name


def greet_all(names: Iterator[bytes], _: Any) -> Iterator[bytes]:
    for name in names:
        yield b"Hello, " + name


def main() -> None:
    greeter: dict[str, Any] = {
        "Greet": grpc.unary_unary_rpc_method_handler(greet),
        "GreetAll": grpc.stream_stream_rpc_method_handler(greet_all),
    }
    health: dict[str, Any] = {"Check": grpc.unary_unary_rpc_method_handler(lambda *_: SERVING)}
    handlers = [
        grpc.method_handlers_generic_handler("sample.Greeter", greeter),
        grpc.method_handlers_generic_handler("grpc.health.v1.Health", health),
    ]
    server = grpc.server(ThreadPoolExecutor(32), handlers)
    server.add_insecure_port(f"127.0.0.1:{sys.argv[1]}")
    server.start()
    server.wait_for_termination()


if __name__ == "__main__":
    main()
