"""Lost volumes, a removed release, and restoring a backup. None of them may lead to a second mesh."""

import base64
import subprocess
from pathlib import Path

from installation import NAMESPACE, NODES, WAIT, Release
from standin.api import stays_true, wait_until

# A first installation founds its mesh in less time.
OBSERVATION_S = 20


def lose_volumes(release: Release, *nodes: str) -> None:
    """Deletes the nodes' claims and pods, and waits until new pods run on new volumes."""
    disks = {node: release.pod(node).volumes.paths["data"] for node in nodes}
    release.kubectl("delete", *(f"pvc/data-{node}" for node in nodes), "--wait=false")
    # kubectl can wait for ever if a pod of the same name is created meanwhile (kubernetes/kubernetes#135562).
    release.kubectl("delete", "pod", *nodes, "--grace-period=1", "--wait=false")
    wait_until(
        "the pods have new volumes",
        lambda: all(release.pod(node).volumes.paths.get("data", disk) != disk for node, disk in disks.items()),
    )


def assert_nothing_is_founded(release: Release) -> None:
    wait_until("all nodes run", lambda: [pod["status"]["phase"] for pod in release.nodes().values()] == ["Running"] * 3)
    stays_true("no node is ready", lambda: not release.ready_nodes(), OBSERVATION_S)
    assert release.foundings() == 1


def test_node_with_a_lost_volume_is_rebuilt(release: Release) -> None:
    release.install(*WAIT)
    release.mark("before")
    for node in "meshkit-3", "meshkit-1":
        lose_volumes(release, node)
        wait_until("all nodes are ready", lambda: release.ready_nodes() == set(NODES))
        release.assert_one_mesh("before")


def test_founder_with_a_lost_volume_and_marker_waits_for_the_others(release: Release) -> None:
    release.install(*WAIT)
    release.mark("before")
    release.cluster.machine.down.update((NAMESPACE, node) for node in NODES[1:])
    wait_until("the quorum is lost", lambda: not release.ready_nodes())
    release.kubectl("delete", "configmap", "meshkit-founding")
    lose_volumes(release, "meshkit-1")
    stays_true("no node is ready", lambda: not release.ready_nodes(), OBSERVATION_S)
    release.cluster.machine.down.clear()
    wait_until("all nodes are ready", lambda: release.ready_nodes() == set(NODES))
    release.assert_one_mesh("before")
    marker = ["get", "configmap", "meshkit-founding", "--ignore-not-found", "-o", "jsonpath={.data.founded}"]
    wait_until("the controller has written the marker again", lambda: release.kubectl(*marker) == "prod/main")


def test_losing_all_volumes_founds_no_second_mesh(release: Release) -> None:
    release.install(*WAIT)
    lose_volumes(release, *NODES)
    assert_nothing_is_founded(release)


def test_installing_again_founds_no_second_mesh(release: Release) -> None:
    release.install(*WAIT)
    release.mark("before")
    authority = release.authorities()
    release.uninstall()
    release.install(*WAIT)
    # The ServiceAccount is a new one.
    del release.admin_token
    release.assert_one_mesh("before")
    assert release.authorities() == authority

    release.uninstall()
    assert release.kubectl("delete", "pvc", "-l", "app=meshkit").count("deleted") == 3
    release.install()
    assert_nothing_is_founded(release)


def test_scheduled_backup_is_restored(release: Release, tmp_path: Path) -> None:
    release.install(*WAIT, "--set=backup.every=10s", "--set=backup.keep=2")
    pod = release.pod("meshkit-backup")

    def backups() -> set[str]:
        return {name for name in pod.execute("backup", ["ls", "/backups"]).decode().split() if name.endswith(".age")}

    release.mark("saved")
    epoch, older = int(release.mesh("status")["epoch"]), wait_until("there is a backup", backups)
    wait_until("two newer backups have replaced all others", lambda: len(now := backups()) == 2 and not now & older)
    encrypted = pod.execute("backup", ["cat", "/backups/latest"])
    assert b".jsonl.gz.age" in pod.execute("backup", ["tar", "-C", "/backups", "-c", "audit"])

    key = tmp_path / "backup.key"
    stored = release.kubectl("get", "secret", "meshkit-backup-key", "-o", r"jsonpath={.data.backup\.key}")
    key.write_bytes(base64.b64decode(stored))
    backup = subprocess.check_output(["age", "--decrypt", "--identity", key], input=encrypted, timeout=60)
    release.mark("lost")

    release.uninstall()
    assert release.kubectl("delete", "pvc", "-l", "app=meshkit").count("deleted") == 3
    release.install("--set=cluster=second", "--set=restore=true")
    wait_until("node 1 waits for a backup", lambda: release.pod("meshkit-1").inits[0].is_running())
    restore = "meshkit-node restore --config /etc/meshkit/node.toml --backup - --confirm second --longest-lease 10s"
    release.pod("meshkit-1").execute("prepare", restore.split(), backup)
    release.wait_until_settled()
    del release.admin_token
    release.assert_one_mesh("saved")
    assert "lost" not in release.marks("meshkit-2")
    status = release.mesh("status")
    assert status["cluster"] == "second"
    assert int(status["epoch"]) > epoch
