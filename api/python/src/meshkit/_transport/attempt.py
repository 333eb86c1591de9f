"""One request to one endpoint."""

import asyncio
from collections.abc import Iterator
from contextlib import contextmanager
from time import monotonic
from typing import Any, Generic, TypeAlias

import grpc
from google.protobuf.message import DecodeError, Message
from grpc import ChannelConnectivity

from meshkit import v1
from meshkit._clock import LEASE_CLOCK
from meshkit._errors import MeshError
from meshkit._tasks import within
from meshkit._transport.failure import Failure, Headers, Outcome, from_status, parse_binary, unconfirmed, unsent
from meshkit._transport.pool import CONNECT_TIMEOUT
from meshkit._transport.rpc import M, Meta, Options, Rpc
from meshkit._transport.session import Session

_UnaryMethod: TypeAlias = "grpc.aio.UnaryUnaryMultiCallable[bytes, bytes]"


class Attempt(Generic[M]):
    """Holds a connection until `close`. Its methods raise Failure."""

    meta: Meta
    """Set by `send` and `open`."""
    response: M
    """Set by `send`."""

    def __init__(
        self, session: Session, endpoint: str, rpc: Rpc[M], options: Options, is_forwarded: bool = False
    ) -> None:
        """With `is_forwarded`, a follower forwards the request to its leader, instead of redirecting it."""
        self._session = session
        self._endpoint = endpoint
        self._rpc = rpc
        self._options = options
        self._is_forwarded = is_forwarded
        self._version = 0 if rpc.is_probe else session.directory.table.version_for(endpoint)
        self._authorization = session.authorization()
        self._connection = session.pool.acquire(endpoint)
        self._stream: grpc.aio.UnaryStreamCall[bytes, bytes] | None = None

    async def close(self) -> None:
        if self._stream is not None:
            self._stream.cancel()
        await self._session.pool.release(self._connection)

    async def send(self, request: Message, deadline: float) -> None:
        """Makes a unary call."""
        with self._translate_errors():
            await self._connect(deadline)
            method: _UnaryMethod = self._connection.channel.unary_unary(self._rpc.path)
            began = LEASE_CLOCK()
            call = method(request.SerializeToString(), timeout=deadline - monotonic(), metadata=self._metadata())
            self.response = self._rpc.response.FromString(await call)
            headers = _headers(await call.initial_metadata())
        self._accept(headers)
        lease_ms = _number(headers, "mesh-lease-ms")
        has_key = getattr(request, "idempotency_key", "") or self._options.idempotency_key
        # The lease counts from the request's arrival. Each of the two clocks may be off by 1 %.
        if has_key and lease_ms is not None and (LEASE_CLOCK() - began) * 1000 > lease_ms * 99 / 101:
            raise unconfirmed(f"{self._endpoint} responded after its cluster's lease may have ended")

    async def open(self, request: Message, deadline: float) -> None:
        """Begins a stream. The deadline applies only to its headers."""
        with self._translate_errors():
            await self._connect(deadline)
            method: grpc.aio.UnaryStreamMultiCallable[bytes, bytes]
            method = self._connection.channel.unary_stream(self._rpc.path)
            self._stream = method(request.SerializeToString(), metadata=self._metadata())
            headers = _headers(await within(deadline - monotonic(), self._stream.initial_metadata()))
            if not headers:
                # A node sends headers with every stream. A refusal has only trailers, and reading raises it.
                await within(deadline - monotonic(), self._stream.read())
                raise unconfirmed(f"{self._endpoint} began a stream without MeshKit's headers")
        self._accept(headers)

    async def read(self, silence_max: float) -> M | None:
        """Returns the stream's next message, or None after the last."""
        assert self._stream is not None
        # A client that only reads a stream must also notice that its credentials change or expire.
        self._session.credentials.check()
        with self._translate_errors():
            data = await within(silence_max, self._stream.read())
            return self._rpc.response.FromString(data) if isinstance(data, bytes) else None

    async def _connect(self, deadline: float) -> None:
        """Connects before sending, so that a failure here proves that the request was not applied."""
        channel = self._connection.channel
        give_up = monotonic() + CONNECT_TIMEOUT
        try:
            while (state := channel.get_state(try_to_connect=True)) is not ChannelConnectivity.READY:
                if state in (ChannelConnectivity.TRANSIENT_FAILURE, ChannelConnectivity.SHUTDOWN):
                    # gRPC reveals the cause only to a call. This one is harmless if it does get through.
                    can_i: _UnaryMethod = channel.unary_unary("/meshkit.v1.AuthService/CanI")
                    await can_i(b"", timeout=deadline - monotonic())
                    return
                await within(min(deadline, give_up) - monotonic(), channel.wait_for_state_change(state))
            return
        except grpc.aio.AioRpcError as error:
            reason = error.details() or error.code().name
            self._session.pool.discard(self._connection)
        except TimeoutError:
            reason = "timed out"
            self._session.pool.discard_if_silent(self._connection, self._session.directory.table.nodes.spread)
        raise unsent(self._endpoint, reason + self._session.pool.resolver.stale_note(self._endpoint))

    def _metadata(self) -> tuple[tuple[str, str], ...]:
        table = self._session.directory.table
        headers = {
            "authorization": self._authorization,
            "mesh-routing": str(self._version),
            "mesh-root-timeline": table.root if table.is_listed(self._endpoint) else None,
            "mesh-consistency": None if self._rpc.mutation else self._options.consistency,
            "mesh-route": "forward" if self._is_forwarded else None,
            "mesh-dry-run": "true" if self._options.dry_run else None,
            "idempotency-key": self._options.idempotency_key,
        }
        return tuple((name, value) for name, value in headers.items() if value)

    @contextmanager
    def _translate_errors(self) -> Iterator[None]:
        try:
            yield
            self._connection.active_at = monotonic()
            return
        except grpc.aio.AioRpcError as error:
            headers = _headers(error.initial_metadata(), error.trailing_metadata())
            failure = from_status(self._endpoint, error.code(), error.details() or "", headers)
            self._learn_routing(headers, failure.is_from_other_mesh)
            # A stream's first headers may be days old, and would replace a newer list.
            self._learn_nodes(_headers(error.trailing_metadata()))
            if failure.error.problem and failure.error.code == "not_active":
                with self._session.directory.update() as table:
                    table.learn_from_refusal(self._endpoint, failure.error.problem)
        except TimeoutError:
            failure = unconfirmed(f"{self._endpoint} did not respond in time", "deadline_exceeded")
        except DecodeError:
            self._session.avoid(self._endpoint)
            failure = Failure(MeshError("internal", f"cannot parse the response of {self._endpoint}"), Outcome.UNKNOWN)
        except (asyncio.CancelledError, grpc.aio.UsageError):
            # Closing a channel cancels its calls, which must not look like a cancellation of the caller's task.
            self._session.pool.check_open()
            raise
        if failure.error.code == "deadline_exceeded":
            self._session.pool.discard_if_silent(self._connection, self._session.directory.table.nodes.spread)
        elif failure.broke:
            self._session.pool.discard(self._connection)
        failure.authorization = self._authorization
        raise failure from None

    def _learn_routing(self, headers: Headers, is_expected: bool) -> None:
        with self._session.directory.update() as table:
            if routing := parse_binary(v1.Routing, headers.get("mesh-routing-bin")):
                table.learn(self._endpoint, routing)
            elif is_expected and "mesh-routing-bin" not in headers:
                table.mark_foreign(self._endpoint)
        if self._session.role and headers:
            table.nodes.set_spread((_number(headers, "mesh-spread-ms") or 0) / 1000)

    def _learn_nodes(self, headers: Headers) -> None:
        if self._session.role and (listed := parse_binary(v1.NodeEndpoints, headers.get("mesh-nodes-bin"))):
            self._session.directory.table.learn_nodes(self._endpoint, listed)

    def _accept(self, headers: Headers) -> None:
        self._session.credentials.token.on_accepted(self._authorization)
        self._learn_routing(headers, self._version == 0)
        self._learn_nodes(headers)
        self.meta = Meta(
            endpoint=self._endpoint,
            request_id=str(headers.get("mesh-request-id", "")),
            revision=_number(headers, "mesh-revision"),
            epoch=_number(headers, "mesh-epoch"),
            staleness_ms=_number(headers, "mesh-staleness-ms"),
            replayed=headers.get("mesh-replayed") == "true",
            approval_needed=str(headers.get("mesh-approval-needed", "")),
            preview=parse_binary(v1.Preview, headers.get("mesh-preview-bin")),
        )


def _headers(*parts: Any) -> Headers:
    """Merges gRPC metadata, which iterates as pairs although its stubs declare a mapping."""
    return {name: value for part in parts for name, value in part or ()}


def _number(headers: Headers, name: str) -> int | None:
    try:
        return int(headers.get(name, ""))
    except ValueError:
        return None
