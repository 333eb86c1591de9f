"""Meshes that earlier releases have founded, and changes that a running mesh cannot take."""

import os
import subprocess
from pathlib import Path

import pytest
from images import CHART, EXAMPLES, ROOT, VERSION, node_image
from installation import NODES, WAIT, Release, host
from standin.api import TIMEOUT_S, wait_until
from standin.cluster import MACHINES

RELEASE_0_2_0 = "af78603"
RELEASE_0_4_0 = "0135757f"


def start_from_released_manifests(release: Release, keys: Path) -> None:
    """Follows that release's instructions, with today's image."""

    def certs(arguments: str) -> None:
        command = [f"{os.environ['MESHKIT_BIN']}/meshkit-node", "certs", *arguments.split()]
        subprocess.run(command, cwd=keys, check=True, capture_output=True)

    def create(verb: str, name: str) -> None:
        command = ["git", "show", f"{RELEASE_0_2_0}:deploy/kubernetes/{name}.yaml"]
        manifest = subprocess.check_output(command, cwd=ROOT, text=True)
        release.kubectl(verb, "-f", "-", stdin=manifest.replace("meshkit:0.2.0", f"meshkit:{VERSION}"))

    (keys / "nodes").mkdir()
    certs("ca --mesh prod --out ca")
    certs("jwt-key --out jwt")
    certs("token --key jwt.key --mesh prod --subject admin --scope mesh.admin --out admin.jwt")
    signer = "--ca ca.crt --ca-key ca.key --mesh prod --cluster main"
    for number, node in enumerate(NODES, 1):
        certs(f"node {signer} --node {number} --host {host(node)} --out nodes/node-{number}")
    create("apply", "config")
    files = [f"--from-file={keys / name}" for name in ("ca.crt", "jwt.pub", "nodes")]
    release.kubectl("create", "secret", "generic", "meshkit", *files)
    create("create", "init")
    release.kubectl("wait", "--for=condition=complete", f"--timeout={TIMEOUT_S}s", "job", "-l", "app=meshkit-init")
    create("apply", "nodes")
    wait_until("all nodes are ready", lambda: release.ready_nodes() == set(NODES))


def test_chart_takes_over_a_mesh_of_the_released_manifests(release: Release, tmp_path: Path) -> None:
    start_from_released_manifests(release, tmp_path)
    release.admin_token = (tmp_path / "admin.jwt").read_text().strip()
    context = ["--endpoints", f"https://{host(NODES[0])}:7401", "--ca", "/run/meshkit/ca.crt"]
    release.mesh(*context, "peers", "register", "before", "--endpoint", "10.0.0.1:80")
    before = release.node_uids()
    with release.counting_ready_nodes() as counts:
        files = [f"--from-file={tmp_path / name}" for name in ("ca.crt", "ca.key")]
        release.kubectl("create", "secret", "generic", "meshkit-ca", *files)
        release.kubectl("delete", "statefulset", "meshkit", "--cascade=orphan")
        release.install("--take-ownership", f"--set-file=tokenKeys={tmp_path}/jwt.pub", *WAIT)
    assert min(counts) == 2
    assert not set(before.values()) & set(release.node_uids().values())
    assert release.kubectl("get", "configmap", "meshkit-founding", "-o", "jsonpath={.data.founded}") == "prod/main"
    release.assert_one_mesh("before")


def test_installation_of_the_last_release_upgrades_in_place_even_on_one_machine(
    release: Release, tmp_path: Path
) -> None:
    archive = subprocess.check_output(["git", "archive", RELEASE_0_4_0, "deploy"], cwd=ROOT)
    subprocess.run(["tar", "-x"], cwd=tmp_path, input=archive, check=True)
    release.cluster.machine.images["meshkit:0.4.0"] = node_image(
        tmp_path / "usr", Path(os.environ["MESHKIT_BIN"], "released")
    )
    release.chart = tmp_path / CHART.relative_to(ROOT)
    release.kubectl("create", "namespace", "shop")
    release.install(
        *WAIT,
        "--set=oneVoterPerMachine=false",
        "-f",
        EXAMPLES / "services.yaml",
        f'--set-json=nodeSelector={{"kubernetes.io/hostname": "{MACHINES[0]}"}}',
    )
    release.mark("before")
    release.mesh("namespaces", "policy", "orders", "--approvals", "operator")

    release.chart = CHART
    with pytest.raises(AssertionError, match="cannot change `name`"):
        release.upgrade("--set=name=mesh")
    with release.counting_ready_nodes() as counts:
        release.upgrade(*WAIT)
    assert min(counts) == 2
    assert {pod["spec"]["containers"][0]["image"] for pod in release.nodes().values()} == {f"meshkit:{VERSION}"}
    release.assert_one_mesh("before")
    assert release.mesh("export")["namespaces"]["orders"] == {
        "service": "orders",
        "shards": 64,
        "approvals": "operator",
    }
    assert f"share the machine {MACHINES[0]}" in release.pod("meshkit-controller").logs()


def test_change_of_a_fixed_value_is_refused_before_anything_changes(release: Release) -> None:
    release.install("--set=name=mesh,storage.size=1.5Gi")
    with pytest.raises(AssertionError, match='cannot change `name` from "mesh" to "meshkit"'):
        release.helm("upgrade", "--set=storage.size=1.5Gi")
    changes = "size=5 mesh=lab cluster=other domain=example.com regions.apiHost=n{n}.example.com storage.size=1Ti"
    for change in [*changes.split(), "storage.className=fast", "backup.storage.className=fast"]:
        with pytest.raises(AssertionError, match=f"cannot change `{change.split('=')[0]}`"):
            release.upgrade(f"--set={change}")
    assert len(release.kubectl("get", "secrets", "-l", "owner=helm", "-o", "name").split()) == 1
    release.upgrade("--set=storage.size=1536Mi")
    # Argo CD renders without a cluster, and applies this object first.
    with pytest.raises(AssertionError, match="immutable"):
        release.kubectl("apply", "-f", "-", stdin=release.helm("template", "--show-only=templates/fixed.yaml"))
