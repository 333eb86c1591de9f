"""A scripted mesh for one member, and an event loop with virtual time."""

import asyncio
import selectors
from collections.abc import AsyncGenerator, Iterable, Sequence
from typing import Any

from meshkit import MeshError, v1
from meshkit._feed import Begun, Broken, Update
from meshkit._keys import HashRange

ENDPOINT = "127.0.0.1:9001"
PREPARING, STOPPING = v1.Shard.Move.PREPARING, v1.Shard.Move.STOPPING
KEY = "customer-17"
"""A key of shard 8."""


def owned(number: int, **fields: Any) -> v1.Shard:
    defaults = {"namespace": "orders", "owner": "a", "status": "ACTIVE", "token": {"mesh_epoch": 1, "shard_epoch": 1}}
    return v1.Shard(shard=number, shard_count=12, **{**defaults, **fields})


def ranged(number: int, first: int, last: int, epoch: int = 1, **fields: Any) -> v1.Shard:
    """Returns a shard of an elastic namespace."""
    hashes, token = {"first": f"{first:016x}", "last": f"{last:016x}"}, {"mesh_epoch": 1, "shard_epoch": epoch}
    shard = owned(number, range=hashes, token=token, **fields)
    shard.shard_count = 0
    return shard


def incoming(number: int) -> v1.Shard:
    move = v1.Shard.Move(begun=7, to="a", step=PREPARING)
    return owned(number, owner="b", owner_endpoints=["b:1"], status="MOVING", moving=move)


def outgoing(number: int) -> v1.Shard:
    return owned(number, status="MOVING", moving=v1.Shard.Move(begun=7, to="b", step=STOPPING))


class FakeWire:
    """Names the peer `a`, and records its calls. `errors` makes the calls of a name fail."""

    def __init__(self, lease: int = 10) -> None:
        self.response = v1.HeartbeatResponse(epoch=1, hand_over_ended=True)
        self.response.lease.seconds, self.response.next.seconds = lease, 1
        self.heartbeat_delay = 0.0
        self.errors: dict[str, str] = {}
        self.joins: list[bytes] = []
        self.joined_with_mark = b""
        self.heartbeats: list[v1.HeartbeatRequest] = []
        self.acks: list[tuple[int, int, bool]] = []
        self.has_left = self.has_failed = self.has_crashed = self.is_closed = False
        self.unsaved: list[tuple[list[HashRange], str]] = []
        self._history: list[Update] = []

    def put(self, *shards: v1.Shard, removed: Sequence[int] = ()) -> None:
        """Changes the shards in one revision. Any thread may call it."""
        self._history.append(Update(len(self._history) + 1, shards=list(shards), removed=list(map(owned, removed))))

    def _check(self, call: str) -> None:
        if code := self.errors.get(call):
            raise MeshError(code, f"scripted {code}", retryable=code in ("unavailable", "rate_limited"))

    async def join(self, request: v1.JoinPeerRequest, timeout: float) -> str:
        self.joins.append(request.nonce)
        self.joined_with_mark = request.history_mark
        self._check("join")
        return "a"

    async def heartbeat(self, request: v1.HeartbeatRequest) -> v1.HeartbeatResponse:
        self.heartbeats.append(request)
        self._check("heartbeat")
        await asyncio.sleep(self.heartbeat_delay)
        return self.response

    async def watch(self, peer: str, mesh: str, epoch: int) -> AsyncGenerator[Begun | Update | Broken, None]:
        while code := self.errors.get("watch"):
            yield Broken(MeshError(code, f"scripted {code}"))
            await asyncio.sleep(0.5)
        yield Begun("m", self.response.epoch)
        revision = len(self._history)
        current: dict[tuple[str, int], v1.Shard] = {}
        for update in self._history[:revision]:
            for shard in update.removed:
                del current[shard.namespace, shard.shard]
            current |= {(shard.namespace, shard.shard): shard for shard in update.shards}
        yield Update(revision, True, list(current.values()))
        while True:
            await asyncio.sleep(0.05)
            for update in self._history[revision:]:
                revision += 1
                yield update

    async def acknowledge(self, request: v1.AcknowledgeMoveRequest) -> None:
        self._check("acknowledge")
        self.acks.append((request.shard, request.step, request.failed))

    async def leave(self, peer: str, timeout: float, has_failed: bool) -> None:
        self.has_left, self.has_failed = True, has_failed

    async def report_crash(self, peer: str, timeout: float) -> None:
        self.has_crashed = True

    async def report_unsaved(self, peer: str, namespace: str, ranges: Iterable[HashRange], detail: str) -> None:
        self.unsaved.append((list(ranges), detail))

    async def close(self) -> None:
        self.is_closed = True


class VirtualLoop(asyncio.SelectorEventLoop):
    """Jumps to the next timer instead of waiting for it. It does not wait for threads."""

    def __init__(self) -> None:
        self.now = 0.0
        loop = self

        class Selector(selectors.SelectSelector):
            def select(self, timeout: float | None = None) -> list[tuple[selectors.SelectorKey, int]]:
                assert timeout is not None and loop.now < 3600, "the test waits forever"
                loop.now += timeout
                return []

        super().__init__(Selector())

    def time(self) -> float:
        return self.now
