"""A real Prometheus with the shipped rules."""

import json
import subprocess
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Any
from urllib.parse import urlencode

from agents import HOST, Agent, free_port, request
from devmesh import PROGRAMS, ROOT, DevMesh, run


class Prometheus:
    """Scrapes a mesh and its agents as deploy/prometheus/README.md describes."""

    def __init__(self, mesh: DevMesh, folder: Path, stack: ExitStack, interval_s: int) -> None:
        folder.mkdir()
        self._port, self._targets = free_port(), folder / "agents.json"
        token = ["--mesh", "dev", "--subject", "prometheus", "--scope", "mesh.observe", "--out", "token"]
        run(PROGRAMS / "meshkit-node", "certs", "token", "--key", mesh.data_dir / "jwt.key", *token, cwd=folder)
        addresses = [node["api"].removeprefix("https://") for node in mesh.nodes]
        nodes = {
            "job_name": "dev",
            "scheme": "https",
            "tls_config": {"ca_file": str(mesh.data_dir / "ca.crt")},
            "authorization": {"credentials_file": "token"},
            "static_configs": [{"labels": {"node_cluster": "dev-1"}, "targets": addresses}],
        }
        agents = {"job_name": "agents", "honor_labels": True, "file_sd_configs": [{"files": [str(self._targets)]}]}
        config = {
            "global": {"scrape_interval": f"{interval_s}s", "evaluation_interval": f"{interval_s}s"},
            "rule_files": [str(ROOT / "deploy/prometheus/rules/*.yml")],
            "scrape_configs": [nodes, agents],
        }
        (folder / "config.yml").write_text(json.dumps(config))
        command = ["prometheus", "--config.file=config.yml", "--storage.tsdb.path=data"]
        command.append(f"--web.listen-address={HOST}:{self._port}")
        with (folder / "log").open("wb") as log:
            stack.callback(stack.enter_context(subprocess.Popen(command, cwd=folder, stderr=log)).kill)

    def scrape(self, agents: list[Agent]) -> None:
        """Replaces the agents' targets. They get the labels that a ServiceMonitor would add."""
        labels = {"service": "kubernetes-service", "namespace": "kubernetes-namespace"}
        draft = self._targets.with_suffix(".new")
        draft.write_text(json.dumps([{"labels": labels, "targets": [f"{HOST}:{one.admin}" for one in agents]}]))
        draft.rename(self._targets)

    def is_ready(self) -> bool:
        with suppress(ConnectionError):
            return request(self._port, "/-/ready").status == 200
        return False

    def _get(self, path: str) -> Any:
        return request(self._port, f"/api/v1/{path}").json()["data"]

    def query(self, expression: str) -> list[dict[str, str]]:
        """Returns the labels of each series in the result."""
        return [series["metric"] for series in self._get(f"query?{urlencode({'query': expression})}")["result"]]

    def alerts(self, selector: str) -> set[str]:
        """Returns the names of the matching alerts that were ever pending or firing."""
        return {labels["alertname"] for labels in self.query(f"max_over_time(ALERTS{{{selector}}}[1h])")}

    def rule_health(self) -> set[str]:
        return {rule["health"] for group in self._get("rules")["groups"] for rule in group["rules"]}
