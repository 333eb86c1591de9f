"""Plays the commands of ../README.md on a local cluster, then restarts pods and loses a volume.

Run it with scripts/package/isolate.sh, with meshkit-node and mesh on PATH.
"""

import json
import os
import re
import shutil
import subprocess
import tempfile
from pathlib import Path
from typing import Any

from local_cluster import ROOT, TIMEOUT_S, Cluster, Pod, wait_until

KUBECTL = "kubectl -n meshkit "


def mesh(pod: Pod, arguments: str) -> Any:
    """Calls this pod's node and returns the JSON output."""
    endpoint = f"https://{pod.name}.meshkit.meshkit.svc.cluster.local:7401"
    options = ["--token-file", "-", "--endpoints", endpoint, "-o", "json"]
    return json.loads(pod.execute(["mesh", *options, *arguments.split()], "admin.jwt"))


def assert_mesh_survived(cluster: Cluster) -> None:
    cluster.wait_until_ready("meshkit")
    for node in cluster.select("meshkit"):
        mesh(node, "namespaces get orders")
        assert "the cluster is founded" not in node.log.read_text()


def readme_commands_start_mesh_and_service(cluster: Cluster) -> None:
    readme = (ROOT / "deploy/kubernetes/README.md").read_text().replace("\\\n", "")
    for command in re.findall(r"^\$ (.*)", readme, re.MULTILINE):
        if command.startswith(KUBECTL):
            cluster.kubectl(command.removeprefix(KUBECTL))
        else:
            subprocess.run(["sh", "-ec", command], check=True, stdout=subprocess.DEVNULL, timeout=TIMEOUT_S)
    assert "the cluster is founded" in cluster.pods["meshkit-1"].log.read_text()


def service_pods_own_keys_under_their_name_and_address(cluster: Cluster) -> None:
    pods = cluster.select("orders")

    def is_owned() -> bool:
        found = json.dumps(mesh(cluster.pods["meshkit-1"], "shards locate orders customer-17"))
        return any(f'"{pod.name}"' in found and f'"{pod.ip}:8080"' in found for pod in pods)

    wait_until("a pod owns the key", is_owned)
    for pod in pods:
        pod.process.kill()


def rolling_restart_with_new_addresses_keeps_the_mesh(cluster: Cluster) -> None:
    for node in reversed(cluster.select("meshkit")):
        node.stop()
        cluster.restart(node)
        node.wait_for("readinessProbe")
    assert_mesh_survived(cluster)


def founder_with_lost_volume_waits_and_is_rebuilt(cluster: Cluster) -> None:
    founder, *others = nodes = cluster.select("meshkit")
    for node in nodes:
        node.process.kill()
        node.process.wait()
    shutil.rmtree("data-meshkit-1")
    cluster.restart(founder)
    founder.wait_for("startupProbe")
    founder.wait_for("livenessProbe")
    assert not founder.passes("readinessProbe")
    cluster.restart(*others)
    assert_mesh_survived(cluster)


def main() -> None:
    cluster = Cluster()
    try:
        for scenario in (
            readme_commands_start_mesh_and_service,
            service_pods_own_keys_under_their_name_and_address,
            rolling_restart_with_new_addresses_keeps_the_mesh,
            founder_with_lost_volume_waits_and_is_rebuilt,
        ):
            scenario(cluster)
            print(f"ok: {scenario.__name__}", flush=True)
    except Exception:
        for log in sorted(Path().glob("*.log")):
            print(f"--- {log}", *log.read_text().splitlines()[-10:], sep="\n")
        raise
    finally:
        for pod in cluster.pods.values():
            pod.process.kill()
            pod.process.wait()


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as scratch:
        os.chdir(scratch)
        main()
