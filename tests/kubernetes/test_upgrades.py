"""Changes of a running release: rollouts, new certificates, manifests that are applied again, and refused values."""

import ssl
from contextlib import closing

import pytest
from images import EXAMPLES, ROOT
from installation import NAMESPACE, NODES, WAIT, Release, host, visit
from standin.api import stays_true, wait_until
from traffic import without_failure

# Several rounds of the controller, in which it could do harm.
OBSERVATION_S = 20


def nodes_with_image(release: Release, tag: str) -> set[str]:
    return {name for name, pod in release.nodes().items() if pod["spec"]["containers"][0]["image"].endswith(tag)}


def test_rollout_with_one_node_down_keeps_the_quorum(release: Release) -> None:
    release.install(*WAIT)
    before = release.node_uids()
    # Kubernetes' own rolling update would begin with node 3.
    release.cluster.machine.down.add((NAMESPACE, "meshkit-1"))
    wait_until("node 1 is down", lambda: release.ready_nodes() == {"meshkit-2", "meshkit-3"})
    with release.counting_ready_nodes() as counts:
        with without_failure(lambda number: release.mark(f"p{number}", node="meshkit-2")):
            release.upgrade("--set=image.tag=next")
            wait_until("node 1 is replaced", lambda: nodes_with_image(release, ":next"))
            stays_true(
                "only node 1 is replaced", lambda: nodes_with_image(release, ":next") == {NODES[0]}, OBSERVATION_S
            )
        release.cluster.machine.down.clear()
        release.wait_until_settled()
    assert min(counts) == 2
    assert nodes_with_image(release, ":next") == set(NODES)
    assert not set(before.values()) & set(release.node_uids().values())
    release.assert_one_mesh("p0")


def test_missing_image_stops_no_node_and_a_bad_setting_one_until_the_rollback(release: Release) -> None:
    release.install(*WAIT)
    release.mark("before")
    before = release.node_uids()
    with release.counting_ready_nodes() as counts:
        # The controller has the same image, so it cannot start either.
        release.upgrade("--set=image.tag=missing")
        wait_until("the controller cannot pull", lambda: "ErrImagePull" in str(release.pods("meshkit-controller")))
        assert release.node_uids() == before
        release.cluster.run("helm", "rollback", "meshkit", "-n", NAMESPACE, *WAIT)
        release.upgrade("--set=config.raft.unknown_key=1")
        wait_until("a node refuses the setting", lambda: "unknown_key" in release.pod("meshkit-3").logs())
        stays_true("the others serve", lambda: release.ready_nodes() == set(NODES[:2]), OBSERVATION_S)
    assert min(counts) == 2
    # A second node that is down for a while must not get the bad setting.
    release.cluster.machine.down.add((NAMESPACE, NODES[1]))
    stays_true(
        "the others stay", lambda: all(release.node_uids()[node] == before[node] for node in NODES[:2]), OBSERVATION_S
    )
    release.cluster.machine.down.clear()
    wait_until("the others serve again", lambda: release.ready_nodes() == set(NODES[:2]))
    with release.counting_ready_nodes() as counts:
        release.cluster.run("helm", "rollback", "meshkit", "-n", NAMESPACE, *WAIT)
    assert min(counts) == 2
    assert release.ready_nodes() == set(NODES)
    release.assert_one_mesh("before")


def served_certificates(release: Release) -> set[bytes]:
    served = set()
    for node in NODES:
        with closing(release.connect(host(node))) as connection:
            connection.connect()
            assert isinstance(connection.sock, ssl.SSLSocket)
            served.add(connection.sock.getpeercert(binary_form=True) or b"")
    return served


def test_certificates_and_authority_are_renewed_under_load_without_a_failed_request(release: Release) -> None:
    release.install_with_visits("--set=certificates.authority.overlap=15s")
    addresses, pods = release.service_addresses("visits"), release.node_uids()
    first, authority = served_certificates(release), release.authorities()

    def write(number: int) -> None:
        status, body = release.request(
            NODES[number % 3], "/meshkit/peers", {"id": f"p{number}", "endpoints": [f"p{number}.invalid:80"]}
        )
        assert status < 300, body

    with without_failure(lambda number: visit(addresses[number % len(addresses)], str(number))):
        with without_failure(write):
            release.kubectl("annotate", "secret", "-l", "meshkit/certificate=leaf", "meshkit/renew=now")
            wait_until("all nodes serve new certificates", lambda: not served_certificates(release) & first)
            second = served_certificates(release)
            release.kubectl("annotate", "secret", "meshkit-ca", "meshkit/renew=now")
            wait_until("the old authority is dropped", lambda: authority.strip() not in release.authorities())
            assert not served_certificates(release) & second
        assert release.node_uids() == pods
        assert not any(container.starts > 1 for pod in release.cluster.history() for container in pod.mains)
        # Open connections outlive their certificates. The rollout forces nodes and agents to make new ones.
        release.upgrade("--set=podAnnotations.restart=once", *WAIT)
        assert not set(pods.values()) & set(release.node_uids().values())
        stays_true("the agents are ready", lambda: release.service_addresses("visits") == addresses, OBSERVATION_S)
    release.assert_one_mesh("p0")


def test_upgrade_adds_a_service_on_the_python_sdk_to_five_nodes(release: Release) -> None:
    release.install(*WAIT, "--set=size=5")
    release.kubectl("create", "namespace", "shop")
    with release.counting_ready_nodes() as counts:
        release.upgrade("-f", EXAMPLES / "services.yaml", *WAIT)
    assert (min(counts), counts[-1]) == (4, 5)
    release.start_example("orders")
    names = release.pods("orders", "shop")

    def is_owned() -> bool:
        located = str(release.mesh("shards", "locate", "orders", "customer-17"))
        return any(name in located and f"{pod['status']['podIP']}:8080" in located for name, pod in names.items())

    wait_until("a pod owns the key under its name and address", is_owned)


def test_applying_the_plain_manifests_again_changes_nothing(release: Release) -> None:
    def apply() -> None:
        release.kubectl("apply", "--server-side", "-f", ROOT / "deploy/kubernetes/meshkit.yaml")
        release.wait_until_settled()

    def versions() -> str:
        columns = "custom-columns=:.metadata.name,:.metadata.uid,:.metadata.generation,:.data"
        return release.kubectl("get", "secrets,configmaps,statefulsets,deployments,pods,pvc", "-o", columns)

    apply()
    release.mark("before")
    before = versions()
    with release.counting_ready_nodes() as counts:
        apply()
        stays_true("nothing has changed", lambda: versions() == before, OBSERVATION_S, pause_s=4)
    assert min(counts) == 3
    release.assert_one_mesh("before")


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
