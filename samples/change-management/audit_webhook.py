"""Posts every audit record to a webhook, in order and at least once. README.md describes the setup."""

import argparse
import json
import os
import subprocess
import sys
import time
import urllib.request
from pathlib import Path
from typing import Any

TIMEOUT_S = 10
RETRY_PAUSES_S = (1, 2, 4, 8, 16)


class RefuseRedirects(urllib.request.HTTPRedirectHandler):
    """Python would follow a redirect with a GET, which would succeed without delivering the record."""

    def redirect_request(self, *_arguments: object) -> None:
        return None


def post(url: str, record: dict[str, Any]) -> None:
    """Raises OSError unless the webhook answers with 2xx."""
    headers = {"Content-Type": "application/json", "Idempotency-Key": record["hash"]}
    request = urllib.request.Request(url, json.dumps(record).encode(), headers)
    urllib.request.build_opener(RefuseRedirects).open(request, timeout=TIMEOUT_S).close()


def deliver(url: str, record: dict[str, Any]) -> None:
    """Retries for half a minute, and then raises OSError. A record is never skipped."""
    for pause_s in RETRY_PAUSES_S:
        try:
            return post(url, record)
        except OSError as error:
            print(f"cannot deliver revision {record['revision']}: {error}", file=sys.stderr)
            time.sleep(pause_s)
    return post(url, record)


def save_position(file: Path, token: str) -> None:
    """Replaces the file in one step, so that a crash leaves the old token or the new one."""
    partial = file.with_name(f"{file.name}.new")
    with partial.open("w") as out:
        out.write(token)
        out.flush()
        os.fsync(out.fileno())
    partial.replace(file)


def main() -> int:
    """Runs until the watch fails for good, and returns its exit code."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("position", type=Path, help="the file that keeps the token of the last delivered record")
    position = parser.parse_args().position
    # A webhook's address often contains a secret, and other users can read a process's arguments.
    url = os.environ["WEBHOOK_URL"]

    start = f"--resume={position.read_text()}" if position.exists() else "--all"
    with subprocess.Popen(["mesh", "audit", "tail", start, "-o", "jsonl"], stdout=subprocess.PIPE) as watch:
        assert watch.stdout is not None
        for line in watch.stdout:
            message = json.loads(line)
            if "record" in message:
                deliver(url, message["record"])
                save_position(position, message["token"])
    return watch.returncode


if __name__ == "__main__":
    sys.exit(main())
