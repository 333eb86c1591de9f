"""Keys in the host, under several paths and in a body, keys that the agent makes, and streams that a header names."""

import hashlib
import json
import re
from contextlib import closing
from http.client import HTTPConnection

import pytest
from agents import HOST, Agent, Reply, Service, request
from devmesh import PATIENCE, wait_for


def start_two(service: Service, *rules: str, flags: tuple[str, ...] = ()) -> list[Agent]:
    """Starts two agents, which take the key rules from their namespace."""
    service.create(16)
    service.mesh.cli("namespaces", "policy", service.name, *(f"--key={rule}" for rule in rules))
    agents = [service.start(name, "--key", "none", *flags) for name in "ab"]
    service.wait_for_owners(*agents)
    return agents


def shard_of(service: Service, key: str) -> str:
    return str(json.loads(service.mesh.cli("shards", "locate", service.name, key, "-o", "json"))["shard"])


def get_as(agent: Agent, host: str) -> dict[str, str]:
    with closing(HTTPConnection(HOST, agent.port, timeout=PATIENCE)) as connection:
        connection.request("GET", "/echo/", headers={"Host": host})
        return dict(json.load(connection.getresponse())["headers"])


@pytest.mark.long
@pytest.mark.parametrize("rule", ["host:{key}.example.com", "host:1"])
def test_all_spellings_of_a_host_have_one_owner(service: Service, rule: str) -> None:
    agents = start_two(service, rule)
    for tenant in ("acme", "globex", "initech"):
        for host in (f"{tenant}.example.com", f"{tenant.upper()}.example.com:80", f"{tenant}.example.com."):
            seen = [get_as(agent, host) for agent in agents]
            assert {(one["mesh-shard"], one["host"]) for one in seen} == {(shard_of(service, tenant), host)}

    located = request(agents[0].admin, "/locate/", None, ("X-Forwarded-Host", "Acme.example.com"))
    assert located.headers["mesh-shard"] == shard_of(service, "acme")


def test_each_tenant_has_its_own_key_under_our_domain_and_under_its_own(service: Service) -> None:
    service.create(16)
    service.mesh.cli("namespaces", "policy", service.name, "--key", "host:{key}.example.com", "--key", "host")
    agent = service.start("a", "--key", "none", "--hot-keys")
    service.wait_for_owners(agent)
    keys = {"Acme.example.com:80": "acme", "WWW.acme.example.": "www.acme.example"}
    keys |= {host: host for host in ("www.globex.example", "acme.example.org", "www.acme.example.com")}
    for host, key in keys.items():
        assert get_as(agent, host)["mesh-shard"] == shard_of(service, key)

    with closing(HTTPConnection(HOST, agent.port, timeout=PATIENCE)) as connection:
        connection.request("GET", "/echo/", headers={"Host": "acme"})
        assert connection.getresponse().status == 400
    rows = request(agent.admin, "/hot-keys").body.decode().splitlines()[1:]
    assert {json.loads(row.split()[2]) for row in rows} == set(keys.values())


def test_patterns_give_several_paths_one_key(service: Service) -> None:
    agents = start_two(service, "path:/echo/repos/{key}/{key}", "path:/*/{key}/{key}.git", "path:/*/{key}/{key}")
    for path in ("/echo/ann/notes", "/echo/ann/notes.git/info/refs", "/echo/repos/ann/notes/issues"):
        shards = {request(agent.port, path).json()["headers"]["mesh-shard"] for agent in agents}
        assert shards == {shard_of(service, "ann/notes")}
    assert request(agents[0].port, "/echo/REPOS/ann/notes").status == 400


@pytest.mark.long
def test_key_in_a_body_is_found_on_each_hop_and_the_service_gets_the_whole_body(service: Service) -> None:
    agents = start_two(service, "query:id", "json:/order/id")
    entrances = [*agents, service.proxy()]
    body = json.dumps({"note": "x" * 60_000, "order": {"id": "42"}}).encode().ljust(65_536)
    for entrance in entrances:
        seen = request(entrance.port, "/echo/", body).json()
        assert seen["headers"]["mesh-shard"] == shard_of(service, "42")
        assert seen["sha256"] == hashlib.sha256(body).hexdigest()

        for refused, cause in [
            (request(entrance.port, "/echo/", body + b" "), b"over 64 KiB"),
            (request(entrance.port, "/echo/", body, ("Content-Encoding", "gzip")), b"compressed"),
            (request(entrance.port, "/echo/", b'{"order": {"id": "1", "id": "2"}}'), b"repeated"),
            (request(entrance.port, "/echo/"), b"has no key"),
        ]:
            assert (refused.status, cause in refused.body) == (400, True), refused.body

    # An earlier rule leaves the body alone.
    assert request(agents[0].port, "/echo/?id=42", bytes(200_000)).status == 200


@pytest.mark.parametrize("shards", [1, 2])
@pytest.mark.long
def test_only_a_namespace_of_one_shard_needs_no_key(service: Service, shards: int) -> None:
    service.create(shards)
    agent = service.launch("a", "--key", "none")
    if shards == 1:
        wait_for(agent.is_ready)
        assert request(service.proxy().port, "/echo/").json()["headers"]["mesh-shard"] == "0"
    else:
        assert agent.process.wait(PATIENCE) == 2
        assert "--shards 1" in agent.log.read_text()


def minted_key(reply: Reply) -> str:
    key = str(reply.json()["headers"]["mesh-new-key"])
    assert re.fullmatch("[0-9a-f]{32}", key)
    return key


def test_minted_cookie_leads_back_to_the_shard_of_the_first_request(service: Service) -> None:
    agents = start_two(service, "cookie:route", flags=("--no-key", "mint"))
    proxy = service.proxy("--no-key", "mint")
    keys = set()
    for entrance in [*agents, proxy] * 5:
        first = request(entrance.port, "/echo/", None, ("Mesh-New-Key", "forged"))
        key = minted_key(first)
        keys.add(key)
        assert first.headers["set-cookie"] == f"route={key}; Path=/; Max-Age=34560000; HttpOnly"
        assert first.headers["cache-control"] == "no-store"

        for agent in agents:
            later = request(agent.port, "/echo/", None, ("Cookie", f"route={key}"), ("Mesh-New-Key", "forged"))
            assert later.json()["headers"]["mesh-shard"] == first.json()["headers"]["mesh-shard"]
            assert "mesh-new-key" not in later.json()["headers"]
            assert "set-cookie" not in later.headers
    assert len(keys) == 15


@pytest.mark.parametrize("place", ["cookie:id", "header:id", "query:id"])
def test_key_from_a_cookie_a_header_or_minting_shows_only_as_its_hash(service: Service, place: str) -> None:
    service.create(1)
    mints = place == "query:id"
    flags = ("--no-key", "mint") if mints else ()
    agent = service.start("a", "--key", place, "--hot-keys", "--access-log", service.folder / "access", *flags)
    service.wait_for_owners(agent)

    key = minted_key(request(agent.port, "/echo/")) if mints else "session-of-ann"
    assert request(agent.port, f"/echo/{key}/items?id={key}", None, ("Cookie", f"id={key}"), ("Id", key)).status == 200
    wait_for(lambda: len(service.lines("access")) == 1 + mints)
    line = json.loads(service.lines("access")[-1])
    assert line["path"] == "/echo/{key}/items"

    hot_keys = request(agent.admin, "/hot-keys").body.decode()
    assert hot_keys.split()[-2:] == [line["key_hash"], "(secret)"]
    assert key not in "\n".join([hot_keys, agent.log.read_text(), *service.lines("access")])


@pytest.mark.long
def test_agent_without_shards_leaves_minting_to_an_owner(service: Service) -> None:
    owner, other = service.pair("--no-key", "mint")
    created = request(other.port, "/echo/", b"a new room")
    assert "set-cookie" not in created.headers
    assert request(owner.port, f"/echo/{minted_key(created)}").json()["pid"] == created.json()["pid"]


@pytest.mark.long
def test_endless_response_to_a_post_lets_its_shard_move_if_a_header_names_it(service: Service) -> None:
    owner, other = service.pair("--streams", "POST:/events Mcp-Method=subscriptions/listen")
    with closing(HTTPConnection(HOST, other.port, timeout=PATIENCE)) as connection:
        connection.request("POST", "/events/k", headers={"Mcp-Method": "subscriptions/listen"})
        with closing(connection.getresponse()):
            assert owner.metric("open_streams") == 1
            service.move(other)
            service.wait_for_owners(other)

    with closing(HTTPConnection(HOST, other.port, timeout=PATIENCE)) as connection:
        connection.request("POST", "/events/k", headers={"Mcp-Method": "tools/call"})
        with closing(connection.getresponse()):
            assert (other.metric("open_streams"), other.metric("running_requests")) == (0, 1)


@pytest.mark.long
def test_stream_without_a_key_does_not_delay_a_stop(service: Service) -> None:
    service.create(1)
    agent = service.start("a", "--no-key", "local", "--streams", "POST:/events", "--stop-timeout", "10m")
    with closing(HTTPConnection(HOST, agent.port, timeout=PATIENCE)) as connection:
        connection.request("POST", "/events/")
        with closing(connection.getresponse()):
            other = service.start("b", "--no-key", "local")
            assert agent.stop() == 143
    service.wait_for_owners(other)
