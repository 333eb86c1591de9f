"""A stand-in for Kubernetes that runs pods as processes, each on a new loopback address.

Arguments, environment, volumes, probes and host names come from the manifests. Mount paths are rewritten to folders
in the current directory. Images, scheduling and security contexts are not simulated.
"""

import itertools
import os
import re
import shlex
import ssl
import subprocess
import time
from collections.abc import Callable
from http.client import HTTPConnection, HTTPException, HTTPSConnection
from pathlib import Path
from typing import Any

import yaml

ROOT = Path(__file__).resolve().parents[3]
ENTRYPOINTS = {
    "meshkit": ["meshkit-node"],
    "meshkit-cache": [f"{ROOT}/scripts/python.sh", f"{ROOT}/samples/cache/cache.py"],
}
TIMEOUT_S = 120
Resource = dict[str, Any]
Files = dict[str, str]


def wait_until(description: str, condition: Callable[[], bool]) -> None:
    deadline = time.monotonic() + TIMEOUT_S
    while not condition():
        if time.monotonic() > deadline:
            raise TimeoutError(f"timed out waiting until {description}")
        time.sleep(0.2)


class Pod:
    addresses = (f"127.0.1.{number}" for number in itertools.count(1))

    def __init__(self, workload: Resource, index: int, sources: dict[str, Files]) -> None:
        metadata, self.spec = workload["metadata"], workload["spec"]
        self.name = (metadata.get("generateName") or metadata["name"] + "-") + str(index)
        self.index, self.sources = index, sources
        self.labels = self.spec["template"].get("metadata", {}).get("labels", {})
        (self.container,) = self.spec["template"]["spec"]["containers"]
        self.log = Path(f"{self.name}.log")
        self.start()

    def start(self) -> None:
        self.ip = next(self.addresses)
        self.mount_volumes()
        fields = {
            "metadata.name": self.name,
            "metadata.labels['apps.kubernetes.io/pod-index']": str(self.index),
            "status.podIP": self.ip,
        }
        self.env = {name: os.environ[name] for name in ("PATH", "HOME", "MESHKIT_CACHE") if name in os.environ}
        for variable in self.container["env"]:
            value = variable.get("value") or fields[variable["valueFrom"]["fieldRef"]["fieldPath"]]
            self.env[variable["name"]] = self.expand(value)
        command = ENTRYPOINTS[self.container["image"].split(":")[0]] + list(map(self.expand, self.container["args"]))
        with self.log.open("w") as log:
            self.process = subprocess.Popen(command, env=self.env, stdout=log, stderr=log)

    def mount_volumes(self) -> None:
        volumes = {volume["name"]: volume for volume in self.spec["template"]["spec"]["volumes"]}
        for template in self.spec.get("volumeClaimTemplates", []):
            name = template["metadata"]["name"]
            volumes[name] = {"persistentVolumeClaim": {"claimName": f"{name}-{self.name}"}}
        for mount in self.container["volumeMounts"]:
            target = Path(self.localize(mount["mountPath"]))
            target.parent.mkdir(parents=True, exist_ok=True)
            match volumes[mount["name"]]:
                case {"persistentVolumeClaim": {"claimName": claim}}:
                    Path(claim, "lost+found").mkdir(parents=True, exist_ok=True)
                    target.unlink(missing_ok=True)
                    target.symlink_to(Path(claim).resolve())
                case {"configMap": {"name": name}}:
                    self.write_files(target, self.sources[f"configmap/{name}"], 0o644)
                case {"secret": {"secretName": name, "defaultMode": mode}}:
                    self.write_files(target, self.sources[f"secret/{name}"], mode)
                case {"emptyDir": _}:
                    target.mkdir(exist_ok=True)
                case volume:
                    raise NotImplementedError(volume)

    def write_files(self, folder: Path, files: Files, mode: int) -> None:
        folder.mkdir(exist_ok=True)
        for name, text in files.items():
            (folder / name).write_text(self.localize(text))
            (folder / name).chmod(mode)

    def localize(self, text: str) -> str:
        """Moves absolute paths into the pod's folder, and replaces the wildcard address with the pod's."""
        return re.sub(r'(^|")/', lambda found: f"{found[1]}{Path.cwd()}/{self.name}/", text).replace("0.0.0.0", self.ip)

    def expand(self, text: str) -> str:
        return re.sub(r"\$\((\w+)\)", lambda found: self.env[found[1]], self.localize(text))

    def passes(self, probe: str) -> bool:
        """Runs a probe as the kubelet does: by address, with no credential and no certificate check."""
        assert self.process.poll() is None, f"{self.name} has exited"
        get = self.container[probe]["httpGet"]
        (port,) = (port["containerPort"] for port in self.container["ports"] if port["name"] == get["port"])
        connection = HTTPConnection(self.ip, port, timeout=30)
        if get.get("scheme") == "HTTPS":
            connection = HTTPSConnection(self.ip, port, timeout=30, context=ssl._create_unverified_context())
        try:
            connection.request("GET", get["path"])
            return connection.getresponse().status == 200
        except (OSError, HTTPException):
            return False
        finally:
            connection.close()

    def wait_for(self, probe: str) -> None:
        wait_until(f"{self.name} passes its {probe}", lambda: self.passes(probe))

    def execute(self, command: list[str], stdin: str) -> str:
        text = Path(stdin).read_text()
        env = self.env | {"MESH_TIMEOUT": "60s"}
        return subprocess.check_output(command, env=env, input=text, text=True, timeout=TIMEOUT_S)

    def stop(self) -> None:
        self.process.terminate()
        self.wait_for_success()

    def wait_for_success(self) -> None:
        assert self.process.wait(TIMEOUT_S) == 0, f"{self.name} has failed"


class Cluster:
    def __init__(self) -> None:
        if "MESHKIT_ISOLATED" not in os.environ:
            raise SystemExit("cannot replace /etc/hosts outside a mount namespace: use scripts/package/isolate.sh")
        self.pods: dict[str, Pod] = {}
        self.services: list[Resource] = []
        self.sources: dict[str, Files] = {}
        self.publish_names()
        subprocess.run(["mount", "--bind", "hosts", "/etc/hosts"], check=True)

    def publish_names(self) -> None:
        """Publishes the DNS names that pods have before they are ready."""
        lines = []
        for service, pod in itertools.product(self.services, self.pods.values()):
            name, namespace, spec = service["metadata"]["name"], service["metadata"]["namespace"], service["spec"]
            selected = pod.spec.get("serviceName") == name and spec["selector"].items() <= pod.labels.items()
            if selected and spec.get("clusterIP") == "None" and spec.get("publishNotReadyAddresses"):
                lines.append(f"{pod.ip} {pod.name}.{name}.{namespace}.svc.cluster.local\n")
        Path("hosts").write_text("".join(lines))

    def restart(self, *pods: Pod) -> None:
        for pod in pods:
            pod.start()
        self.publish_names()

    def select(self, app: str) -> list[Pod]:
        pods = [pod for pod in self.pods.values() if pod.labels.get("app") == app]
        assert pods, f"no pod has the label app={app}"
        return pods

    def wait_until_ready(self, app: str) -> None:
        for pod in self.select(app):
            pod.wait_for("readinessProbe")

    def create(self, resource: Resource) -> None:
        match resource:
            case {"kind": "ConfigMap", "metadata": {"name": name}, "data": files}:
                self.sources[f"configmap/{name}"] = files
            case {"kind": "Service"}:
                self.services.append(resource)
            case {"kind": "Job" | "StatefulSet" | "Deployment" as kind, "spec": spec}:
                first = spec.get("ordinals", {}).get("start", 0)
                for index in range(first, first + spec.get("replicas", 1)):
                    pod = Pod(resource, index, self.sources)
                    self.pods[pod.name] = pod
                    self.publish_names()
                    if kind == "StatefulSet" and spec.get("podManagementPolicy") != "Parallel":
                        pod.wait_for("readinessProbe")

    def kubectl(self, arguments: str) -> None:
        match shlex.split(arguments):
            case ["apply" | "create", "-f", file]:
                for resource in yaml.safe_load_all((ROOT / "deploy/kubernetes" / file).read_text()):
                    self.create(resource)
            case ["create", "secret", "generic", name, *options]:
                paths = [Path(option.removeprefix("--from-file=")) for option in options]
                files = [entry for path in paths for entry in (path.iterdir() if path.is_dir() else [path])]
                self.sources[f"secret/{name}"] = {entry.name: entry.read_text() for entry in files}
            case ["wait", "--for=condition=complete", _, "job", "-l", label]:
                for pod in self.select(label.removeprefix("app=")):
                    pod.wait_for_success()
            case ["rollout", "status", workload] if workload.startswith("deployment/"):
                self.wait_until_ready(workload.split("/")[1])
            case ["wait", "--for=jsonpath={.status.readyReplicas}=3", _, workload]:
                self.wait_until_ready(workload.split("/")[1])
            case ["exec", "-i", name, "--", *command, "<", stdin]:
                self.pods[name].execute(command, stdin)
            case _:
                raise NotImplementedError(arguments)
