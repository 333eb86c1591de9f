"""The blocking and the asyncio `Member`."""

from __future__ import annotations

import asyncio
import contextlib
import logging
import math
import signal
import sys
import threading
import time
import traceback
from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, ClassVar, TypedDict

from meshkit import _loop
from meshkit._clock import LEASE_CLOCK
from meshkit._context import ContextLike
from meshkit._errors import MeshError
from meshkit._keys import key_hash
from meshkit._member.claims import ClaimTable, Hold
from meshkit._member.invoker import Invoker
from meshkit._member.listener import find_methods
from meshkit._member.model import Claim, ReadClaim, Report, Shard
from meshkit._member.options import Options
from meshkit._member.runner import STOP_OVERRUN_MAX_S, Runner
from meshkit._member.wire import ClientWire
from meshkit._member.work import Account, Work
from meshkit._token import Token

if TYPE_CHECKING:
    from typing_extensions import Self, Unpack


class JoinOptions(TypedDict, total=False):
    name: str | None
    """The peer's name. The default is $MESH_PEER_NAME, or else is derived from the service and the endpoint."""
    region: str
    zone: str
    labels: Mapping[str, str] | None
    weight: int
    timeout: float
    """Seconds to wait for the control plane, or for the name to become free; 30 by default."""
    listener_timeout: float
    """Seconds after which a callback, or the wait of a stop for held claims, counts as failed; 30 by default."""
    stop_within: float
    """Seconds that `stop` may spend on the hand-over; 25 by default."""
    lease: float | None
    """Asks for this lease in seconds, up to the namespace's. With a short one, a hung process is replaced sooner."""
    exit_proof: bool
    """If false, no proof file is written and no sentinel starts. After a crash, the shards then wait for the lease."""
    restart_wait: float
    """Seconds for which the shards wait for a successor under the same name after a crash; 0 by default."""
    end_on_failed_start: bool
    """If true, an exception in `Listener.start` ends the peer. By default only that shard is retried."""


def _warn_of_gunicorn_preload() -> None:
    """A peer in gunicorn's master would look healthy and own shards, but no worker could serve them."""
    for frame, _ in traceback.walk_stack(None):
        if (frame.f_globals.get("__name__"), frame.f_code.co_name) == ("gunicorn.arbiter", "setup"):
            logging.getLogger("meshkit").error(
                "joining while gunicorn preloads the application: its master gets the shards, and no worker can serve"
                " them; use meshkit.asgi.Middleware, or join in each worker with an endpoint of its own"
            )


def _is_crash(error: object) -> bool:
    """Returns false for Ctrl-C, a cancellation, and an exit whose code means success or a requested stop."""
    if isinstance(error, SystemExit):
        return error.code not in (None, 0, 128 + signal.SIGINT, 128 + signal.SIGTERM)
    # A BaseExceptionGroup can hold both kinds.
    return isinstance(error, Exception) or any(map(_is_crash, getattr(error, "exceptions", ())))


def _uncaught_exception() -> object:
    """Returns the exception that ends the interpreter, if any. An interactive one outlives its exceptions."""
    return None if hasattr(sys, "ps1") else getattr(sys, "last_value", None)


class _BaseMember:
    """The methods that never wait. They are safe in any thread, callback or signal handler."""

    _ALLOWS_ASYNC: ClassVar[bool]

    def __init__(
        self,
        service: str,
        listener: object = None,
        *,
        endpoint: str | Sequence[str],
        context: ContextLike = None,
        **options: Unpack[JoinOptions],
    ) -> None:
        if unknown := options.keys() - JoinOptions.__annotations__.keys():
            raise TypeError(
                f"unknown option {min(unknown)!r}: expected one of {', '.join(JoinOptions.__annotations__)}"
            )
        _warn_of_gunicorn_preload()
        self._options = Options(service, endpoint, **options)
        methods = find_methods(listener, allow_async=self._ALLOWS_ASYNC)
        attach = methods.pop("attach", None)
        self._invoker = Invoker(methods, self._options.listener_timeout, allow_async=self._ALLOWS_ASYNC)
        wire = ClientWire(context, self._options)
        self._runner = Runner(self._options, self._invoker, wire, ClaimTable(LEASE_CLOCK, self._caller))
        if attach:
            attach(self)
        self._created()

    def _created(self) -> None:
        """Runs at the end of the constructor."""

    @staticmethod
    def _caller() -> object:
        """Identifies the thread or task that a call to `stop` or `wait` would block."""
        return threading.get_ident()

    @property
    def id(self) -> str:
        """The peer's name in the mesh."""
        return self._runner.peer

    @property
    def shards(self) -> dict[Shard, Token]:
        """A copy of the shards that may be served at this moment, with their fencing tokens."""
        return self._claims().tokens()

    def hold(self, key: bytes | str, *, namespace: str | None = None, peer: str | None = None) -> Hold[Claim]:
        """Serve each request inside `with member.hold(key) as claim`, and refuse it if `claim` is None.

        The shard's stop waits for the end of the block. The lease does not: send `claim.token` with every write.
        `namespace` defaults to the service's name. `peer` is the `Owner.peer` that the client meant to reach.
        It keeps this process from serving the requests of another one that had its port.
        """
        return Hold(self._claims().find, self._caller, self._namespace(namespace, peer), key)

    def hold_read(self, key: bytes | str, *, namespace: str | None = None, peer: str | None = None) -> Hold[ReadClaim]:
        """Works like `hold` for a request that changes nothing. It also succeeds on a reader, and gives no token."""
        return Hold(self._claims().find_read, self._caller, self._namespace(namespace, peer), key)

    def claim(self, key: bytes | str, *, namespace: str | None = None) -> Claim | None:
        """Returns the right to serve `key` at this instant, or None. Unlike `hold`, it does not delay a hand-over."""
        found = self._claims().find(namespace or self._options.service, key)
        return found[1] if found else None

    def claim_read(self, key: bytes | str, *, namespace: str | None = None) -> ReadClaim | None:
        """Returns the right to serve a read of `key` at this instant, as its owner or as a reader, or None."""
        found = self._claims().find_read(namespace or self._options.service, key)
        return found[1] if found else None

    def record(self, shard: int | Claim | ReadClaim, cost: float = 1, *, read: bool = False) -> None:
        """Adds a request's cost to a shard's load, for the rebalancer. All peers must use the same unit.

        In an elastic namespace, pass the claim: the mesh needs its key's hash to split the shard.
        A `ReadClaim` or `read=True` marks load that readers could take over.
        """
        hash = None
        if isinstance(shard, Claim):
            hash, shard = shard._hash, shard.shard
        elif isinstance(shard, ReadClaim):
            hash, read = shard.hash if shard.shard.is_elastic else None, True
            shard = shard.shard
        namespace = shard.namespace if isinstance(shard, Shard) else self._options.service
        self._claims().record((namespace, int(shard)), cost, hash, read)

    def report(
        self, *, busy: bool = False, capacity: int = 0, load: int = 0, telemetry: Mapping[str, int] | None = None
    ) -> None:
        """Replaces the figures that heartbeats carry. A busy peer asks for no further shards.

        If `load` is 0, it is the recorded cost per second. If `capacity` is 0, peers count as strong as their weights.
        """
        self._runner.shared.report = Report(busy, capacity, load, dict(telemetry or {}))

    def __repr__(self) -> str:
        return f"<Member {self.id!r} of service {self._options.service!r}>"

    def _namespace(self, namespace: str | None, peer: str | None) -> str:
        # No namespace has an empty name.
        return (namespace or self._options.service) if peer in (None, self.id) else ""

    def _claims(self) -> ClaimTable:
        self._check_usable()
        return self._runner.shared.claims

    def _check_usable(self) -> None:
        _loop.check_fork()
        if self._runner.task is None:
            raise RuntimeError("cannot use a member before it joins: use `async with` or `await Member.join(...)`")

    def _check_may_wait(self) -> None:
        self._check_usable()
        if self._invoker.in_callback():
            raise RuntimeError("cannot wait for a member in its own listener: the member waits for the callback")
        if self._is_caller_serving():
            raise RuntimeError("cannot wait for a member inside `hold`: the member waits for the claim")

    def _request_stop(self, has_crashed: bool = False) -> bool:
        """Returns true if the caller can wait for the end. A forked child must not stop its parent's peer."""
        task = self._runner.task
        if task is None or task.done() or _loop.forked:
            return False
        with contextlib.suppress(RuntimeError):  # The loop has been closed.
            task.get_loop().call_soon_threadsafe(self._runner.stop, has_crashed)
        return not self._invoker.in_callback() and not self._is_caller_serving()

    def _is_caller_serving(self) -> bool:
        drainer = self._runner.shared.callbacks.drainer
        return self._runner.shared.claims.is_held_by_caller() or bool(drainer and drainer.is_serving_caller())

    def _outcome(self, ended: bool) -> bool:
        if ended and self._runner.error:
            raise self._runner.error
        return ended


class Member(_BaseMember):
    """A peer of a service. The constructor joins as `join` does, and the end of a `with` block calls `stop`.

    If an exception ends the block, the peer stops its shards and reports a crash instead of handing them over.
    """

    _ALLOWS_ASYNC = False

    @classmethod
    def join(
        cls,
        service: str,
        endpoint: str | Sequence[str],
        listener: object = None,
        *,
        context: ContextLike = None,
        **options: Unpack[JoinOptions],
    ) -> Self:
        """Joins `service`, and returns once heartbeats and the shard watch work. Shards arrive afterwards.

        `endpoint` is the "host:port" at which routers reach this process. `listener` has any methods of `Listener`.
        Raises MeshError, after which nothing keeps running.
        """
        return cls(service, listener, endpoint=endpoint, context=context, **options)

    def wait(self, timeout: float | None = None) -> bool:
        """Returns true once the peer has stopped, or false after `timeout`. Raises the MeshError that ended it."""
        self._check_may_wait()
        return self._outcome(self._wait_for_end(math.inf if timeout is None else timeout))

    def stop(self, *, wait: bool = True) -> None:
        """Hands the shards over and leaves. Keep serving requests until the peer has stopped.

        Safe to repeat, and safe in a signal handler. In a callback or inside `hold` it never waits.
        """
        limit = self._options.stop_within + STOP_OVERRUN_MAX_S
        if self._request_stop() and wait and not self._wait_for_end(limit):
            raise MeshError("deadline_exceeded", f"peer {self.id} did not stop within {limit:g} s")

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *exception: object) -> None:
        self._request_stop(any(map(_is_crash, exception[1:2])))
        self.stop()

    def _created(self) -> None:
        # threading.Event would deadlock if a signal handler interrupted its `wait` and waited too.
        self._running = threading.Lock()
        self._running.acquire()
        _loop.run(self._join())

    async def _join(self) -> None:
        unregister = _loop.at_exit(lambda: self._runner.exit(_is_crash(_uncaught_exception())))

        def ended(_: object) -> None:
            self._running.release()
            unregister()

        self._runner.start().add_done_callback(ended)
        await self._runner.wait_joined()

    def _wait_for_end(self, timeout: float) -> bool:
        task, deadline = self._runner.task, time.monotonic() + timeout
        while task and not task.done():
            if not (left := deadline - time.monotonic()) > 0:
                return False
            # The slices let Python run the handler of a signal that another thread received.
            if self._running.acquire(timeout=min(left, 0.2)):
                self._running.release()
        return True


class AsyncMember(_BaseMember):
    """A peer of a service, on the caller's event loop. Use `await Member.join(...)` or `async with Member(...)`."""

    _ALLOWS_ASYNC = True

    @classmethod
    async def join(
        cls,
        service: str,
        endpoint: str | Sequence[str],
        listener: object = None,
        *,
        context: ContextLike = None,
        **options: Unpack[JoinOptions],
    ) -> Self:
        """Joins `service`; see `meshkit.Member.join`. Nothing keeps running after an error or a cancellation."""
        return await cls(service, listener, endpoint=endpoint, context=context, **options).__aenter__()

    def begin(self, claim: Claim | ReadClaim, key: bytes | str, cost: float = 1, *, read: bool = False) -> Work:
        """Records a request's cost as `record` does, and measures the request until `end`. Use it on the event loop."""
        shard, hash, read = claim.shard, key_hash(key), read or isinstance(claim, ReadClaim)
        account = Account((shard.namespace, int(shard)), hash if shard.is_elastic else None, read)
        return Work(self._claims().ledger, account, hash, cost)

    async def placeable(self) -> None:
        """Waits until the mesh counts the peer as alive, and so can give it shards. Report readiness only afterwards.

        It ignores a cordon, and also returns once the peer stops, or after 10 s.
        """
        self._check_usable()
        await self._runner.wait_placeable()

    async def wait(self, timeout: float | None = None) -> bool:
        """Returns true once the peer has stopped, or false after `timeout`. Raises the MeshError that ended it."""
        self._check_may_wait()
        return self._outcome(await self._runner.wait(timeout))

    async def stop(self) -> None:
        """Hands the shards over and leaves, even if the caller is cancelled. In a callback or `hold` it never waits."""
        if self._request_stop():
            await self._runner.wait()

    def stop_nowait(self) -> None:
        """Begins to stop. Use it in `loop.add_signal_handler` or in another thread."""
        self._request_stop()

    async def __aenter__(self) -> Self:
        if self._runner.task is None:
            self._runner.start()
        await self._runner.wait_joined()
        return self

    async def __aexit__(self, *exception: object) -> None:
        self._request_stop(any(map(_is_crash, exception[1:2])))
        await self.stop()

    @staticmethod
    def _caller() -> object:
        try:
            return asyncio.current_task()
        except RuntimeError:  # The caller is another thread.
            return None
