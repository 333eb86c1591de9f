"""A service that starts quickly. Usage: outage_service.py PORT PREFIX

It has a fault while the file PREFIX-fails, PREFIX-hangs or PREFIX-crashes exists.
"""

import os
import signal
import sys
import time
from contextlib import suppress
from socketserver import StreamRequestHandler, ThreadingTCPServer


def has_fault(name: str) -> bool:
    return os.path.exists(f"{sys.argv[2]}-{name}")


class Handler(StreamRequestHandler):
    def handle(self) -> None:
        length = 0
        with suppress(ConnectionError):
            for line in self.rfile:
                if line.lower().startswith(b"content-length:"):
                    length = int(line.split(b":")[1])
                elif line == b"\r\n" and len(self.rfile.read(length)) == length:
                    length = 0
                    self.respond()

    def respond(self) -> None:
        if has_fault("crashes"):
            os._exit(7)
        if has_fault("hangs"):
            time.sleep(10)
        status = b"500 Internal Server Error" if has_fault("fails") else b"200 OK"
        self.wfile.write(b"HTTP/1.1 %s\r\nContent-Length: 0\r\n\r\n" % status)


class Server(ThreadingTCPServer):
    request_queue_size = 1024


signal.signal(signal.SIGTERM, lambda *_: os._exit(0))
Server(("127.0.0.1", int(sys.argv[1])), Handler).serve_forever()
