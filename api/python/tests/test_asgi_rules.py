"""The request rules that `meshkit.asgi` takes from its namespace."""

import asyncio
from typing import Any

import pytest
from devmesh import PATIENCE, vectors
from test_asgi_limits import call, scope_of, service, started, wrap

from meshkit import MeshError, aio, v1
from meshkit._member.wire import ClientWire
from meshkit.asgi._rule_lists import RuleLists, rules_after_change, rules_at_start

__all__ = ["service"]

VECTORS = vectors("request-rules")


def lists_of(given: dict[str, list[str]]) -> RuleLists:
    return RuleLists(**{name: tuple(rules) for name, rules in given.items()})


@pytest.mark.parametrize("case", VECTORS["canonical"], ids=str)
def test_rules_have_the_canonical_text_of_the_shared_vectors(case: dict[str, Any]) -> None:
    given = lists_of(case["given"])
    assert RuleLists.of_options(*given) == lists_of(case["rules"])
    wrap("orders", key=given.keys or None, reads=given.reads, streams=given.streams)


@pytest.mark.parametrize(
    "option",
    [
        *({"key": key} for key in VECTORS["invalidKeys"]),
        *({option: rule} for rule in VECTORS["invalidPatterns"] for option in ("reads", "streams")),
        {"key": [f"path:{number + 1}" for number in range(VECTORS["limits"]["keys"] + 1)]},
        {"reads": [f"GET:/{number}" for number in range(VECTORS["limits"]["reads"] + 1)]},
        {"streams": [f"GET:/{number}" for number in range(VECTORS["limits"]["streams"] + 1)]},
        {"reads": "GET:/".ljust(VECTORS["limits"]["ruleBytes"] + 1, "a")},
        {"reads": [f"GET:/{number}".ljust(VECTORS["limits"]["totalBytes"] // 32, "a") for number in range(32)]},
    ],
    ids=lambda option: str(option)[:50],
)
def test_rule_that_the_mesh_would_refuse_is_refused_at_once(option: dict[str, Any]) -> None:
    with pytest.raises(MeshError, match="cannot use"):
        wrap("orders", **option)


def test_worker_starts_with_every_rule_that_the_mesh_accepts(service: str) -> None:
    keys = ["path:+1000", "path:4294967295", "query:größe", "query:a b", "cookie:é", "cookie:a/b"]
    reads = ["GET:/größe", "A" * 40]

    async def main() -> None:
        await declare(service, keys=keys, reads=reads)
        async with started(app := wrap(service, key=keys[:3], reads=reads, hold=PATIENCE)) as response:
            assert response["type"] == "lifespan.startup.complete"
            assert (await call(app, scope_of("/?gr%C3%B6%C3%9Fe=1")))["status"] == 200
            assert (await call(app, scope_of("/?gr%C3%B6%C3%9Fe=1&gr%C3%B6%C3%9Fe[]=2")))["status"] == 400

    asyncio.run(main())


@pytest.mark.parametrize("case", VECTORS["complete"], ids=str)
def test_own_and_declared_rules_combine_as_in_the_shared_vectors(case: dict[str, Any]) -> None:
    declared = lists_of(case["declared"])
    own = lists_of(case["own"])
    has_one_shard = case.get("oneShard", False)
    if "used" in case:
        assert rules_at_start("orders", declared, own, has_one_shard) == lists_of(case["used"])
        return

    with pytest.raises(MeshError) as refusal:
        rules_at_start("orders", declared, own, has_one_shard)
    if case["refused"] == "noKey":
        assert "mesh namespaces policy orders --key" in refusal.value.hint and "key=" in refusal.value.hint
    else:
        assert all(str(case[side][case["refused"]]) in refusal.value.detail for side in ("declared", "own"))


def test_running_worker_takes_only_keys_that_extend_its_own() -> None:
    own = RuleLists(reads=("GET",))
    present = ("path:2", "query:id")
    for keys in [(), ("path:2",), ("path:1", "query:id", "header:a")]:
        assert rules_after_change(RuleLists(keys), own, present) == RuleLists(present, ("GET",))
    declared = RuleLists((*present, "header:a"), ("HEAD",), ("GET:/poll",))
    assert rules_after_change(declared, own, present) == declared


async def declare(namespace: str, **lists: list[str]) -> None:
    async with aio.Client() as admin:
        await admin.set_namespace_policy(v1.SetNamespacePolicyRequest(id=namespace, requests=v1.RequestRules(**lists)))


def test_worker_without_a_key_rule_or_with_a_contradicting_one_does_not_start(service: str) -> None:
    async def failure(**options: Any) -> str:
        async with started(wrap(service, **options)) as response:
            assert response["type"] == "lifespan.startup.failed"
            return str(response["message"])

    async def main() -> None:
        async with aio.Client() as admin:
            await admin.create_namespace(v1.CreateNamespaceRequest(id=f"{service}-two", service=service, shards=2))
        assert f"mesh namespaces policy {service}-two --key" in await failure(key=None, namespace=f"{service}-two")

        await declare(service, keys=["path:2"], reads=["GET"])
        assert f"key=['path:1']: namespace {service} declares ['path:2']" in await failure(key="path:1")
        assert "reads=['POST']" in await failure(key=None, reads="POST")

    asyncio.run(main())


def test_worker_that_contradicts_a_live_one_does_not_start(service: str) -> None:
    async def main() -> None:
        async with started(wrap(service, key="host")) as first, started(wrap(service, key="path:2")) as second:
            assert (first["type"], second["type"]) == ("lifespan.startup.complete", "lifespan.startup.failed")
            assert "`--key path:2`" in second["message"] and "`--key host`" in second["message"]

    asyncio.run(main())


def test_worker_follows_its_namespace_and_reports_its_rules_in_each_join(
    service: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    joins = asyncio.Queue[tuple[str, list[str], list[str]]]()
    refusals: list[MeshError] = []
    join = ClientWire.join
    heartbeat = ClientWire.heartbeat

    async def record_join(wire: ClientWire, request: v1.JoinPeerRequest, timeout: float) -> str:
        joins.put_nowait((request.requests_namespace, list(request.requests.keys), list(request.requests.reads)))
        return await join(wire, request, timeout)

    async def refuse_heartbeat(wire: ClientWire, request: v1.HeartbeatRequest) -> v1.HeartbeatResponse:
        if refusals:
            raise refusals.pop()
        return await heartbeat(wire, request)

    monkeypatch.setattr(ClientWire, "join", record_join)
    monkeypatch.setattr(ClientWire, "heartbeat", refuse_heartbeat)

    async def main() -> None:
        await declare(service, keys=["query:id"], reads=["GET", "HEAD"])
        async with started(app := wrap(service, key=None, reads="HEAD:/", hold=PATIENCE)):
            assert await joins.get() == (service, ["query:id"], ["HEAD"])
            assert (await call(app, scope_of("/?id=a")))["status"] == 200
            assert (await call(app, scope_of("/a")))["status"] == 400

            await declare(service, keys=["query:id", "path:1"])
            while (await call(app, scope_of("/a")))["status"] != 200:
                await asyncio.sleep(0.02)

            refusals.append(MeshError("unauthenticated", "scripted"))
            assert await joins.get() == (service, ["query:id", "path:1"], ["HEAD"])

    asyncio.run(main())
