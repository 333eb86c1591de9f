"""Writes the dashboards as JSON. With --check, only reports the files that are out of date."""

import argparse
import json
import sys
from pathlib import Path

import agent_dashboard
import mesh_dashboard
import node_dashboard
import replication_dashboard
import services_dashboard
import shards_dashboard

OUTPUT = Path(__file__).resolve().parent.parent / "dashboards"
MODULES = (services_dashboard, mesh_dashboard, shards_dashboard, replication_dashboard, node_dashboard, agent_dashboard)


def main() -> int:
    """Returns the exit code."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--check", action="store_true", help="write nothing, and exit with 1 if a file differs")
    check = parser.parse_args().check
    code = 0
    for module in MODULES:
        path = OUTPUT / f"{module.__name__.removesuffix('_dashboard')}.json"
        text = json.dumps(module.DASHBOARD, indent=2) + "\n"
        if not check:
            path.write_text(text)
        elif not path.exists() or path.read_text() != text:
            print(f"{path} is out of date: run python3 deploy/grafana/source/build.py", file=sys.stderr)
            code = 1
    return code


if __name__ == "__main__":
    sys.exit(main())
