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
        kind, page = f"{self.path.partition('?')[0]}//".split("/")[1:3]  # "pages" and "home" in /pages/home
        if kind == "previews":  # It counts nothing, so it is a read.
            body = f"preview of {page}, rendered by process {os.getpid()}\n".encode()
        else:
            with lock:
                visits[page] += 1
                body = f"visit {visits[page]} of {page}, counted by process {os.getpid()}\n".encode()
        self.send_response_only(200)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)


ThreadingHTTPServer.request_queue_size = 1024  # The default of 5 drops connections under load.
ThreadingHTTPServer(("127.0.0.1", int(sys.argv[1])), Handler).serve_forever()
