"""The crash brake stops a request that crashes its owners slowly, and does not delay the recovery from unrelated kills."""

import threading
import time
from contextlib import suppress
from http.client import HTTPException

import pytest
from agents import Agent, Service, request
from devmesh import wait_for
from meshkit import v1

SHARDS = 60
# The time that `/late_crash` of `plain_service.py` needs to crash its process.
CRASH_AFTER_S = 6


def start_agents(service: Service, count: int) -> list[Agent]:
    service.create(SHARDS)
    agents = [service.launch(f"first-{number}") for number in range(count)]
    wait_for(lambda: all(agent.is_ready() for agent in agents))
    service.wait_for_owners(*agents)
    return agents


def is_braked(service: Service) -> bool:
    findings = service.admin.get_status(v1.GetStatusRequest()).findings
    return any(one.name == "CRASH_LOOP" and service.name in one.detail for one in findings)


@pytest.mark.long
def test_request_that_crashes_each_owner_after_six_seconds_ends_three_of_six_agents(service: Service) -> None:
    agents = start_agents(service, 6)
    proxy = service.proxy("--key", "path:2", "--hold", "1s")
    is_over = threading.Event()

    def retry() -> None:
        while not is_over.wait(0.02):
            with suppress(OSError, HTTPException):
                request(proxy.port, "/late_crash/k")

    threading.Thread(target=retry, daemon=True).start()
    service.stack.callback(is_over.set)
    wait_for(lambda: len(service.lines("crashes")) > 3 or is_braked(service))
    assert len(service.lines("crashes")) == 3

    def has_few_waiting_shards() -> bool:
        running = {agent.name for agent in agents if agent.process.poll() is None}
        return len(running) == 3 and sum(shard.owner not in running for shard in service.shards()) <= SHARDS // 10

    wait_for(has_few_waiting_shards)
    assert request(proxy.port, "/echo/k").status == 503
    assert any(request(proxy.port, f"/echo/other-{number}").status == 200 for number in range(5))


@pytest.mark.parametrize("count", [2, 3])
@pytest.mark.long
def test_rolling_kills_at_the_same_pace_make_no_key_wait(service: Service, count: int) -> None:
    agents = start_agents(service, count)
    for number in range(4):
        victim = agents.pop(0)
        victim.process.kill()
        victim.process.wait()

        # A key that waits for the brake gets 503 after the agent's 10 s of `--hold`.
        wait_for(lambda: request(agents[0].port, "/echo/k").status != 502)
        assert not is_braked(service)
        service.wait_for_owners(*agents)
        next_kill = time.monotonic() + CRASH_AFTER_S
        assert {request(agents[0].port, f"/echo/{key}").status for key in range(SHARDS)} == {200}

        agents.append(service.start(f"next-{number}"))
        service.wait_for_owners(*agents)
        time.sleep(max(next_kill - time.monotonic(), 0))
