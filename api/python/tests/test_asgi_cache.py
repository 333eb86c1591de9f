"""The ways in which an application under `meshkit.asgi` forgets a key that has left it."""

import asyncio
import re
import signal
from contextlib import ExitStack
from pathlib import Path

import pytest
from devmesh import PATIENCE, ROOT, DevMesh
from test_asgi import UVICORN, Service, call, shared, stack
from test_asgi_limits import started, wrap

from meshkit import MeshError
from meshkit.asgi import KeyCache

__all__ = ["shared", "stack"]

MANUAL = (ROOT / "docs/services/python.md").read_text()
APPLICATION, STORE = re.findall(r"(?s)```python\n(.*?)```", MANUAL)[:2]


@pytest.mark.long
def test_example_of_the_manual_keeps_every_item_through_two_moves_and_stops_at_ctrl_c(
    shared: DevMesh, tmp_path: Path, stack: ExitStack
) -> None:
    (tmp_path / "orders.py").write_text(APPLICATION)
    (tmp_path / "store.py").write_text(STORE)
    service = Service(shared, tmp_path, stack, 1, "orders")

    first = service.start(UVICORN, "orders:app", HOST_IP="127.0.0.1")
    entry = first.address()
    assert call(entry, "POST /orders/42/tea").json() == {"items": ["tea"], "worker": first.process.pid}
    (first_peer,) = service.peers()

    second = service.start(UVICORN, "orders:app", HOST_IP="127.0.0.1")
    assert call(second.address(), "GET /readyz").status == 200
    (second_peer,) = service.peers().keys() - {first_peer}

    shared.cli("shards", "move", "orders/0", "--to", second_peer, "--yes", "--wait")
    assert call(entry, "POST /orders/42/milk").json() == {"items": ["tea", "milk"], "worker": second.process.pid}
    shared.cli("shards", "move", "orders/0", "--to", first_peer, "--yes", "--wait")
    assert call(entry, "POST /orders/42/jam").json() == {"items": ["tea", "milk", "jam"], "worker": first.process.pid}

    for server in (first, second):
        server.process.send_signal(signal.SIGINT)
    assert [server.process.wait(PATIENCE) for server in (first, second)] == [0, 0]
    assert not service.peers()


def test_server_without_the_option_does_not_start_and_shows_the_cure(
    shared: DevMesh, tmp_path: Path, stack: ExitStack
) -> None:
    service = Service(shared, tmp_path, stack, 1)
    program = APPLICATION.replace('cache="token", ', "").replace('"orders"', repr(service.name))
    (tmp_path / "orders.py").write_text(program)
    (tmp_path / "store.py").write_text(STORE)

    log = service.start(UVICORN, "orders:app", HOST_IP="127.0.0.1").failure()

    assert "`cache` is missing" in log and 'KeyCache, and pass cache="token"' in log
    assert [peer for peer in service.admin.iter_peers() if peer.service == service.name] == []


def test_namespace_with_affinity_needs_no_option(shared: DevMesh) -> None:
    shared.cli("namespaces", "create", "pages", "--service", "pages", "--shards", "1", "--ownership", "affinity")

    async def main() -> None:
        async with started(wrap("pages", cache=None, context=shared.context)) as response:
            assert response["type"] == "lifespan.startup.complete"

    asyncio.run(main())


class Lists:
    """A store of lists."""

    def __init__(self) -> None:
        self.values: dict[str, list[int]] = {}
        self.loads: list[str] = []
        self.refuses_saves = False

    async def load(self, key: str, fence: str) -> list[int]:
        self.loads.append(key)
        return list(self.values.get(key, []))

    async def save(self, key: str, fence: str, value: list[int]) -> None:
        await asyncio.sleep(0)
        if self.refuses_saves:
            raise OSError("the store is away")
        self.values[key] = list(value)


async def append(cache: KeyCache[list[int]], key: str, item: int) -> None:
    async with cache.change(key, "1") as entry:
        entry.value.append(item)


def test_value_is_loaded_again_only_under_another_fence() -> None:
    store = Lists()
    cache = KeyCache(store.load, store.save)

    async def main() -> None:
        await append(cache, "a", 1)
        async with cache.change("a", "1") as entry:
            entry.value = [*entry.value, 2]
        assert await cache.read("a", "1") == store.values["a"] == [1, 2]
        assert store.loads == ["a"]

        store.values["a"] = [7]
        assert await cache.read("a", "3") == [7]
        with pytest.raises(MeshError, match="without a fence"):
            await cache.read("a", "")

    asyncio.run(main())


def test_cache_keeps_no_change_that_the_store_lacks() -> None:
    store = Lists()
    cache = KeyCache(store.load, store.save)

    async def main() -> None:
        await append(cache, "a", 1)
        (await cache.read("a", "1")).append(2)
        assert await cache.read("a", "1") == [1]

        with pytest.raises(ValueError, match="the handler has failed"):
            async with cache.change("a", "1") as entry:
                entry.value.append(3)
                raise ValueError("the handler has failed")
        assert await cache.read("a", "1") == [1]

        saving = asyncio.create_task(append(cache, "a", 4))
        await asyncio.sleep(0)
        saving.cancel()
        assert await cache.read("a", "1") == [1]

        store.refuses_saves = True
        with pytest.raises(OSError, match="the store is away"):
            await append(cache, "a", 5)
        assert await cache.read("a", "1") == [1]

    asyncio.run(main())


def test_full_cache_loses_no_concurrent_change_and_keeps_the_values_that_were_used_last() -> None:
    store = Lists()
    cache = KeyCache(store.load, store.save, capacity=2)

    async def main() -> None:
        await asyncio.gather(*(append(cache, key, item) for item in range(10) for key in "abcde"))
        assert store.values == {key: list(range(10)) for key in "abcde"}

        store.loads.clear()
        for key in "xyxzxy":
            await cache.read(key, "1")
        assert store.loads == ["x", "y", "z", "y"]

    asyncio.run(main())
