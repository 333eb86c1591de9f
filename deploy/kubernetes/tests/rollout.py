"""Changes the nodes' image under Kubernetes' real API server and controllers, while a pod is unready.

No container runs: the test sets each pod's status, as a kubelet would. Run it with scripts/package/isolate.sh, with
etcd, kube-apiserver, kube-controller-manager and kubectl on PATH.
"""

import json
import os
import subprocess
import tempfile
from contextlib import ExitStack
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

from local_cluster import ROOT, TIMEOUT_S, wait_until

MANIFESTS = ROOT / "deploy/kubernetes"
SERVER = "https://127.0.0.1:6443"
ETCD = "etcd --data-dir=etcd --unsafe-no-fsync"
API_SERVER = f"""kube-apiserver --etcd-servers=http://127.0.0.1:2379 --bind-address=127.0.0.1
    --advertise-address=127.0.0.1 --endpoint-reconciler-type=none --cert-dir=certs --token-auth-file=tokens.csv
    --service-cluster-ip-range=10.0.0.0/24 --service-account-issuer={SERVER} --service-account-key-file=sa.key
    --service-account-signing-key-file=sa.key --disable-admission-plugins=ServiceAccount"""
CONTROLLERS = """kube-controller-manager --kubeconfig=kubeconfig --secure-port=0 --leader-elect=false
    --controllers=statefulset,disruption"""


def kubectl(*arguments: str, stdin: str = "") -> str:
    return subprocess.check_output(["kubectl", "-n", "meshkit", *arguments], input=stdin, text=True, timeout=TIMEOUT_S)


def start(processes: ExitStack, command: list[str], **variables: str) -> subprocess.Popen[bytes]:
    log = processes.enter_context(Path(f"{Path(command[0]).name}.log").open("w"))  # noqa: SIM115
    process = processes.enter_context(subprocess.Popen(command, stdout=log, stderr=log, env=os.environ | variables))
    processes.callback(process.kill)
    return process


def start_control_plane(processes: ExitStack) -> None:
    subprocess.run(["openssl", "genrsa", "-out", "sa.key", "2048"], check=True, capture_output=True)
    Path("tokens.csv").write_text("test,admin,1,system:masters\n")
    config = {
        "clusters": [{"name": "test", "cluster": {"server": SERVER, "certificate-authority": "certs/apiserver.crt"}}],
        "users": [{"name": "test", "user": {"token": "test"}}],
        "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}],
        "current-context": "test",
    }
    Path("kubeconfig").write_text(json.dumps(config))
    os.environ.update(KUBECONFIG=f"{Path.cwd()}/kubeconfig", HOME=str(Path.cwd()))
    for command in (ETCD, API_SERVER):
        start(processes, command.split())
    probe = ["kubectl", "get", "--raw", "/readyz"]
    wait_until(
        "the API server is ready", lambda: not subprocess.run(probe, capture_output=True, check=False).returncode
    )
    start(processes, CONTROLLERS.split())


def pods() -> dict[str, Any]:
    return {pod["metadata"]["name"]: pod for pod in json.loads(kubectl("get", "pods", "-o", "json"))["items"]}


def is_ready(pod: Any) -> bool:
    return any(found["type"] == "Ready" and found["status"] == "True" for found in pod["status"].get("conditions", []))


def image(pod: Any) -> str:
    return str(pod["spec"]["containers"][0]["image"])


def set_ready(name: str, ready: bool) -> None:
    now = datetime.now(UTC).strftime("%Y-%m-%dT%H:%M:%SZ")
    status = {"phase": "Running", "conditions": [{"type": "Ready", "status": str(ready), "lastTransitionTime": now}]}
    kubectl("patch", "pod", name, "--subresource=status", "-p", json.dumps({"status": status}))


def apply_nodes(tag: str, strategy: bool = True) -> None:
    """Applies nodes.yaml with another image, and waits until the controller has acted on it."""
    lines = (MANIFESTS / "nodes.yaml").read_text().replace("minReadySeconds: 30", "minReadySeconds: 1").splitlines()
    lines = [line + tag if "image:" in line else line for line in lines if strategy or "updateStrategy" not in line]
    kubectl("apply", "-f", "-", stdin="\n".join(lines))
    generation = kubectl("get", "statefulset/meshkit", "-o", "jsonpath={.metadata.generation}")
    kubectl("wait", f"--for=jsonpath={{.status.observedGeneration}}={generation}", "statefulset/meshkit")


def roll(processes: ExitStack, timeout: int, broken: str) -> int:
    """Runs roll.sh, and returns its exit code. New pods become ready, unless their name or image ends with `broken`."""
    script = start(processes, [str(MANIFESTS / "roll.sh")], ROLL_TIMEOUT=str(timeout))

    def has_ended() -> bool:
        current = pods()
        assert sum(map(is_ready, current.values())) >= 2, "the quorum is lost"
        for name, pod in current.items():
            if pod["status"]["phase"] == "Pending":
                set_ready(name, not name.endswith(broken) and not image(pod).endswith(broken))
        return script.poll() is not None

    wait_until("roll.sh has ended", has_ended)
    return script.returncode


def updated(tag: str) -> list[str]:
    return [name for name, pod in pods().items() if image(pod).endswith(tag)]


def main(processes: ExitStack) -> None:
    start_control_plane(processes)
    kubectl("apply", "-f", str(MANIFESTS / "config.yaml"))
    # The StatefulSet begins with Kubernetes' default strategy, as that of release 0.2.0 did.
    apply_nodes("-first", strategy=False)
    wait_until("there are three pods", lambda: len(pods()) == 3)
    for name in pods():
        set_ready(name, name != "meshkit-1")

    apply_nodes("-second")
    assert len(updated("-first")) == 3, "applying the manifest has stopped a pod"
    assert roll(processes, 5, broken="meshkit-1") == 1
    assert updated("-second") == ["meshkit-1"]
    print("ok: no ready pod stops while another is unready", flush=True)

    set_ready("meshkit-1", True)
    apply_nodes("-bad")
    assert roll(processes, 10, broken="-bad") == 1
    assert len(updated("-bad")) == 1
    print("ok: a bad image reaches one pod", flush=True)

    apply_nodes("-third")
    assert roll(processes, 60, broken="-bad") == 0
    assert len(updated("-third")) == 3
    print("ok: a good image reaches all pods", flush=True)


if __name__ == "__main__":
    if "MESHKIT_ISOLATED" not in os.environ:
        raise SystemExit("cannot use fixed ports outside a network namespace: use scripts/package/isolate.sh")
    with tempfile.TemporaryDirectory() as scratch, ExitStack() as stack:
        os.chdir(scratch)
        try:
            main(stack)
        except Exception:
            for path in sorted(Path().glob("*.log")):
                print(f"--- {path}", *path.read_text().splitlines()[-10:], sep="\n")
            raise
