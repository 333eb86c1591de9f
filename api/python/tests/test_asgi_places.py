"""The places of keys in `meshkit.asgi`: hosts, path patterns, JSON bodies, MCP's headers, and none at all."""

import asyncio
import json
from collections.abc import Iterator
from contextlib import ExitStack, closing
from hashlib import sha256
from http.client import HTTPConnection
from random import Random
from time import process_time
from typing import Any

import pytest
from devmesh import PATIENCE, DevMesh, wait_for
from test_asgi import UVICORN, Reply, Service, shared
from test_asgi_limits import call, find_key, scope_of, service, stall, started, wrap
from test_asgi_rules import declare

from meshkit import MeshError, aio, shard_of, v1
from meshkit.asgi._keys import KeySources
from meshkit.asgi._namespace import Rules
from meshkit.asgi._request import HttpError, Message, Receive, Request, Scope, Send, respond
from meshkit.asgi._rule_lists import RuleLists

__all__ = ["service", "shared"]

BODY_BYTES_MAX = 64 << 10
SHARDS = 16


def key_in(body: str) -> bytes | None:
    return find_key("json:/id", scope_of("/"), body.encode())


@pytest.mark.long
def test_deep_nesting_beside_the_key_is_accepted_as_by_the_agent() -> None:
    assert key_in('{"x":' + "[" * 32_000 + "]" * 32_000 + ',"id":"a"}') == b"a"
    assert key_in('{"x":' * 10_000 + "1" + "}" * 10_000) is None


@pytest.mark.parametrize("unit", ["[", '{"a":', '"', '"\\', '\\"', " ", "1", "-", "[1,"])
@pytest.mark.long
def test_long_invalid_body_is_refused_quickly(unit: str) -> None:
    began = process_time()
    with pytest.raises(HttpError, match="not one JSON value"):
        key_in("[" + unit * (BODY_BYTES_MAX // len(unit) - 1) + "x")
    assert process_time() - began < 2


def test_only_values_on_the_way_to_the_key_are_decoded() -> None:
    assert key_in('{"x": ["\\ud800", {"\\ud800": 1e999}, ' + "9" * 5000 + '], "id": "\\ud83d\\ude00"}') == "😀".encode()
    for body in ['{"\\ud800": 1, "id": "a"}', '"\\ud800"', "1e999"]:
        with pytest.raises(HttpError, match="not one JSON value"):
            key_in(body)


@pytest.mark.long
def test_parser_accepts_the_same_texts_as_the_standard_library() -> None:
    random = Random(1)
    pieces = [*'[[]]{}{}::,,"\\ \n\f-.e01', '"a"', '"a":', '"\\n"', "null", "true", "[]", "{}"]
    for _ in range(30_000):
        body = '{"id": "a", "x": ' + "".join(random.choices(pieces, k=random.randint(0, 6))) + "}"
        try:
            json.loads(body)
        except ValueError:
            with pytest.raises(HttpError, match="not one JSON value"):
                key_in(body)
        else:
            assert key_in(body) == b"a", body


@pytest.mark.parametrize(
    ("target", "expected"), [("/", True), ("/?id=", True), ("/?id=5%", True), ("/?id=a", False), ("/?id=a&id=b", False)]
)
def test_body_is_needed_only_if_no_earlier_place_decides(target: str, expected: bool) -> None:
    assert KeySources(["query:id", "json:/id"]).needs_body(Request(scope_of(target), stall)) == expected


@pytest.mark.parametrize("lists", [RuleLists(keys=("form:id",)), RuleLists(reads=("GET a=b c=d",))])
def test_rule_of_a_later_release_asks_for_an_upgrade(lists: RuleLists) -> None:
    with pytest.raises(MeshError) as refusal:
        Rules(lists, "orders")
    assert refusal.value.hint == "upgrade meshkit"


def test_body_that_stalls_or_breaks_off_gets_400_and_a_websocket_has_none(service: str) -> None:
    async def disconnect() -> Message:
        return {"type": "http.disconnect"}

    async def trickle() -> Message:
        return await asyncio.sleep(0.02, {"type": "http.request", "body": b" ", "more_body": True})

    async def main() -> None:
        async with started(app := wrap(service, key=["query:id", "json:/id"], idle_timeout=0.2, hold=PATIENCE)):
            for receive in (stall, disconnect, trickle):
                assert (await call(app, scope_of("/", "transfer-encoding: chunked"), receive))["status"] == 400
            assert (await call(app, scope_of("/?id=a", "content-length: 9")))["status"] == 200

            websocket = {**scope_of("/"), "type": "websocket", "http_version": "2"}
            assert await call(app, websocket, pytest.fail) == {"type": "websocket.close"}

    asyncio.run(main())


def test_namespace_of_one_shard_needs_no_key_rule_and_takes_one_later(service: str) -> None:
    assert Rules(RuleLists(), "orders").keys.find(Request(scope_of("/a/../b"), stall)) == b"orders"

    async def show_shard(scope: Scope, _: Receive, send: Send) -> None:
        assert scope["type"] == "http"
        await respond(send, 200, "served", (b"shard", dict(scope["headers"])[b"mesh-shard"]))

    async def main() -> None:
        async with started(app := wrap(service, show_shard, key=None, hold=PATIENCE)) as response:
            assert response["type"] == "lifespan.startup.complete"
            assert (b"shard", b"0") in (await call(app, scope_of("/")))["headers"]

            async with aio.Client() as admin:
                rules = v1.RequestRules(keys=["host:1"])
                await admin.set_namespace_policy(
                    v1.SetNamespacePolicyRequest(id=service, requests=rules, confirm=service)
                )
            while (await call(app, scope_of("/")))["status"] != 400:
                await asyncio.sleep(0.02)
            assert (await call(app, scope_of("/", "host: acme.example")))["status"] == 200

    asyncio.run(main())


def test_elastic_namespace_needs_a_key_rule(service: str) -> None:
    async def main() -> None:
        name = f"{service}-elastic"
        async with aio.Client() as admin:
            await admin.create_namespace(v1.CreateNamespaceRequest(id=name, service=service, elastic={}))
        async with started(wrap(service, key=None, namespace=name)) as response:
            assert "no rule says where the key of a request is" in response["message"]

    asyncio.run(main())


def test_declared_rule_with_a_header_names_only_the_requests_that_have_it(service: str) -> None:
    """A named stream does not count towards `max_requests`, so it passes while another request fills the limit."""

    async def main() -> None:
        has_begun = asyncio.Event()
        may_end = asyncio.Event()

        async def handle(scope: Scope, _: Receive, send: Send) -> None:
            assert scope["type"] == "http"
            if scope["raw_path"] == b"/slow":
                has_begun.set()
                await may_end.wait()
            await respond(send, 200, "served")

        await declare(service, streams=["POST:/mcp Mcp-Method=subscriptions/listen"])
        async with started(app := wrap(service, handle, max_requests=1, hold=PATIENCE)):
            slow = asyncio.create_task(call(app, scope_of("/slow")))
            await has_begun.wait()
            assert (await call(app, scope_of("/mcp", "mcp-method: subscriptions/listen")))["status"] == 200
            assert (await call(app, scope_of("/mcp", "mcp-method: tools/call")))["status"] == 503
            may_end.set()
            await slow

    asyncio.run(main())


KEYS = ["header:Mcp-Name", "path:/inspect/{key}.git", "host:1", "query:id", "json:/order/id"]


@pytest.fixture(scope="module")
def workers(shared: DevMesh, tmp_path_factory: pytest.TempPathFactory) -> Iterator[list[str]]:
    """The addresses of two servers. One has the key rules as its option, and the other only from the namespace."""
    with ExitStack() as stack:
        shop = Service(shared, tmp_path_factory.mktemp("places"), stack, SHARDS)
        shop.admin.set_namespace_policy(v1.SetNamespacePolicyRequest(id=shop.name, requests=v1.RequestRules(keys=KEYS)))
        servers = [shop.start(UVICORN, KEYS=keys) for keys in (" ".join(KEYS), "none")]
        addresses = [server.address() for server in servers]

        def is_balanced() -> bool:
            shards = shop.shards()
            owners = [shard.owner for shard in shards if shard.status == v1.Shard.ACTIVE]
            return len(owners) == SHARDS and owners.count(owners[0]) == SHARDS // 2

        wait_for(is_balanced)
        yield addresses


def send(address: str, request: str, headers: dict[str, str], body: bytes | Iterator[bytes] = b"") -> Reply:
    """An iterator is sent as a chunked body."""
    with closing(HTTPConnection(address, timeout=PATIENCE)) as connection:
        method, target = request.split()
        connection.request(method, target, body, headers)
        response = connection.getresponse()
        return Reply(response.status, response.headers, response.read())


def order(size: int) -> bytes:
    return b'{"order": {"id": "acme"}}'.rjust(size)


def in_chunks(body: bytes) -> Iterator[bytes]:
    return (body[start : start + 5000] for start in range(0, len(body), 5000))


@pytest.mark.parametrize(
    ("target", "headers", "body"),
    [
        ("/inspect/x", {"Host": "ACME.example.com:8000"}, b""),
        ("/inspect/acme.git", {}, b""),
        ("/inspect/x", {"Mcp-Name": "acme"}, b""),
        ("/inspect/x", {"Mcp-Name": "=?base64?YWNtZQ==?="}, b""),
        ("/inspect/x", {}, order(0)),
    ],
)
def test_each_place_leads_both_workers_to_the_owner(
    workers: list[str], target: str, headers: dict[str, str], body: bytes
) -> None:
    seen: list[Any] = [send(address, f"GET {target}", headers, body).json() for address in workers]
    assert seen[0]["pid"] == seen[1]["pid"]
    for one in seen:
        assert dict(one["headers"])["mesh-shard"] == str(shard_of("acme", SHARDS))


@pytest.mark.parametrize("size", [30, BODY_BYTES_MAX])
def test_application_gets_the_whole_body_that_has_the_key_also_when_forwarded(workers: list[str], size: int) -> None:
    owner = send(workers[0], "GET /inspect/x?id=acme", {}).json()["pid"]
    body = order(size)
    for address in workers:
        replies = [
            send(address, "POST /digest/x", {}, body),
            send(address, "POST /digest/x", {}, in_chunks(body)),
            send(address, "POST /digest/x", {"Expect": "100-continue"}, body),
        ]
        for seen in map(Reply.json, replies):
            assert (seen["sha256"], seen["pid"]) == (sha256(body).hexdigest(), owner)


def test_large_body_is_refused_unless_an_earlier_place_has_the_key(workers: list[str]) -> None:
    body = order(BODY_BYTES_MAX + 1)
    for address in workers:
        for sent in (body, in_chunks(body)):
            reply = send(address, "POST /digest/x", {}, sent)
            assert reply.status == 400 and b"over 64 KiB" in reply.body
        assert send(address, "POST /digest/x?id=acme", {}, body).json()["sha256"] == sha256(body).hexdigest()
