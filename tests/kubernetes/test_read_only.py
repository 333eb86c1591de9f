"""Read-only nodes, which the controller adds to the cluster and removes from it."""

from installation import NAMESPACE, WAIT, Release
from standin.api import wait_until


def read_only_nodes(release: Release) -> list[int]:
    members = release.mesh("members", "list")["items"]
    assert [node["id"] for node in members if node["voter"]] == [1, 2, 3]
    return [node["id"] for node in members if node["readOnly"]]


def test_read_only_nodes_are_added_and_removed_without_replacing_a_voter(release: Release) -> None:
    release.install(*WAIT, "--set=readOnly.count=0")
    release.mark("before")
    voters = release.node_uids()

    release.upgrade("--set=readOnly.count=2", *WAIT)
    assert read_only_nodes(release) == [101, 102]
    address = "https://meshkit-read-only-102.meshkit-read-only.meshkit.svc.cluster.local:7401"
    local = ["--consistency", "local", "--endpoints", address]
    status = release.mesh(*local, "status")
    assert (status["answeredBy"], status["warnings"]) == (102, [])
    assert [peer["id"] for peer in release.mesh(*local, "peers", "list")["items"]] == ["before"]

    release.upgrade("--set=readOnly.count=1", *WAIT)
    assert read_only_nodes(release) == [101]
    wait_until("the volume of node 102 is deleted", lambda: "-102" not in release.kubectl("get", "pvc", "-o", "name"))

    release.upgrade("--set=readOnly.count=2")
    advice = "Set `readOnly.firstId` to 103"
    wait_until("the controller refuses the removed id", lambda: advice in release.pod("meshkit-controller").logs())
    release.upgrade("--set=readOnly.firstId=103", *WAIT)
    assert read_only_nodes(release) == [103, 104]
    pods = release.cluster.history(NAMESPACE, "meshkit-read-only")
    assert not [pod.key for pod in pods if ".crt: No such file" in pod.logs()], "a pod started without its certificate"

    release.upgrade("--set=readOnly.count=0", *WAIT)
    assert read_only_nodes(release) == []
    assert release.node_uids() == voters
