"""The upgrade of an installation that the latest release's chart has made."""

import os
import subprocess
from pathlib import Path

import pytest
from images import CHART, EXAMPLES, ROOT, VERSION, node_image
from installation import WAIT, Release
from standin.cluster import MACHINES

RELEASED_VERSION = "0.5.0"
RELEASED_COMMIT = "c417f564"


def test_installation_of_the_last_release_upgrades_in_place_even_on_one_machine(
    release: Release, tmp_path: Path
) -> None:
    archive = subprocess.check_output(["git", "archive", RELEASED_COMMIT, "deploy"], cwd=ROOT)
    subprocess.run(["tar", "-x"], cwd=tmp_path, input=archive, check=True)
    release.cluster.machine.images[f"meshkit:{RELEASED_VERSION}"] = node_image(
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
