"""All agents read a request in the same way, and a client gains nothing from the headers of peers."""

import json
import signal
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from http.client import HTTPConnection

import pytest
from agents import HERE, HOST, Agent, Service, free_port, request
from devmesh import PATIENCE, wait_for
from meshkit import v1

FORGED_ADDRESS = ("X-Forwarded-For", "203.0.113.7")


def declare(service: Service, *flags: str) -> None:
    service.mesh.cli("namespaces", "policy", service.name, *flags, "--yes")


def launch(service: Service, name: str, *flags: str) -> Agent:
    """Starts an agent that has no --key unless `flags` give one."""
    port = free_port()
    flags = ("--listen", f"{HOST}:{port}", "--cache", "none", "--linger", "200ms", *flags)
    command = (sys.executable, HERE / "plain_service.py", "{port}", service.folder, "none")
    return service.spawn(name, port, "agent", "--service", service.name, *flags, "--", *command)


def start(service: Service, name: str, *flags: str) -> Agent:
    agent = launch(service, name, *flags)
    wait_for(agent.is_ready)
    return agent


def servers(agents: list[Agent], path: str, *headers: tuple[str, str]) -> set[int | None]:
    """Returns the processes that answer a request at each agent. None stands for a refusal."""
    replies = [request(agent.port, path, None, *headers) for agent in agents]
    return {reply.json()["pid"] if reply.status == 200 else None for reply in replies}


def test_agents_and_proxies_take_their_keys_from_the_namespace_and_follow_an_appended_rule(service: Service) -> None:
    service.create(4)
    declare(service, "--key", "header:Tenant")
    agents = [start(service, "a"), start(service, "b", "--key", "header:tenant")]
    service.wait_for_owners(*agents)
    wait_for(lambda: [shard.owner for shard in service.shards()].count(agents[0].name) == 2)
    entries = [*agents, service.proxy()]
    owners = {key: servers(entries, "/echo/-", ("Tenant", key)) for key in map(str, range(12))}
    assert {len(found) for found in owners.values()} == {1}
    assert servers(entries, "/echo/0") == {None}

    declare(service, "--key", "header:Tenant", "--key", "path:2")
    wait_for(lambda: None not in servers(entries, "/echo/0"))
    assert {key: servers(entries, f"/echo/{key}") for key in owners} == owners


@pytest.mark.long
def test_move_cuts_a_stream_that_the_namespace_has_named_since(service: Service) -> None:
    owner, other = service.pair("--drain", "1h")
    declare(service, "--streams", "POST:/gated")
    wait_for(lambda: "POST:/gated" in owner.log.read_text())
    with ThreadPoolExecutor() as threads:
        poll = threads.submit(request, owner.port, "/gated/k", b"")
        wait_for(lambda: service.lines("gated"))
        service.move(other)
        assert poll.result().status == 502


@pytest.mark.parametrize(
    "flags", [("--key", "path:1"), ("--key", "path:2", "--key", "query:id"), ("--reads", "POST")], ids=" ".join
)
def test_agent_and_proxy_that_contradict_their_namespace_are_refused(service: Service, flags: tuple[str, ...]) -> None:
    service.create(1)
    declare(service, "--key", "path:2", "--reads", "GET")
    proxy = service.spawn("proxy", 0, "proxy", "--namespace", service.name, *flags)
    for refused in (launch(service, "a", *flags), proxy):
        assert refused.process.wait(PATIENCE) == 2
        assert f"has `{' '.join(flags)}`, but its namespace declares" in refused.log.read_text()


def test_agent_without_any_key_names_both_cures(service: Service) -> None:
    service.create(2)
    agent = launch(service, "a")
    assert agent.process.wait(PATIENCE) == 2
    assert "mesh namespaces policy" in agent.log.read_text()
    assert "its own `--key`" in agent.log.read_text()


def test_agent_that_contradicts_a_live_one_is_refused_until_that_has_stopped(service: Service) -> None:
    service.create(4)
    first = start(service, "a", "--key", "path:2")
    wrong = launch(service, "b", "--key", "query:id")
    assert wrong.process.wait(PATIENCE) == 6
    for part in ("`--key query:id`", "`--key path:2`", first.name, "stop every peer"):
        assert part in wrong.log.read_text()

    appended = start(service, "c", "--key", "path:2", "--key", "query:id")
    service.wait_for_owners(first, appended)
    for key in range(12):
        (server,) = servers([first, appended], f"/echo/{key}?id=other")
        assert server is not None

    first.stop()
    appended.stop()
    assert request(start(service, "b", "--key", "query:id").port, "/echo/?id=1").status == 200


@pytest.mark.long
def test_frozen_agent_does_not_return_beside_one_with_another_key(service: Service) -> None:
    service.create(4)
    frozen = start(service, "a", "--key", "path:2")
    service.wait_for_owners(frozen)
    frozen.process.send_signal(signal.SIGSTOP)
    wait_for(lambda: service.admin.get_peer(v1.GetPeerRequest(id=frozen.name)).health == v1.Peer.DEAD)
    successor = start(service, "b", "--key", "query:id")

    frozen.process.send_signal(signal.SIGCONT)
    assert frozen.process.wait(PATIENCE) != 0
    assert f"live peer `{successor.name}`" in frozen.log.read_text()
    service.wait_for_owners(successor)


@pytest.mark.long
def test_keys_change_only_while_no_agent_uses_the_old_ones(service: Service) -> None:
    service.create(1)
    agent = start(service, "a", "--key", "path:2")
    declare(service, "--key", "path:2")
    with pytest.raises(AssertionError, match=agent.name):
        declare(service, "--key", "header:Tenant")

    agent.stop()
    declare(service, "--key", "header:Tenant")
    assert request(start(service, "b").port, "/echo/", None, ("Tenant", "k")).status == 200


def test_client_that_imitates_a_peer_chooses_neither_its_address_nor_the_host(service: Service) -> None:
    log = service.folder / "access.log"
    owner, other = service.pair("--access-log", log)
    honest = request(other.port, "/echo/k", None, FORGED_ADDRESS).json()["headers"]
    assert len(honest["x-forwarded-for"].split(", ")) == 2
    assert "mesh-proof" not in honest

    as_peer = {"Mesh-Hop": "2", "Mesh-Namespace": f"{service.name};2", "Mesh-Peer": owner.name}
    for forged in ({"Mesh-Hop": "1"}, as_peer, {**as_peer, "Mesh-Proof": "0" * 64}):
        with closing(HTTPConnection(HOST, owner.port, timeout=PATIENCE)) as connection:
            headers = {**forged, **dict([FORGED_ADDRESS]), "Host": "shop.example", "Mesh-Host": "admin.example"}
            connection.request("GET", "/echo/k", headers={**headers, "Mesh.Token": "9.9"})
            seen = json.loads(connection.getresponse().read())["headers"]
        assert (seen["x-forwarded-for"], seen["host"]) == (honest["x-forwarded-for"], "shop.example")
        assert "mesh.token" not in seen

    wait_for(lambda: len(service.lines("access.log")) == 5)
    assert sum(json.loads(line)["from_peer"] for line in service.lines("access.log")) == 1


def test_hop_of_a_proxy_without_the_key_keeps_its_host_but_is_not_believed(service: Service) -> None:
    service.create(1)
    owner = service.start("a")
    service.wait_for_owners(owner)
    hop = {"Mesh-Hop": "2", "Mesh-Namespace": f"{service.name};2", "Mesh-Peer": owner.name, "Mesh-Host": "shop.example"}
    assert request(owner.port, "/echo/k").status == 200
    seen = request(owner.port, "/echo/k", None, *hop.items(), FORGED_ADDRESS).json()["headers"]
    assert (seen["host"], len(seen["x-forwarded-for"].split(", "))) == ("shop.example", 2)
