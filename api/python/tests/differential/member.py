"""Plays a trace against a whole member, in virtual time. Each call of the member waits until the trace ends it.

api/client/src/peer/tests/traced_member.rs is the same player for the Rust SDK.
"""

import asyncio
import contextlib
import math
from collections.abc import AsyncGenerator, Callable, Iterable
from typing import Any
from unittest.mock import patch

from fake_wire import VirtualLoop
from google.protobuf.json_format import ParseDict

from differential.core import Json
from meshkit import MeshError, ReadClaim, Shard, Source, StopReason, Token, aio, v1
from meshkit._feed import Begun, Broken, Update
from meshkit._member.claims import Hold
from meshkit._member.invoker import Invoker


class Script:
    """The mesh and the listener of the member."""

    def __init__(self) -> None:
        self.calls: list[str] = []
        self.suspended = 0.0
        self.is_refused = self.is_leaving = self.has_skipped_call = False
        self._waiting: list[tuple[str, asyncio.Future[Json]]] = []
        self._watch: asyncio.Queue[Begun | Update | Broken] = asyncio.Queue()
        self._joins = 0

    def waiting(self) -> list[str]:
        """Returns the names of the calls that wait for their result, such as "stop 0"."""
        self._waiting = [(name, ended) for name, ended in self._waiting if not ended.done()]
        return [name for name, _ in self._waiting]

    def end_call(self, event: Json) -> None:
        if event["call"] in (names := self.waiting()):
            self.is_refused |= (event["call"], event.get("error")) == ("heartbeat", "not_found")
            self._waiting[names.index(event["call"])][1].set_result(event)

    def show(self, event: Json) -> None:
        if event["type"] == "begun":
            self._watch.put_nowait(Begun(event["mesh"], event["epoch"]))
        elif event["type"] == "diverged":
            self._watch.put_nowait(Broken(MeshError("diverged", "scripted")))
        else:
            shards = [ParseDict(record, v1.Shard()) for record in event.get("shards", [])]
            removed = [v1.Shard(namespace="orders", shard=number) for number in event.get("gone", [])]
            self._watch.put_nowait(Update(event["revision"], event["type"] == "snapshot", shards, removed))

    async def _call(self, name: str, *arguments: object) -> Json:
        self.calls.append(f"{name}: {' '.join(map(str, arguments))}")
        ended: asyncio.Future[Json] = asyncio.Future()
        self._waiting.append((name, ended))
        if name.startswith(("start", "resize")):
            # Like a thread, and like the Rust SDK's start and resize, it cannot be cancelled.
            while not ended.done():
                with contextlib.suppress(asyncio.CancelledError):
                    await asyncio.shield(ended)
        event = await ended
        if code := event.get("error"):
            raise MeshError(code, "scripted", retryable=code == "deadline_exceeded")
        return event

    async def join(self, request: v1.JoinPeerRequest, timeout: float) -> str:
        """Admits the member once. The pause before another join is random, so traces do not cover it."""
        self._joins += 1
        if self._joins > 1:
            await asyncio.Future()
        return "a"

    async def heartbeat(self, request: v1.HeartbeatRequest) -> v1.HeartbeatResponse:
        self.is_leaving = request.condition == v1.Presence.LEAVING
        event = await self._call("heartbeat", v1.Presence.Condition.Name(request.condition), request.seen_revision)
        return ParseDict(event["response"], v1.HeartbeatResponse())

    async def watch(self, peer: str, mesh: str, epoch: int) -> AsyncGenerator[Begun | Update | Broken, None]:
        self.calls.append(f"watch: {mesh} {epoch}")
        while True:
            yield await self._watch.get()

    async def acknowledge(self, request: v1.AcknowledgeMoveRequest) -> None:
        step, token = v1.Shard.Move.Step.Name(request.step), Token(request.token.mesh_epoch, request.token.shard_epoch)
        await self._call(f"acknowledge {request.shard}", request.begun, step, token, str(request.failed).lower())

    async def leave(self, peer: str, timeout: float, has_failed: bool) -> None:
        self.calls.append("leave")

    report_crash = leave

    async def close(self) -> None:
        pass

    async def prepare(self, shard: Shard, owner: Source | None) -> None:
        await self._call(f"prepare {shard}", owner.peer if owner else "")

    async def abandon(self, shard: Shard) -> None:
        self.calls.append(f"abandon {shard}")

    async def start(self, shard: Shard, token: Token) -> None:
        await self._call(f"start {shard}", token)

    async def stop(self, shard: Shard, token: Token, why: StopReason) -> None:
        await self._call(f"stop {shard}", token, why)

    async def resize(self, old: dict[Shard, Token], new: dict[Shard, Token]) -> None:
        sides = (" ".join(f"{shard}@{token}" for shard, token in side.items()) for side in (old, new))
        await self._call(f"resize {next(iter(old))}", " -> ".join(sides))

    async def follow(self, shard: Shard, owner: Source, is_reader: bool) -> None:
        self.calls.append(f"follow {shard}: {owner.peer} {str(is_reader).lower()}")

    async def unfollow(self, shard: Shard) -> None:
        self.calls.append(f"unfollow {shard}")


def play(settings: Json, steps: Iterable[Json], script: Script) -> list[Json]:
    """Returns the member's calls and claims at each step. It takes a step only after it has played the one before."""
    call = Invoker.call

    def observed(
        invoker: Invoker, name: str, *arguments: Any, begin: Callable[[], bool] = lambda: True, **options: Any
    ) -> Any:
        def begin_or_skip() -> bool:
            is_wanted = begin()
            script.has_skipped_call |= not is_wanted and "resizing" in settings
            return is_wanted

        return call(invoker, name, *arguments, begin=begin_or_skip, **options)

    with (
        patch.object(Invoker, "call", observed),
        contextlib.closing(VirtualLoop()) as loop,
        patch("meshkit._member.member.ClientWire", lambda *_: script),
        patch("meshkit._member.member.LEASE_CLOCK", lambda: loop.time() + script.suspended),
    ):
        decisions = loop.run_until_complete(_play(settings, steps, script))
        while tasks := asyncio.all_tasks(loop):
            for name in script.waiting():
                script.end_call({"call": name, "error": "closed"})
            for task in tasks:
                task.cancel()
            loop.run_until_complete(asyncio.wait(tasks, timeout=1))
        loop.run_until_complete(loop.shutdown_asyncgens())
        return decisions


async def _play(settings: Json, steps: Iterable[Json], script: Script) -> list[Json]:
    listener_timeout, stop_within = settings["listenerTimeout"] / 1000, settings["stopWithin"] / 1000
    resizing = settings.get("resizing", "restart")
    if resizing != "call":
        script.resize = None  # type: ignore[assignment, method-assign]
    member = aio.Member(
        "orders", script, endpoint="a:1", timeout=86_400, listener_timeout=listener_timeout, stop_within=stop_within
    )
    if resizing == "swap":
        # A program gets this only without `start` and `stop`, which the trace needs.
        member._runner.shared.callbacks.swaps = member._runner.shared.callbacks.resizes = True
    joining = asyncio.create_task(member.__aenter__())
    holds: list[tuple[str, Hold[Any], bool]] = []
    decisions = []
    stop_deadline, is_ending = math.inf, False
    for step in steps:
        is_preparing = any(name.startswith("prepare") for name in script.waiting())
        is_reading = any(is_reader for *_, is_reader in holds)
        await asyncio.sleep(step["at"] / 1000 - asyncio.get_running_loop().time())
        event, has_joined = step["event"], joining.done() and not joining.exception()
        match event["type"]:
            case "return":
                script.end_call(event)
            case "suspend":
                script.suspended += event["length"] / 1000
            case "hold" | "holdRead" if has_joined:
                hold: Hold[Any] = (member.hold if event["type"] == "hold" else member.hold_read)(event["key"])
                if claim := hold.__enter__():
                    holds.append((event["key"], hold, isinstance(claim, ReadClaim) and claim.is_reader))
            case "release":
                if event["key"] in (keys := [key for key, *_ in holds]):
                    holds.pop(keys.index(event["key"]))[1].__exit__()
            case "stop" if has_joined:
                member.stop_nowait()
                stop_deadline = min(stop_deadline, step["at"] + settings["stopWithin"])
            case "tick" | "hold" | "holdRead" | "stop":
                pass
            case _:
                script.show(event)
        # Virtual time advances only once every task waits.
        await asyncio.sleep(0.0005)
        shown = _claims(member, settings["keys"] if joining.done() and not joining.exception() else [])
        if "resizing" not in settings:
            del shown["reads"]
        # The SDKs give up on running calls at different times. From then on, only their claims must agree.
        is_ending |= script.is_refused or bool(member._runner.error) or step["at"] > stop_deadline
        is_ending |= script.is_leaving and (is_preparing or is_reading)
        decision = shown if is_ending else {"calls": script.calls, **shown}
        # A call may wait for a held read, and be withdrawn meanwhile. Python skips it, but Rust makes and undoes it.
        decisions.append({} if script.has_skipped_call else decision)
        script.calls = []
    return decisions


def _claims(member: aio.Member, keys: list[str]) -> Json:
    claims, reads = filter(None, map(member.claim, keys)), filter(None, map(member.claim_read, keys))
    return {
        "claims": [f"orders/{claim.shard} {claim.token} {claim.believed}".lower() for claim in claims],
        "reads": [f"orders/{claim.shard} {claim.is_reader} {claim.believed}".lower() for claim in reads],
    }
