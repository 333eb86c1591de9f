"""Counts the visits of each page, and knows nothing of MeshKit. Usage: python3 server.py PORT [FOLDER]

With a folder, it saves the counts there before it responds. Otherwise it keeps them only in memory.
"""

import json
import os
import sys
from collections import Counter
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from threading import Lock

file = Path(sys.argv[2], "visits.json") if len(sys.argv) > 2 else None
visits: Counter[str] = Counter(json.loads(file.read_text()) if file and file.exists() else {})
lock = Lock()


def save() -> None:
    if file:
        draft = file.with_suffix(".new")
        draft.write_text(json.dumps(visits))
        draft.replace(file)


class Handler(BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        kind, page = f"{self.path.partition('?')[0]}//".split("/")[1:3]  # "pages" and "home" in /pages/home
        if kind == "previews":  # It counts nothing, so it is a read.
            body = f"preview of {page}, rendered by process {os.getpid()}\n".encode()
        else:
            with lock:
                visits[page] += 1
                save()
                body = f"visit {visits[page]} of {page}, counted by process {os.getpid()}\n".encode()
        self.send_response_only(200)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)


ThreadingHTTPServer.request_queue_size = 1024  # The default of 5 drops connections under load.
ThreadingHTTPServer(("127.0.0.1", int(sys.argv[1])), Handler).serve_forever()
