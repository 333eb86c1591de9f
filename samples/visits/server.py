"""Counts the visits of each page in memory, and knows nothing of MeshKit. Usage: python3 server.py PORT"""

import os
import sys
from collections import Counter
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from threading import Lock

visits: Counter[str] = Counter()
lock = Lock()


class Handler(BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        page = f"{self.path.partition('?')[0]}//".split("/")[2]  # "home" in /pages/home
        with lock:
            visits[page] += 1
            body = f"visit {visits[page]} of {page}, counted by process {os.getpid()}\n".encode()
        self.send_response_only(200)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)


ThreadingHTTPServer.request_queue_size = 1024  # The default of 5 drops connections under load.
ThreadingHTTPServer(("127.0.0.1", int(sys.argv[1])), Handler).serve_forever()
