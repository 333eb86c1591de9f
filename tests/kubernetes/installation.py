"""An operator's steps with the chart, as deploy/helm/meshkit/README.md gives them, and the fixtures of all scenarios."""

import json
import ssl
from collections.abc import Generator, Iterator
from contextlib import ExitStack, closing, contextmanager
from functools import cached_property
from http.client import HTTPConnection, HTTPSConnection
from pathlib import Path
from typing import Any

import pytest
from images import CHART, EXAMPLES, ROOT, build_images
from standin.api import TIMEOUT_S, Resource, wait_until
from standin.cluster import MACHINES, Cluster, is_ready
from standin.pods import Pod

NAMESPACE = "meshkit"
WAIT = ("--wait", f"--timeout={TIMEOUT_S}s")
NODES = ("meshkit-1", "meshkit-2", "meshkit-3")
CLUSTER = pytest.StashKey[Cluster]()


def host(node: str) -> str:
    return f"{node}.meshkit.{NAMESPACE}.svc.cluster.local"


class Release:
    def __init__(self, cluster: Cluster) -> None:
        """Removes the namespaces of the previous scenario."""
        self.cluster = cluster
        cluster.machine.down.clear()
        cluster.dns.is_ipv6 = False
        self.chart = CHART
        self.set_schedulable(True, *MACHINES)
        self.kubectl("delete", "namespace", NAMESPACE, "shop", "--ignore-not-found", "--wait=false")
        for namespace in NAMESPACE, "shop":
            self.kubectl("-n", namespace, "delete", "pods", "--all", "--grace-period=0", "--force")
        self.kubectl("wait", "--for=delete", f"--timeout={TIMEOUT_S}s", "namespace", NAMESPACE, "shop")
        wait_until("all pods have ended", lambda: not any(pod.thread.is_alive() for pod in cluster.history()))
        cluster.started.clear()

    def kubectl(self, *arguments: str | Path, stdin: str = "") -> str:
        return self.cluster.run("kubectl", "-n", NAMESPACE, *arguments, stdin=stdin)

    def set_schedulable(self, is_schedulable: bool, *machines: str) -> None:
        """Uncordons or cordons machines. It also sets the taint, because the node lifecycle controller is off."""
        taints = [] if is_schedulable else [{"key": "node.kubernetes.io/unschedulable", "effect": "NoSchedule"}]
        patch = json.dumps({"spec": {"unschedulable": not is_schedulable, "taints": taints}})
        self.kubectl("patch", "node", *machines, "--type=merge", f"--patch={patch}")

    def helm(self, verb: str, *options: str | Path) -> str:
        return self.cluster.run("helm", verb, "meshkit", self.chart, "-n", NAMESPACE, *options)

    def install(self, *options: str | Path) -> None:
        self.helm("install", "--create-namespace", "--set=minReadySeconds=1", *options)

    def upgrade(self, *options: str | Path) -> None:
        self.helm("upgrade", "--reuse-values", *options)

    def uninstall(self) -> None:
        self.cluster.run("helm", "uninstall", "meshkit", "-n", NAMESPACE, *WAIT)
        wait_until("all pods are gone", lambda: not self.pods())

    def install_with_visits(self, *options: str) -> None:
        self.kubectl("create", "namespace", "shop")
        self.install(*WAIT, "-f", EXAMPLES / "services.yaml", *options)
        self.kubectl("-n", "shop", "create", "configmap", "visits", f"--from-file={ROOT}/samples/visits/server.js")
        self.start_example("visits")

    def start_example(self, name: str) -> None:
        self.kubectl("-n", "shop", "apply", "-f", EXAMPLES / f"{name}.yaml")
        self.kubectl("-n", "shop", "rollout", "status", f"deployment/{name}", f"--timeout={TIMEOUT_S}s")

    def wait_until_settled(self) -> None:
        """Waits until the controller reports that all nodes are ready and current."""
        self.kubectl("rollout", "status", "deployment/meshkit-controller", f"--timeout={TIMEOUT_S}s")

    def pods(self, prefix: str = "", namespace: str = NAMESPACE) -> dict[str, Resource]:
        pods = self.cluster.pods.objects.copy()
        return {name: pod for (space, name), pod in pods.items() if space == namespace and name.startswith(prefix)}

    def nodes(self) -> dict[str, Resource]:
        return {name: pod for name, pod in self.pods().items() if name.removeprefix("meshkit-").isdigit()}

    def ready_nodes(self) -> set[str]:
        return {name for name, pod in self.nodes().items() if is_ready(pod)}

    def node_uids(self) -> dict[str, str]:
        return {name: pod["metadata"]["uid"] for name, pod in self.nodes().items()}

    def pod(self, prefix: str) -> Pod:
        """Returns the newest pod whose name has this prefix."""
        return self.cluster.history(NAMESPACE, prefix)[-1]

    def foundings(self) -> int:
        """Returns the number of meshes that any pod of this scenario has founded."""
        return sum(pod.logs().count("the cluster is founded") for pod in self.cluster.history(NAMESPACE))

    def token(self, account: str, audience: str = "prod", namespace: str = NAMESPACE) -> str:
        return self.kubectl("-n", namespace, "create", "token", account, "--audience", audience).strip()

    @cached_property
    def admin_token(self) -> str:
        return self.token("meshkit-admin")

    def mesh(self, *arguments: str, node: str = "meshkit-1") -> Any:
        """Runs `mesh` in a node's container as the administrator, and returns its JSON output."""
        command = ["mesh", "--token-file", "-", "--json", "--request-timeout", "30s", *arguments]
        return json.loads(self.pod(node).execute("node", command, self.admin_token.encode()))

    def authorities(self) -> str:
        published = self.cluster.sources.config_maps.get(NAMESPACE, "meshkit-client")
        assert published
        return str(published["data"]["ca.crt"])

    def connect(self, name: str) -> HTTPSConnection:
        return HTTPSConnection(name, 7401, timeout=30, context=ssl.create_default_context(cadata=self.authorities()))

    def request(self, node: str, path: str, body: Resource | None = None, token: str = "") -> tuple[int, Any]:
        """Sends one request on a new connection, and never repeats it."""
        headers = {"Authorization": f"Bearer {token or self.admin_token}", "Content-Type": "application/json"}
        headers["Mesh-Route"] = "forward"
        with closing(self.connect(host(node))) as connection:
            connection.request("POST" if body else "GET", path, json.dumps(body) if body else None, headers)
            response = connection.getresponse()
            return response.status, json.load(response)

    def get(self, node: str, path: str) -> Any:
        status, body = self.request(node, path)
        assert status == 200, body
        return body

    def mark(self, name: str, node: str = "meshkit-1") -> None:
        """Writes a record, by which a scenario recognizes the mesh later."""
        self.mesh("peers", "register", name, "--endpoint", f"{name}.invalid:80", node=node)

    def marks(self, node: str) -> set[str]:
        """Returns the marks in this node's own state."""
        options = ["--consistency", "local", "--endpoints", f"https://{host(node)}:7401"]
        return {peer["id"] for peer in self.mesh(*options, "peers", "list", node=node).get("items", [])}

    def assert_one_mesh(self, mark: str) -> None:
        """Asserts that every node has the mark, and that only one mesh was ever founded."""
        wait_until("every node has the mark", lambda: all(mark in self.marks(node) for node in self.nodes()), 30)
        assert self.foundings() == 1

    def service_addresses(self, name: str) -> list[str]:
        return [pod["status"]["podIP"] for pod in self.pods(name, "shop").values() if is_ready(pod)]

    @contextmanager
    def counting_ready_nodes(self) -> Iterator[list[int]]:
        """Records the number of ready nodes after every change of any pod."""
        counts = [len(self.ready_nodes())]
        self.cluster.pods.observers.append(lambda: counts.append(len(self.ready_nodes())))
        try:
            yield counts
        finally:
            self.cluster.pods.observers.pop()


def visit(address: str, page: str) -> str:
    with closing(HTTPConnection(address, 8080, timeout=30)) as connection:
        connection.request("GET", f"/pages/{page}")
        response = connection.getresponse()
        text = response.read().decode()
    assert response.status == 200, text
    return text


@pytest.fixture(scope="session")
def cluster(tmp_path_factory: pytest.TempPathFactory, pytestconfig: pytest.Config) -> Iterator[Cluster]:
    with ExitStack() as cleanup:
        images = build_images(tmp_path_factory.mktemp("images"))
        pytestconfig.stash[CLUSTER] = Cluster(tmp_path_factory.mktemp("cluster"), images, cleanup)
        yield pytestconfig.stash[CLUSTER]


@pytest.fixture
def release(cluster: Cluster) -> Release:
    return Release(cluster)


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item: pytest.Item) -> Generator[None, pytest.TestReport, pytest.TestReport]:
    """Adds the containers' logs to a failure."""
    report = yield
    if report.failed and CLUSTER in item.config.stash:
        report.sections.append(("containers", item.config.stash[CLUSTER].describe()))
    return report
