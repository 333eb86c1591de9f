"""A server whose tenants may run plugins, and which knows nothing of MeshKit: `plugin_service.py PORT FOLDER`.

A POST runs its body as a script of the shell, with FOLDER as `$1`. The response has the exit code and the output.
At SIGTERM, the server takes a moment, and then adds a line to the file `saves` in FOLDER.
"""

import json
import os
import signal
import subprocess
import sys
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

PORT, FOLDER = int(sys.argv[1]), Path(sys.argv[2])


class Handler(BaseHTTPRequestHandler):
    def log_message(self, *_: object) -> None:
        pass

    def do_POST(self) -> None:
        script = self.rfile.read(int(self.headers["Content-Length"])).decode()
        result = subprocess.run(
            ["sh", "-ec", script, "sh", FOLDER], stdout=subprocess.PIPE, stderr=subprocess.STDOUT, check=False
        )
        body = json.dumps([result.returncode, result.stdout.decode(errors="replace")]).encode()
        self.send_response(200)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)


def save_and_exit(*_: object) -> None:
    time.sleep(0.3)
    with (FOLDER / "saves").open("a") as saves:
        saves.write("saved\n")
    os._exit(0)


signal.signal(signal.SIGTERM, save_and_exit)
ThreadingHTTPServer(("127.0.0.1", PORT), Handler).serve_forever()
