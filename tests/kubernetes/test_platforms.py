"""The rules and accidents of a company's cluster: quotas, drained machines, a full volume and the OOM killer."""

import json
import os
import signal
import subprocess
import time
from contextlib import closing
from http.client import HTTPConnection
from pathlib import Path

from images import CHART, VERSION
from installation import NAMESPACE, NODES, WAIT, Release, visit
from standin.api import wait_until
from standin.cluster import MACHINES


def test_subchart_runs_under_a_quota_with_another_user_on_ipv6(release: Release, tmp_path: Path) -> None:
    release.cluster.dns.is_ipv6 = True
    release.kubectl("create", "namespace", NAMESPACE)
    release.kubectl("label", "namespace", NAMESPACE, "pod-security.kubernetes.io/enforce=restricted")
    release.kubectl("create", "quota", "memory", "--hard=requests.memory=8Gi,limits.memory=8Gi")
    ids = {"runAsUser": 1000680000, "runAsGroup": 0, "fsGroup": 1000680000}
    values = {
        "enabled": True,
        "ipv6": True,
        "minReadySeconds": 1,
        "resources": {"limits": {"memory": "1Gi"}},
        "podSecurityContext": ids | {"runAsNonRoot": True, "seccompProfile": {"type": "RuntimeDefault"}},
        "podLabels": {"team": "sre"},
        "image": {"pullPolicy": "Never"},
        "services": [{"name": "carts", "serviceAccounts": ["meshkit/carts"], "namespaces": [{"name": "carts"}]}],
    }
    dependency = {"name": "meshkit", "alias": "controlPlane", "version": VERSION, "condition": "controlPlane.enabled"}
    parent = {"apiVersion": "v2", "name": "platform", "version": "1.0.0", "dependencies": [dependency]}
    (tmp_path / "Chart.yaml").write_text(json.dumps(parent))
    (tmp_path / "values.yaml").write_text(json.dumps({"controlPlane": values}))
    release.cluster.run("helm", "package", CHART, "--destination", tmp_path / "charts")
    release.chart = tmp_path
    release.helm("install", *WAIT)
    for pod in release.pods().values():
        assert pod["metadata"]["labels"]["team"] == "sre"
        assert pod["spec"]["containers"][0]["imagePullPolicy"] == "Never"
    assert release.mesh("namespaces", "get", "carts")["elastic"]

    changed = json.dumps({"controlPlane": values}).replace('"carts"}', '"carts", "movesMax": 3, "rebalance": false}')
    (tmp_path / "values.yaml").write_text(changed)
    release.helm("upgrade", *WAIT)
    assert release.mesh("export")["namespaces"] == {"carts": {"service": "carts", "movesMax": 3, "rebalance": "off"}}


def test_draining_three_machines_in_turn_leaves_one_voter_on_each(release: Release) -> None:
    release.set_schedulable(False, *MACHINES[3:])
    release.install(*WAIT, "--set=backup.enabled=false")
    for machine in MACHINES[:3]:
        release.set_schedulable(False, machine)
        release.kubectl("drain", machine, "--delete-emptydir-data")
        wait_until("a voter waits for its machine", lambda: "anti-affinity" in str(release.nodes()))
        release.set_schedulable(True, machine)
        wait_until("all nodes are ready", lambda: release.ready_nodes() == set(NODES))
    assert sorted(pod["spec"]["nodeName"] for pod in release.nodes().values()) == MACHINES[:3]


def test_backups_go_on_when_their_volume_is_full_and_publish_their_time(release: Release) -> None:
    release.install(*WAIT, "--set=backup.every=1s,backup.keep=1000,backup.storage.size=256Ki")
    pod = release.pod("meshkit-backup")
    wait_until("the volume is full", lambda: "the volume is full" in pod.logs())
    full_at = time.time()

    def saved_at() -> int:
        with closing(HTTPConnection(pod.address, 9401, timeout=30)) as connection:
            connection.request("GET", "/metrics")
            return int(connection.getresponse().read().split(b"\nmeshkit_backup_saved_seconds ")[1].split()[0])

    wait_until("there is a newer backup", lambda: saved_at() > full_at + 2)
    release.upgrade("--set=backup.keep=2", *WAIT)
    wait_until(
        "two are left",
        lambda: release.pod("meshkit-backup").execute("backup", ["ls", "/backups"]).count(b".backup") == 2,
    )


def test_sentinel_reports_the_kill_of_a_whole_container(release: Release) -> None:
    release.install_with_visits("--set=backup.enabled=false")
    wait_until(
        "all pods own shards",
        lambda: len({shard["owner"] for shard in release.mesh("shards", "list", "--namespace=visits")["items"]}) == 3,
    )
    victim, other, _ = release.cluster.history("shop", "visits")
    pages = [str(page) for page in range(40)]
    # A kubelet waits 10 s and more before a restart, so the next agent cannot be the one that reports.
    victim.mains[0].restart_delay_s = 300
    victim.mains[0].send(signal.SIGKILL)
    began = time.monotonic()
    wait_until("the container has ended", lambda: not victim.mains[0].is_running())
    for page in pages:
        visit(other.address, page)
    print(f"all pages were served after {time.monotonic() - began:.2f} s")
    wait_until("the sentinel's report", lambda: "the mesh knows" in victim.sidecars[0].log.read_text())
    release.kubectl("-n", "shop", "delete", "pod", victim.key[1])
    assert victim.sidecars[0].has_succeeded()


def test_token_keys_admit_the_operators_own_tokens(release: Release, tmp_path: Path) -> None:
    for arguments in (
        "jwt-key --out jwt",
        "token --key jwt.key --mesh prod --subject admin --scope mesh.admin --out admin.jwt",
    ):
        command = [f"{os.environ['MESHKIT_BIN']}/meshkit-node", "certs", *arguments.split()]
        subprocess.run(command, cwd=tmp_path, check=True, capture_output=True)
    release.install(f"--set-file=tokenKeys={tmp_path}/jwt.pub", *WAIT)

    release.admin_token = (tmp_path / "admin.jwt").read_text().strip()
    release.mark("first")
    release.assert_one_mesh("first")
