"""A service that remembers a shard loses no update if it is told, and loses some if it is not."""

import json
import threading
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from itertools import cycle

import pytest
from agents import Service, describe_token, request
from devmesh import wait_for

HOOKS = ("--hooks", "http://127.0.0.1:{port}/hooks")
MODES = {
    "none": (("--cache", "none"), "none"),
    "token": (("--cache", "token"), "token"),
    "hooks": (("--cache", "hooks", *HOOKS), "hooks"),
    "restart": (("--cache", "restart"), "naive"),
}


@pytest.mark.parametrize("mode", MODES)
@pytest.mark.long
def test_rolling_restart_under_load_fails_no_request_and_loses_no_update(service: Service, mode: str) -> None:
    (flags, cache), is_over = MODES[mode], threading.Event()
    service.create(12)
    agents = {name: service.start(name, *flags, cache=cache) for name in "abc"}
    service.wait_for_owners(*agents.values())

    def count(client: int) -> Counter[str]:
        sent: Counter[str] = Counter()
        for key in cycle(f"k{(number + client) % 30}" for number in range(30)):
            if is_over.wait(0.005):
                break
            request(agents["a"].port, f"/count/{key}", b"").json()
            sent[key] += 1
        return sent

    with ThreadPoolExecutor() as threads:
        clients = [threads.submit(count, client) for client in range(3)]
        try:
            for name in "bc":
                agents[name].stop()
                agents[name] = service.start(name, *flags, cache=cache)
                service.wait_for_owners(*agents.values())
        finally:
            is_over.set()
        sent = sum((client.result() for client in clients), Counter[str]())
    assert sent.total() > 60
    assert {key: int(service.lines(f"count-{key}")[0]) for key in sent} == sent


@pytest.mark.parametrize(
    ("flags", "cache", "values"),
    [(*mode, [1, 2, 3]) for mode in MODES.values()] + [(("--cache", "none"), "naive", [1, 2, 2])],
    ids=[*MODES, "control"],
)
def test_shard_that_returns_is_not_served_from_stale_memory(
    service: Service, flags: tuple[str, ...], cache: str, values: list[int]
) -> None:
    first, second = service.pair(*flags, cache=cache)
    seen = [request(first.port, "/count/k", b"").json()["value"]]
    for owner in (second, first):
        service.move(owner)
        service.wait_for_owners(owner)
        seen.append(request(first.port, "/count/k", b"").json()["value"])
    assert seen == values


def test_hooks_and_the_shards_file_follow_a_move(service: Service) -> None:
    path = service.folder / "shards-{port}.json"
    first, second = service.pair("--cache", "hooks", *HOOKS, "--shards-file", path)
    request(first.port, "/echo/k").json()
    service.move(second)
    service.wait_for_owners(second)
    request(first.port, "/echo/k").json()
    calls = [json.loads(line) for line in service.lines("hooks")]
    assert {(call.pop("namespace"), call.pop("shard")) for call in calls} == {(service.name, 0)}
    assert calls[1].pop("owner")["id"] == first.name
    assert calls == [
        {"hook": "start", **describe_token(service.token(1))},
        {"hook": "prepare"},
        {"hook": "stop", **describe_token(service.token(1)), "why": "moving"},
        {"hook": "start", **describe_token(service.token(2))},
    ]
    files = sorted(service.folder.glob("shards-*.json"))
    assert [json.loads(file.read_text())["shards"] for file in files] == [
        [],
        [{"namespace": service.name, "shard": 0, **describe_token(service.token(2))}],
    ]


@pytest.mark.long
def test_hook_that_hangs_is_named_and_its_shard_is_served_once_it_responds(service: Service) -> None:
    service.create(1)
    (service.folder / "hang-start").touch()
    agent = service.start("a", "--cache", "hooks", *HOOKS, "--hook-timeout", "200ms")
    service.wait_for_finding("the hook /start has not responded within 200ms")
    (service.folder / "hang-start").unlink()
    wait_for(lambda: request(agent.port, "/echo/k").status == 200)
