"""Starts the real etcd, API server, controller manager and scheduler."""

import json
import secrets
import subprocess
from contextlib import ExitStack
from pathlib import Path

from .api import ADDRESS, Api, StaleError, wait_until

ETCD = "etcd --data-dir=etcd --unsafe-no-fsync"
API_SERVER = f"""kube-apiserver --etcd-servers=http://127.0.0.1:2379 --bind-address={ADDRESS} --secure-port=443
    --advertise-address={ADDRESS} --endpoint-reconciler-type=none --cert-dir=certs --token-auth-file=tokens.csv
    --authorization-mode=RBAC --service-cluster-ip-range=10.96.0.0/16 --enable-priority-and-fairness=false
    --service-account-issuer=https://kubernetes.default.svc.cluster.local --service-account-key-file=sa.key
    --service-account-signing-key-file=sa.key --disable-admission-plugins=TaintNodesByCondition"""
# The stand-in's machines send no heartbeats, so the node lifecycle controller would evict their pods.
CONTROLLERS = """kube-controller-manager --kubeconfig=kubeconfig --secure-port=0 --leader-elect=false
    --root-ca-file=certs/apiserver.crt --controllers=*,-node-lifecycle-controller --kube-api-qps=200"""
# The scheduler can miss that a claim was bound (kubernetes/kubernetes#93552). By default it looks again after 5 minutes.
SCHEDULER = """kube-scheduler --kubeconfig=kubeconfig --secure-port=0 --leader-elect=false
    --pod-max-in-unschedulable-pods-duration=5s"""


def start(folder: Path, cleanup: ExitStack) -> Api:
    """Writes an administrator's `kubeconfig` into the folder, and returns when the API server is ready."""
    subprocess.run(["openssl", "genrsa", "-out", "sa.key", "2048"], cwd=folder, check=True, capture_output=True)
    token, ca_file = secrets.token_hex(), folder / "certs/apiserver.crt"
    (folder / "tokens.csv").write_text(f"{token},admin,1,system:masters\n")
    server = {"server": f"https://{ADDRESS}", "certificate-authority": str(ca_file)}
    config = {
        "clusters": [{"name": "test", "cluster": server}],
        "users": [{"name": "test", "user": {"token": token}}],
        "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}],
        "current-context": "test",
    }
    (folder / "kubeconfig").touch(0o600)
    (folder / "kubeconfig").write_text(json.dumps(config))

    def spawn(command: str) -> subprocess.Popen[bytes]:
        with (folder / f"{command.split()[0]}.log").open("w") as log:
            process = cleanup.enter_context(subprocess.Popen(command.split(), cwd=folder, stdout=log, stderr=log))
        cleanup.callback(process.kill)
        return process

    def connect() -> Api | None:
        assert server_process.poll() is None, (folder / "kube-apiserver.log").read_text()[-2000:]
        try:
            api = Api(ca_file, token)
            # The API server creates this Service after it has become ready.
            api.call("GET", "/api/v1/namespaces/default/services/kubernetes")
        except (OSError, StaleError):
            return None
        return api

    spawn(ETCD)
    server_process = spawn(API_SERVER)
    api = wait_until("the API server is ready", connect)
    spawn(CONTROLLERS)
    spawn(SCHEDULER)
    return api
