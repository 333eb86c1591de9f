"""Approves each request whose ticket the change management system has approved. README.md describes the setup."""

import json
import os
import subprocess
import sys
import time
import urllib.parse
import urllib.request
from typing import Any

Json = dict[str, Any]

# A ticket may be approved long after the request was made, so waiting requests are looked up again.
LOOKUP_INTERVAL_S = 5
TIMEOUT_S = 10


def follow(pending: dict[str, Json], message: Json) -> None:
    """Applies one message of the watch to the pending requests."""
    for item in message.get("snapshot", {}).get("items", []):
        pending[item["approval"]["id"]] = item["approval"]

    for change in message.get("unit", {}).get("changes", []):
        if change["type"] == "REMOVED":
            pending.pop(change["id"], None)
        else:
            pending[change["id"]] = change["after"]["approval"]


def is_covered_by_its_ticket(tickets_url: str, request: Json) -> bool:
    """Replace this with a call to your own system. The requester chooses the ticket, so compare its subject too."""
    query = urllib.parse.urlencode({"ticket": request["ticket"]})
    with urllib.request.urlopen(f"{tickets_url}?{query}", timeout=TIMEOUT_S) as response:
        ticket = json.load(response)

    is_same_change = ticket["action"] == request["action"] and ticket["target"] == request["target"]
    return is_same_change and ticket["approved"] is True


def approve(request: Json) -> bool:
    """Approves only the version that was looked up. Returns false if that failed, and `mesh` has printed the reason."""
    flags = [f"--if-match={request['etag']}", f"--ticket={request['ticket']}", "--reason=its ticket is approved"]
    return subprocess.run(["mesh", "approvals", "approve", request["id"], "--yes", *flags], check=False).returncode == 0


def review(tickets_url: str, pending: dict[str, Json]) -> None:
    """Approves the requests that a ticket covers. The others stay pending, for a person or a later review."""
    for request in list(pending.values()):
        try:
            if request["ticket"] and is_covered_by_its_ticket(tickets_url, request) and approve(request):
                del pending[request["id"]]
        except (OSError, ValueError, KeyError) as error:
            print(f"cannot look up the ticket of {request['id']}: {error!r}", file=sys.stderr)


def main() -> int:
    """Runs until the watch fails for good, and returns its exit code."""
    tickets_url = os.environ["TICKETS_URL"]
    pending: dict[str, Json] = {}
    next_review = 0.0

    # `mesh` resumes the watch after an election or a broken connection. An idle watch sends a message every second.
    command = ["mesh", "approvals", "list", "--status", "pending", "--watch", "-o", "jsonl"]
    with subprocess.Popen(command, stdout=subprocess.PIPE) as watch:
        assert watch.stdout is not None
        is_in_snapshot = False
        for line in watch.stdout:
            message = json.loads(line)
            if "snapshot" in message:
                # A watch that cannot resume begins again, and its snapshot replaces all that was known.
                if not is_in_snapshot:
                    pending.clear()
                is_in_snapshot = not message["snapshot"]["last"]
            follow(pending, message)

            if pending and time.monotonic() >= next_review:
                review(tickets_url, pending)
                next_review = time.monotonic() + LOOKUP_INTERVAL_S
    return watch.returncode


if __name__ == "__main__":
    sys.exit(main())
