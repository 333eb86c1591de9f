"""A gRPC service whose handlers go on after a cancellation. Usage: slow_grpc_service.py PORT FOLDER"""

import sys
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import grpc

FOLDER = Path(sys.argv[2])


def work(_: bytes, context: grpc.ServicerContext) -> Iterator[bytes]:
    yield b"loaded"
    time.sleep(3)
    (FOLDER / "saved").write_text("awaited" if context.is_active() else "cancelled")
    yield b"saved"


methods = grpc.method_handlers_generic_handler("Slow", {"Work": grpc.unary_stream_rpc_method_handler(work)})
server = grpc.server(ThreadPoolExecutor(), [methods])
server.add_insecure_port(f"127.0.0.1:{sys.argv[1]}")
server.start()
server.wait_for_termination()
