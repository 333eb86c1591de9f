"""Handles the files *.job in one folder, and knows nothing of MeshKit. Two of these on one folder would repeat jobs.

Usage: consumer.py FOLDER
"""

import signal
import sys
import threading
from pathlib import Path


def main() -> None:
    folder, stopping = Path(sys.argv[1]), threading.Event()
    signal.signal(signal.SIGTERM, lambda *_: stopping.set())
    while not stopping.is_set():
        job = min(folder.glob("*.job"), default=None)
        if job is None:
            stopping.wait(0.2)
            continue
        print(f"handled {job.name}: {job.read_text().strip()}", flush=True)
        job.unlink()


if __name__ == "__main__":
    main()
