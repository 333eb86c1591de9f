"""The whole cluster: the control plane, and one machine that runs the pods of all its Kubernetes nodes."""

import os
import subprocess
import time
from contextlib import ExitStack
from pathlib import Path
from threading import Event, Thread

from . import control_plane, network
from .api import TICK_S, TIMEOUT_S, Cache, Resource
from .pods import Machine, Pod
from .runtime import Image
from .volumes import Sources

MACHINES = [f"machine-{number}" for number in range(1, 6)]


def is_ready(pod: Resource) -> bool:
    """Returns true if a pod is ready, and is not being deleted."""
    conditions = {condition["type"]: condition["status"] for condition in pod["status"].get("conditions", [])}
    return conditions.get("Ready") == "True" and "deletionTimestamp" not in pod["metadata"]


class Cluster:
    def __init__(self, folder: Path, images: dict[str, Image], cleanup: ExitStack) -> None:
        os.umask(0o022)
        network.create(folder)
        self.env = os.environ | {"KUBECONFIG": str(folder / "kubeconfig"), "HOME": str(folder)}
        self.api, stopping = control_plane.start(folder, cleanup), Event()
        for name in MACHINES:
            metadata = {"name": name, "labels": {"kubernetes.io/hostname": name}}
            capacity = {"cpu": "64", "memory": "64Gi", "pods": "110"}
            self.api.call("POST", "/api/v1/nodes", {"metadata": metadata, "status": {"capacity": capacity}})
        self.pods, config_maps, secrets, claims = (
            Cache(self.api, f"/api/v1/{kind}", stopping)
            for kind in ("pods", "configmaps", "secrets", "persistentvolumeclaims")
        )
        self.dns = network.Dns(Cache(self.api, "/apis/discovery.k8s.io/v1/endpointslices", stopping))
        self.sources = Sources(self.api, config_maps, secrets, claims, folder / "disks")
        self.machine = Machine(self.sources, self.pods, images, folder / "pods", stopping)
        # Every pod that has run, by UID and in the order of their start.
        self.started: dict[str, Pod] = {}
        self.kubelet = Thread(target=self.start_pods, daemon=True)
        self.kubelet.start()
        cleanup.callback(self.stop)

    def start_pods(self) -> None:
        while not self.machine.stopping.is_set():
            for claim in self.sources.claims.all():
                if not (self.sources.disks / claim["metadata"]["uid"]).exists():
                    self.sources.provision(claim)
            for pod in self.pods.all():
                if "nodeName" in pod["spec"] and pod["metadata"]["uid"] not in self.started:
                    self.started[pod["metadata"]["uid"]] = Pod(self.machine, pod)
            time.sleep(TICK_S)

    def stop(self) -> None:
        self.machine.stopping.set()
        self.kubelet.join(TIMEOUT_S)
        for pod in self.started.values():
            pod.thread.join(TIMEOUT_S)

    def run(self, *command: str | Path, stdin: str = "") -> str:
        """Runs a program such as kubectl or helm as the cluster's administrator, and returns its output."""
        done = subprocess.run(
            command, env=self.env, input=stdin, text=True, capture_output=True, timeout=2 * TIMEOUT_S, check=False
        )
        assert done.returncode == 0, f"{command} has failed: {done.stdout}{done.stderr}"
        return done.stdout

    def history(self, namespace: str = "", prefix: str = "") -> list[Pod]:
        """Returns the present and former pods whose names have this prefix, oldest first."""
        pods = list(self.started.values())
        return [pod for pod in pods if namespace in ("", pod.key[0]) and pod.key[1].startswith(prefix)]

    def describe(self) -> str:
        """Returns the state and the last log lines of each container, to explain a failure."""
        waiting = [pod for pod in self.pods.all() if "nodeName" not in pod["spec"]]
        lines = [f"--- {pod['metadata']['name']} is not scheduled: {pod.get('status')}" for pod in waiting]
        for pod in self.history():
            for container in pod.inits + pod.mains:
                lines.append(f"--- {container.log}: {container.starts} starts, {container.state}")
                lines += container.log.read_text().splitlines()[-12:] if container.starts else []
        return "\n".join(lines)
