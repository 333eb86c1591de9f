"""A second region and a witness, as three releases with the values of the examples."""

import json
import os
import subprocess
from contextlib import closing
from pathlib import Path

import pytest
from images import CHART, EXAMPLES
from installation import NAMESPACE, WAIT, Release
from standin.api import wait_until

DOMAIN = f"{NAMESPACE}.svc.cluster.local"
WITNESS = f"--set=regions.witness=third-witness.{DOMAIN}:7400"
# This cluster has no load balancers.
LOCAL = "--set=regions.serviceType=ClusterIP"


def install(release: Release, name: str, example: str, *options: str) -> None:
    values = ["-f", str(EXAMPLES / f"{example}.yaml"), LOCAL, "--set=minReadySeconds=1"]
    release.cluster.run("helm", "install", name, CHART, "-n", NAMESPACE, *values, *options)


def api_host(name: str) -> str:
    return f'--set-json=regions.apiHost="{name}-api-{{n}}.{DOMAIN}"'


@pytest.mark.parametrize("is_running", [False, True])
def test_values_add_a_region_that_takes_over(release: Release, tmp_path: Path, is_running: bool) -> None:
    program = Path(os.environ["MESHKIT_BIN"], "meshkit-node")
    subprocess.run([program, "certs", "ca", "--mesh=prod", "--out", tmp_path / "ca"], check=True)
    release.kubectl("create", "namespace", NAMESPACE)
    release.kubectl("create", "secret", "generic", "mesh-ca", f"--from-file={tmp_path}")
    regions = ["--set=regions.witness=", "--set-json=regions.passives=[]"] if is_running else [WITNESS]
    install(release, "meshkit", "us-east", api_host("meshkit"), *regions, *WAIT)
    release.mark("before")
    if is_running:
        release.upgrade(WITNESS, "--set=regions.passives={eu-west}", *WAIT)
    install(release, "third", "witness", WITNESS, *WAIT)
    follow = ",".join(f"meshkit-api-{node}.{DOMAIN}:7401" for node in (1, 2, 3))
    admin = f"--set=grants[0].serviceAccount={NAMESPACE}/meshkit-admin,grants[0].scopes={{mesh.admin}}"
    install(release, "west", "eu-west", api_host("west"), f"--set=regions.follow={{{follow}}}", admin, *WAIT)

    def state() -> str:
        with closing(release.connect(f"west-api-1.{DOMAIN}")) as connection:
            connection.request("GET", "/meshkit/replication", None, {"Authorization": f"Bearer {release.admin_token}"})
            return str(json.load(connection.getresponse()).get("autoFailover", {}).get("state"))

    release.mesh("config", "set", "replication.auto_failover=10s", "--reason=test", "--yes")
    wait_until("automatic failover is armed", lambda: state() == "armed")
    release.cluster.run("helm", "uninstall", "meshkit", "-n", NAMESPACE, *WAIT)
    wait_until("eu-west has taken over", lambda: state() == "used")
    release.mark("after", node="west-1")
    assert [peer["id"] for peer in release.mesh("peers", "list", node="west-1")["items"]] == ["after", "before"]
