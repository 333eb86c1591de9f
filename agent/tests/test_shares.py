"""The mesh shows the shares of requests that clients saw fail, and warns of those that are high and last."""

import socket
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager, suppress
from itertools import count
from pathlib import Path
from ssl import create_default_context
from urllib.error import HTTPError
from urllib.request import Request, urlopen

import pytest
from agents import HOST, Agent, Service, free_port, request
from calls import connect
from devmesh import PATIENCE, PROGRAMS, DevMesh, run, wait_for
from meshkit import v1

REQUESTS_PER_SECOND = 20
# The status must show an incident within this time.
NOTICE_S = 10


@pytest.fixture
def service(tmp_path: Path) -> Iterator[Service]:
    """A service in a mesh of its own, so that the status and the revision depend on nothing else."""
    with DevMesh(tmp_path) as mesh, ExitStack() as stack:
        yield Service(mesh, tmp_path, stack)


@contextmanager
def traffic(send: Callable[[int], int]) -> Iterator[list[int]]:
    """Calls `send` with rising numbers. At the end, the list has the statuses that it has returned."""
    is_over = threading.Event()
    statuses: list[int] = []
    requests: list[Future[int]] = []

    def keep_sending() -> None:
        for number in count():
            if is_over.wait(1 / REQUESTS_PER_SECOND):
                return
            requests.append(pool.submit(send, number))

    with ThreadPoolExecutor(64) as pool:
        running = pool.submit(keep_sending)
        try:
            yield statuses
        finally:
            is_over.set()
            running.result()
    statuses.extend(one.result() for one in requests)


def get(agent: Agent, path: str, patience: float) -> int:
    """Returns the response's status, or 0 if the client has given up."""
    with socket.create_connection((HOST, agent.port), PATIENCE) as client, suppress(TimeoutError):
        client.sendall(f"GET {path} HTTP/1.1\r\nHost: a\r\n\r\n".encode())
        client.settimeout(patience)
        return int(client.recv(4096).split()[1])
    return 0


def describe(service: Service) -> v1.Service:
    return service.admin.get_service(v1.GetServiceRequest(name=service.name))


def wait_for_finding(service: Service, name: str) -> v1.Status.Finding:
    began = time.monotonic()
    found = wait_for(lambda: [one for one in describe(service).findings if one.name == name])
    assert time.monotonic() - began < NOTICE_S
    return found[0]


def token(service: Service, name: str, *rights: str) -> Path:
    """Returns the file of a token, which is issued at the first call with this name."""
    path = service.folder / f"{name}.jwt"
    if not path.exists():
        key = service.mesh.data_dir / "jwt.key"
        run(PROGRAMS / "meshkit-node", "certs", "token", "--key", key, "--mesh", "dev", *rights, "--out", path)
    return path


def call(service: Service, credential: Path, path: str, body: bytes | None = None) -> str:
    headers = {"Authorization": f"Bearer {credential.read_text().strip()}", "Content-Type": "application/json"}
    tls = create_default_context(cafile=service.mesh.data_dir / "ca.crt")
    with urlopen(Request(service.mesh.nodes[0]["api"] + path, body, headers), timeout=PATIENCE, context=tls) as reply:
        return str(reply.read().decode())


def counter(service: Service, kind: str = "") -> int:
    """Returns one of the leader's counters of requests."""
    observer = token(service, "observer", "--subject", "observer", "--scope", "mesh.observe")
    lines = call(service, observer, "/metrics").splitlines()
    series = f'meshkit_service_requests{kind}_total{{service="{service.name}"}} '
    return sum(int(line.removeprefix(series)) for line in lines if line.startswith(series))


def revision(service: Service) -> int:
    return service.admin.list_services(v1.ListServicesRequest()).revision


@pytest.mark.long
def test_clients_that_give_up_on_a_slow_service_are_shown_although_others_succeed(service: Service) -> None:
    agents = service.pair()

    def send(number: int) -> int:
        return get(agents[number % 2], f"/slow/k{number % 7}", PATIENCE if number % 4 == 0 else 1)

    with traffic(send) as statuses:
        found = wait_for_finding(service, "REQUESTS_FAILING")
        assert "clients give up" in found.summary and agents[0].name in found.detail
        assert service.admin.get_status(v1.GetStatusRequest()).health != "healthy"
        assert "were abandoned by their client" in service.mesh.cli("services", "get", service.name)
        rates = describe(service).traffic
        assert rates.abandoned_per_second / rates.requests_per_second == pytest.approx(0.75, abs=0.1)

    assert set(statuses) == {0, 200}
    wait_for(lambda: counter(service) >= len(statuses))
    assert counter(service) == len(statuses)
    assert counter(service, "_abandoned") == counter(service, "_failed") == statuses.count(0)


@pytest.mark.long
def test_wrong_key_rule_is_named_without_a_commit(service: Service) -> None:
    agents = service.pair("--key", "header:x-tenant")
    wait_for(lambda: describe(service).served == 1)
    before = revision(service)

    with traffic(lambda number: request(agents[number % 2].port, "/echo/secret").status) as statuses:
        found = wait_for_finding(service, "REQUESTS_WITHOUT_KEY")
        assert "100% of the requests" in found.summary and "`--key header:x-tenant`" in found.summary
        assert describe(service).health == "degraded"
        assert "get 400, which is 100% of all requests" in service.mesh.cli("services", "get", service.name)

    assert set(statuses) == {400}
    wait_for(lambda: counter(service, "_keyless") == len(statuses))
    assert revision(service) == before
    log = agents[0].log.read_text()
    assert 1 <= log.count("the request has no key in header x-tenant") <= 3
    assert "secret" not in log + str(found)


@pytest.mark.long
def test_burst_and_trickle_of_requests_without_a_key_do_not_warn(service: Service) -> None:
    owner, _ = service.pair()
    health = set()

    def watch_until_counted(keyless: int) -> None:
        def is_counted() -> bool:
            health.add(describe(service).health)
            return counter(service, "_keyless") >= keyless

        wait_for(is_counted)

    assert {request(owner.port, "/favicon.ico").status for _ in range(30)} == {400}
    watch_until_counted(30)
    with traffic(lambda number: request(owner.port, "/favicon.ico" if number % 5 == 0 else "/echo/k").status):
        watch_until_counted(60)
    assert health == {"healthy"}


def test_errors_at_a_proxy_count_once(service: Service) -> None:
    service.create(1)
    owner = service.start("a")
    service.wait_for_owners(owner)
    service.prefix = ["env", f"MESH_TOKEN_FILE={token(service, 'own', '--service', service.name)}"]
    proxy = service.proxy("--key", "path:2")

    assert request(proxy.port, "/status/k", None, ("Status", "500")).status == 500
    assert get(proxy, "/slow/k", 0.5) == 0
    assert request(proxy.port, "/").status == 400
    # The proxy reports this last one in the same way as it would the others.
    wait_for(lambda: counter(service, "_keyless") == 1 and counter(service) >= 2)
    assert [counter(service, kind) for kind in ("", "_server_error", "_abandoned")] == [2, 1, 1]


@pytest.mark.long
def test_refusal_of_an_overloaded_owner_counts_once(service: Service) -> None:
    service.create(1)
    owner = service.start("a", "--max-requests", "1")
    service.wait_for_owners(owner)
    proxy = service.proxy("--key", "path:2")

    with closing(connect(service, owner.port)) as blocker:
        blocker.request("GET", "/gated/k")
        wait_for(lambda: service.lines("gated"))
        assert request(proxy.port, "/echo/k").status == 503
        assert request(proxy.port, "/").status == 400
        wait_for(lambda: counter(service, "_keyless") == 1 and counter(service) > 0)
        assert counter(service) == counter(service, "_overloaded") == 1


@pytest.mark.long
def test_proxy_that_reaches_no_owner_makes_its_service_unhealthy(service: Service) -> None:
    service.create(1)
    owner = service.start("a", "--advertise", f"{HOST}:{free_port()}")
    service.wait_for_owners(owner)
    proxy = service.proxy("--key", "path:2")

    with traffic(lambda number: get(proxy, f"/echo/k{number}", PATIENCE if number == 0 else 1)) as statuses:
        found = wait_for_finding(service, "REQUESTS_FAILING")
        assert (found.severity, found.detail.split(":")[0]) == ("critical", "most at its proxies")

    assert (statuses[0], set(statuses[1:])) == (503, {0})
    wait_for(lambda: counter(service, "_failed") >= len(statuses))
    assert (counter(service, "_undelivered"), counter(service, "_abandoned")) == (1, len(statuses) - 1)


@pytest.mark.long
def test_wrong_key_rule_of_a_proxy_is_named(service: Service) -> None:
    service.create(1)
    service.wait_for_owners(service.start("a"))
    proxy = service.proxy("--key", "query:id")

    with traffic(lambda _: request(proxy.port, "/echo/k").status):
        found = wait_for_finding(service, "REQUESTS_WITHOUT_KEY")
    assert "`--key query:id`" in found.summary and "mesh proxy" in found.detail


@pytest.mark.long
def test_readers_and_other_services_cannot_report(service: Service) -> None:
    service.create(1)
    reader = token(service, "reader", "--subject", "reader", "--scope", "mesh.observe")
    path = f"/meshkit/namespaces/{service.name}:report-requests"
    for credential in (reader, token(service, "other", "--service", "other")):
        with pytest.raises(HTTPError, match="403") as refusal:
            call(service, credential, path, b'{"requests": {"ended": 50, "failed": 50}}')
        refusal.value.close()

    call(service, token(service, "own", "--service", service.name), path, b'{"requests": {"ended": 1, "failed": 1}}')
    assert wait_for(lambda: counter(service, "_failed")) == 1

    service.prefix = ["env", f"MESH_TOKEN_FILE={reader}"]
    proxy = service.proxy("--key", "path:2")
    assert request(proxy.port, "/").status == 400
    wait_for(lambda: "cannot report failed requests" in proxy.log.read_text())
    assert proxy.is_ready()
