"""The admin client. Its RPC methods are generated from the contract."""

from __future__ import annotations

from copy import copy
from dataclasses import replace
from time import monotonic
from typing import TYPE_CHECKING

from meshkit import _loop, v1
from meshkit._context import ContextLike
from meshkit._errors import MeshError, check_timeout
from meshkit._generated.methods import AsyncMethods, BlockingMethods
from meshkit._transport import probe
from meshkit._transport.call import ATTEMPT_TIMEOUT
from meshkit._transport.companions import BorrowedSecret
from meshkit._transport.nodes import Role
from meshkit._transport.session import RecentEndpoints, Session
from meshkit._transport.token import bearer

if TYPE_CHECKING:
    from typing_extensions import Self

_LONG_POLL = 30.0
_REACHABILITY_INTERVAL = 15.0


class AsyncClient(AsyncMethods):
    """Calls the mesh from one event loop. It connects on first use, and follows the leader and the active cluster."""

    def __init__(self, context: ContextLike = None) -> None:
        _loop.check_fork()
        self._session = Session.open(context)

    def with_token(self, token: str) -> Self:
        """Returns a client with another bearer token. It shares the connections, so closing either closes both."""
        client = copy(self)
        client._session = replace(self._session, token=bearer(token))
        return client

    def _with_role(self, role: Role) -> Self:
        self._session = replace(self._session, role=role)
        return self

    def _for_router(self, namespace: str) -> Self:
        self._session = replace(self._session, borrowed=BorrowedSecret(self._session.companions, namespace))
        return self._with_role(Role.ROUTER)

    def in_cluster(self, cluster: str) -> Self:
        """Returns a client that calls only `cluster` and does not follow failovers. It shares the connections."""
        client = copy(self)
        client._session = replace(self._session, pinned=cluster, recent=RecentEndpoints())
        return client

    def reload_token(self) -> bool:
        """Reads the token file again, as a refused call does. Returns True if the token changed."""
        return self._session.token is None and self._session.credentials.reload_token()

    @property
    def routing_epoch(self) -> int | None:
        """The latest epoch in a routing table; None if the mesh has one cluster."""
        return self._session.directory.table.epoch

    def reachability(self) -> tuple[list[str], list[str]]:
        """Returns the clusters that responded to their last probe, and those that did not. Starts due probes."""
        probe.start(self._session, after_success=_REACHABILITY_INTERVAL)
        probes = self._session.directory.probes
        return [id for id in probes if probes[id].reached], [id for id in probes if probes[id].reached is False]

    async def wait_operation(self, id: str, *, timeout: float = 600) -> v1.Operation:
        """Returns the operation once it has ended, successfully or not. Raises `deadline_exceeded` after `timeout`."""
        deadline = monotonic() + check_timeout(timeout)
        operation = await self.get_operation(v1.GetOperationRequest(id=id))
        while operation.state not in (v1.Operation.SUCCEEDED, v1.Operation.FAILED, v1.Operation.CANCELLED):
            wait = min(_LONG_POLL, deadline - monotonic())
            if wait <= 0:
                raise MeshError(
                    "deadline_exceeded", f"operation {id} has not ended after {timeout:g} s", retryable=True
                )
            request = v1.GetOperationRequest(id=id, wait_version=operation.version)
            request.timeout.FromMilliseconds(int(wait * 1000) + 1)
            limit = wait + self._session.context.timeout
            operation = await self.get_operation(request, timeout=limit, attempt_timeout=wait + ATTEMPT_TIMEOUT)
        return operation

    async def close(self) -> None:
        """Closes the connections. Calls and watches in progress fail with the code `closed`."""
        if not _loop.forked:
            await self._session.pool.close()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    def __repr__(self) -> str:
        return f"<meshkit client of {', '.join(self._session.context.endpoints)}>"


class Client(BlockingMethods):
    """Calls the mesh from any thread. It connects on first use, and follows the leader and the active cluster."""

    _inner: AsyncClient

    def __init__(self, context: ContextLike = None) -> None:
        self._inner = AsyncClient(context)

    def with_token(self, token: str) -> Self:
        """Returns a client with another bearer token. It shares the connections, so closing either closes both."""
        client = copy(self)
        client._inner = self._inner.with_token(token)
        return client

    def in_cluster(self, cluster: str) -> Self:
        """Returns a client that calls only `cluster` and does not follow failovers. It shares the connections."""
        client = copy(self)
        client._inner = self._inner.in_cluster(cluster)
        return client

    def wait_operation(self, id: str, *, timeout: float = 600) -> v1.Operation:
        """Returns the operation once it has ended, successfully or not. Raises `deadline_exceeded` after `timeout`."""
        return _loop.run(self._inner.wait_operation(id, timeout=timeout))

    def close(self) -> None:
        """Closes the connections. Calls and watches in progress fail with the code `closed`."""
        if not _loop.forked:
            _loop.run(self._inner.close())

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def __repr__(self) -> str:
        return repr(self._inner)
