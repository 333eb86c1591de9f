"""Outages and harmless events, with default settings, real clients and a real Prometheus with the shipped rules.

The scenarios mostly wait, so they run side by side, each on its own mesh. `-k NAME` selects one.
"""

import socket
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import ExitStack
from functools import partial
from pathlib import Path

import pytest
from agents import HOST, free_port
from devmesh import wait_for
from outage_site import KEYS, OUTAGE_S, PRECISION_S, Site, repeating, seconds

Scenario = Callable[[Site], None]


def kill_all_agents(site: Site) -> None:
    for pod in site.orders.pods.values():
        pod.process.kill()
    key = site.wait_for_outage()
    assert site.ask("status")["health"] != "healthy"
    service = site.expect_unserved(key, "owner_crashed")
    assert (service["served"], service["peers"]["dead"]) == (0, 2), service


def dead_agents(site: Site) -> None:
    kill_all_agents(site)
    site.launch("a")
    site.expect_recovery("owner_crashed")


def crash_loop(site: Site) -> None:
    def restart() -> None:
        for name in "ab":
            if site.orders.pods[name].process.poll() is not None:
                site.launch(name)

    faults = [site.orders.folder / f"{name}-crashes" for name in "ab"]
    with repeating(restart):
        for fault in faults:
            fault.touch()
        key = site.wait_for_outage()
        assert site.expect_unserved(key, "crash_loop", "owner_crashed")["served"] == 0
        due = site.orders.outages(key)[0][0] + OUTAGE_S + PRECISION_S
        assert {status["health"] for began, _, status in site.statuses if began > due} == {"unhealthy"}
        assert site.orders.has_logged("request failed", "broken")
        for fault in faults:
            fault.unlink()
        site.expect_recovery("crash_loop", "owner_crashed")


def expect_lost_lease(site: Site) -> None:
    site.expect_alert("MeshKitAgentLeaseLost")
    assert site.orders.has_logged("lease lost")
    assert site.orders.has_logged("request failed", "no_lease")
    assert not [one for one in site.orders.failures() if one.status not in (502, 503) or "lease" not in one.body]


def restore(site: Site) -> None:
    backup = site.folder / "mesh.backup"
    site.mesh.cli("backup", "save", str(backup))
    site.mesh.kill()
    # Owners would keep serving through a quicker restore.
    site.wait_for_outage()
    site.mesh.restore(backup, "restored")
    assert site.expect_unserved(site.wait_for_outage(), "leases_paused")["served"] == 0
    expect_lost_lease(site)
    site.expect_recovery("leases_paused")


def control_plane_away(site: Site) -> None:
    back = time.time() + 60
    site.mesh.kill()
    site.wait_for_outage()
    expect_lost_lease(site)
    wait_for(lambda: any(one.ended > back for one in site.orders.failures()))
    site.mesh.start()
    site.expect_recovery("control_plane_down")
    assert site.orders.has_logged("lease regained")
    minutes = {seconds(one["at"]) // 60: one["served"] for one in site.ask("services", "get", "orders")["lastHour"]}
    assert [minutes.get((back - ago) // 60) for ago in (45, 5)] == [0, 0], minutes


def bad_canary(site: Site) -> None:
    (site.orders.folder / "canary-fails").touch()
    canary = site.launch("canary")
    wait_for(canary.is_ready)
    site.give(canary, range(3, 5))
    key = site.wait_for_outage()
    site.expect_alert("MeshKitRequestsFail", 'service="orders"')
    service = site.expect_unserved(key, "requests_fail")
    share = sum(attempts[-1].status == 500 for attempts in site.orders.attempts.values()) / len(KEYS)
    traffic = service["traffic"]
    assert traffic["errorsPerSecond"] / traffic["requestsPerSecond"] == pytest.approx(share, abs=0.08), service
    assert service["served"] == pytest.approx(1 - share), service
    assert any(one["name"] == "REQUESTS_FAILING" and canary.name in one["detail"] for one in service["findings"])
    assert canary.metric('failures_total{cause="service_error"}') > 0
    canary.stop()
    site.expect_recovery("requests_fail")
    assert not site.prometheus.alerts('alertname="MeshKitMostRequestsFail"')


def slow_service(site: Site) -> None:
    site.orders.timeout_s = 2
    wait_for(partial(site.orders.is_served, time.time()))
    faults = [site.orders.folder / f"{name}-hangs" for name in "ab"]
    for fault in faults:
        fault.touch()
    assert site.expect_unserved(site.wait_for_outage(), "requests_fail")["served"] == 0
    site.expect_alert("MeshKitMostRequestsFail", 'service="orders"')
    for fault in faults:
        fault.unlink()
    site.expect_recovery("requests_fail")
    assert site.orders.has_logged("request abandoned")
    counted = sum(pod.metric('abandoned_requests_total{stage="service"}') for pod in site.orders.pods.values())
    assert counted == len(site.orders.failures())


def wrong_advertise(site: Site) -> None:
    site.orders.timeout_s = 2
    closed, port = site.stack.enter_context(socket.socket()), free_port()
    closed.bind((HOST, port))
    wrong = site.launch("c", "--advertise", f"{HOST}:{port}")
    wait_for(wrong.is_ready)
    site.give(wrong, range(3, 5))
    service = site.expect_unserved(site.wait_for_outage(), "owner_unreachable")
    assert {one["serving"]["peer"] for one in service["outages"]} == {wrong.name}, service
    assert service["traffic"]["errorsPerSecond"] > 0, service
    assert [wrong.name in one["detail"] for one in service["findings"] if one["name"] == "REQUESTS_FAILING"] == [True]
    assert site.orders.has_logged("request abandoned", wrong.name)
    wrong.stop()
    site.expect_recovery("owner_unreachable")


def rolling_deploy(site: Site) -> None:
    for old, new in ("ac", "bd", "ce", "df"):
        wait_for(site.launch(new).is_ready)
        site.orders.entry = new
        assert site.orders.pods[old].stop() == 0
    assert site.ask("services", "get", "orders")["peers"]["dead"] == 0
    site.expect_silence()
    assert {status["health"] for _, _, status in site.statuses} == {"healthy"}


def election(site: Site) -> None:
    leader = wait_for(lambda: site.prometheus.query('meshkit_raft_role{role="leader"}'))[0]["instance"]
    site.mesh.kill(next(index for index, node in enumerate(site.mesh.nodes) if node["api"].endswith(leader)))
    site.expect_silence()


def aborted_uploads(site: Site) -> None:
    def abort(key: str) -> None:
        with socket.create_connection((HOST, site.orders.pods["a"].port), timeout=1) as client:
            client.sendall(f"POST /work/{key} HTTP/1.1\r\nHost: a\r\nContent-Length: 900000\r\n\r\n".encode())
            client.sendall(bytes(200_000))
            with pytest.raises(TimeoutError):
                client.recv(1)

    with repeating(*(partial(abort, key) for key in KEYS[::2])):
        aborts = 'rate(meshkit_agent_abandoned_requests_total{stage="upload"}[1m]) > 0'
        wait_for(lambda: len(site.prometheus.query(aborts)) == 2)
        site.expect_silence()


def stop_on_purpose(site: Site) -> None:
    wait_for(lambda: site.prometheus.query('meshkit_agent_requests_total{service="orders"} > 0'))
    site.traffic.close()
    for pod in site.orders.pods.values():
        pod.process.terminate()
    assert [pod.process.wait(60) for pod in site.orders.pods.values()] == [0, 0]
    site.expect_silence()
    service = site.ask("services", "get", "orders")
    assert (service["health"], service["peers"]["dead"]) == ("stopped", 0), service
    assert site.ask("shards", "locate", "orders", KEYS[0])["serving"]["cause"] == "service_stopped"
    assert "silent" not in site.mesh.cli("status") + site.mesh.cli("namespaces", "get", "orders")
    assert {status["health"] for _, _, status in site.statuses} == {"healthy"}


# The longest come first.
OUTAGES = [bad_canary, restore, control_plane_away, crash_loop, slow_service, wrong_advertise, dead_agents]
HARMLESS = [rolling_deploy, aborted_uploads, stop_on_purpose, election]
# A start takes far more processor time than the rest of a scenario.
_starting = threading.Lock()


def play(scenario: Scenario, folder: Path, scrape_interval_s: int = 15) -> None:
    with ExitStack() as stack:
        with _starting:
            site = Site(folder, stack, 3 if scenario is election else 1, scrape_interval_s)
        with site.running():
            scenario(site)


@pytest.fixture(scope="module")
def runs(
    request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[dict[Scenario, Future[None]]]:
    """Starts all selected scenarios."""
    names = [item.name for item in request.session.items]
    selected = [one for one in OUTAGES + HARMLESS if any(name.endswith(f"[{one.__name__}]") for name in names)]
    with ThreadPoolExecutor(6) as pool:
        yield {one: pool.submit(play, one, tmp_path_factory.mktemp(one.__name__, numbered=False)) for one in selected}


@pytest.mark.parametrize("scenario", OUTAGES + HARMLESS)
def test_operator_sees_what_clients_saw(runs: dict[Scenario, Future[None]], scenario: Scenario) -> None:
    runs[scenario].result()


def test_dead_service_alerts_only_its_team(tmp_path: Path) -> None:
    play(kill_all_agents, tmp_path, scrape_interval_s=1)
