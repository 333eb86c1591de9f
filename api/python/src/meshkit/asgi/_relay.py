"""Decides whether to serve, forward, hold or refuse a request."""

import asyncio
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from functools import partial
from time import monotonic
from typing import NamedTuple

from meshkit import v1
from meshkit._backoff import Backoff
from meshkit._errors import MeshError, NoOwner
from meshkit._keys import key_hash
from meshkit._member.claims import ClaimTable
from meshkit._member.counts import RequestEnd
from meshkit._member.member import AsyncMember
from meshkit._member.model import Claim, ReadClaim
from meshkit._member.obstacles import Subject
from meshkit._member.work import Work as Load
from meshkit._router import AsyncRouter, Owner, Reader
from meshkit.asgi._drain import RequestDrainer
from meshkit.asgi._endpoints import PROBE_S, Endpoints
from meshkit.asgi._forward import Forwarder
from meshkit.asgi._hop import HopEnd, refusal
from meshkit.asgi._log import warn_throttled
from meshkit.asgi._namespace import Namespace
from meshkit.asgi._request import RETRY_AFTER, App, Header, HttpError, OverloadError, Receive, Request, Send
from meshkit.asgi._service import AppCall, RequestLimit
from meshkit.asgi._work import FORWARDED, KEYLESS, Kind, Work

_HELD_MAX = 10_000
_BACKLOG_AFTER_S = 1
_READ_AHEAD_S = 0.1
# The agent waits as long for a body that has the key.
_KEY_BODY_WAIT_MAX_S = 30


class RelayOptions(NamedTuple):
    hold: float
    idle_timeout: float


@dataclass
class Relay:
    app: App
    options: RelayOptions
    limit: RequestLimit
    namespace: Namespace
    endpoint: str
    member: AsyncMember
    router: AsyncRouter
    endpoints: Endpoints
    drainer: RequestDrainer
    _held: int = 0

    @property
    def hop_end(self) -> HopEnd:
        return HopEnd(self.namespace.id, self.member.id, self.endpoint, self.namespace.forwarding_key)

    @property
    def _claims(self) -> ClaimTable:
        return self.member._runner.shared.claims

    async def find_key(self, request: Request, is_required: bool) -> bytes | None:
        """Refuses and counts a request whose key cannot be read, or is missing although it `is_required`."""
        sources = self.namespace.rules.keys
        body = await self._read_body_for_key(request) if sources.needs_body(request) else b""

        try:
            key = sources.find(request, body)
            if key is None and is_required and not request.is_preflight():
                raise HttpError(400, f"cannot route the request: it has no key in {sources}")
        except HttpError as error:
            self._claims.ledger.counts.add(RequestEnd.KEYLESS)
            warn_throttled("responded with 400: %s", error)
            raise
        return key

    async def _read_body_for_key(self, request: Request) -> bytes | None:
        """Returns None if the body is too large. The application, or the next peer, still gets all of it."""
        if request.scope["type"] != "http" or request.body.length == 0:
            return b""

        try:
            async with asyncio.timeout(min(self.options.idle_timeout, _KEY_BODY_WAIT_MAX_S)):
                return await request.body.read_ahead()
        except OSError:
            why = "the body, which has the key, broke off or did not arrive in time"
            raise HttpError(400, f"cannot route the request: {why}") from None

    async def serve_keyless(self, request: Request, send: Send) -> None:
        if work := self._admit(KEYLESS, None, request):
            await self._serve(work, b"", None, request, send)
        elif request.is_preflight():
            # The application has shut down, but the request that follows would still be forwarded. Any peer will do.
            await self.route(b"", request, send)
        else:
            raise HttpError(503, "cannot serve the request: the application has shut down", RETRY_AFTER)

    async def route(self, key: bytes, request: Request, send: Send) -> None:
        try:
            await self._route(key, request, send)
        except OverloadError as error:
            # An owner counts its own refusals.
            if not error.is_of_other_peer:
                self._claims.ledger.counts.add(RequestEnd.OVERLOADED)
            raise
        except HttpError as error:
            is_broken_upload = error.status == 502 and request.body.is_open
            if error.status >= 500 and not is_broken_upload:
                self._claims.ledger.counts.add(RequestEnd.UNDELIVERED)
            raise

    async def _route(self, key: bytes, request: Request, send: Send) -> None:
        """Does not use `Router.call`, which repeats a running request if its key gets another owner."""
        follower, backoff, held_for, hash = self.router._follower, Backoff(0.02, 0.5), 0.0, key_hash(key)
        arrived, may_refuse, has_waited = monotonic(), request.is_forwarded, False
        # A peer that has forwarded the request must get the 503 before it gives up with an unknown outcome.
        turn_deadline = arrived + self.options.idle_timeout * 0.9
        if self.namespace.rules.reads.match(request) and await self._try_reader(key, request, send):
            return
        while True:
            known, began = follower.map, monotonic()
            request.is_backlog |= began > arrived + _BACKLOG_AFTER_S
            try:
                claim = self.member.claim(key, namespace=self.namespace.id)
                if claim and (work := self._admit(hash, claim, request)):
                    return await self._serve(work, key, claim, request, send)
                if claim or self.drainer.is_restarting(hash):
                    with self._holding(turn_deadline - began, "its shard waits for a running request"):
                        await self.drainer.wait_for_turn(hash, turn_deadline - began)
                    has_waited = True
                    continue
                if may_refuse:
                    if await _is_repeatable(request):
                        raise refusal(*self._explain_missing_claim(key))
                    may_refuse = False
                    continue
                if (obstacle := await self._try_owner(key, request, send)) is None:
                    return
            except OverloadError:
                # Held requests arrive together, so a move alone could exceed the limit.
                if not has_waited or request.body.kept is None:
                    raise
                obstacle = "too many others wait for the service"
            has_waited = True
            # An attempt that took longer than a probe has waited at the owner, which does not count.
            began = max(began, monotonic() - PROBE_S) if held_for else monotonic()
            with self._holding(left := self.options.hold - held_for, obstacle):
                await follower.wait_for_change(known, min(backoff.next(), left))
            held_for += monotonic() - began

    async def _try_owner(self, key: bytes, request: Request, send: Send) -> str | None:
        """Returns the obstacle if the request was not sent."""
        try:
            owner = self.router.owner(key)
        except NoOwner as error:
            return error.detail
        if owner.peer == self.member.id:
            return self._explain_missing_claim(key)[0]
        # Each hop follows a newer route than the one before, so no loop forms.
        if owner.token.fence() > request.sender_fence:
            return await self._forward(key, owner, request, send)
        return f"shard {self.namespace.id}/{owner.shard} is moving"

    def _explain_missing_claim(self, key: bytes) -> tuple[str, str]:
        """Returns the reason why this peer does not serve a key, and its `Mesh-Cause`."""
        if lack := self._claims.lease.describe_lack():
            return f"peer {self.member.id} {lack}", "no_lease"
        with suppress(MeshError):
            if (owner := self.router.owner(key)).peer == self.member.id:
                namespace, number = self.namespace.id, int(owner.shard)
                starting = Subject(v1.Obstacle.STARTING, (namespace, number))
                cause = "moving" if self._claims.obstacles.since(starting) is None else "starting"
                return f"shard {namespace}/{number} is {cause}", cause
        return "this peer does not own its key", "not_owner"

    @contextmanager
    def _holding(self, time_left: float, obstacle: str) -> Iterator[None]:
        if self._held >= _HELD_MAX:
            raise HttpError(503, f"cannot hold more than {_HELD_MAX} requests: {obstacle}", RETRY_AFTER)
        if time_left <= 0:
            raise HttpError(503, f"cannot hold the request any longer: {obstacle}", RETRY_AFTER)
        self._held += 1
        try:
            yield
        finally:
            self._held -= 1

    def _kind(self, request: Request) -> Kind:
        return Kind.STREAM if self.namespace.rules.streams.match(request) else Kind.REQUEST

    def _admit(self, hash: int, claim: Claim | None, request: Request) -> Work | None:
        if (kind := self._kind(request)) is Kind.REQUEST:
            self.limit.check()
        return self.drainer.admit(hash, claim, kind, request.is_nested)

    async def _forward(self, key: bytes, to: Owner | Reader, request: Request, send: Send) -> str | None:
        """Returns the obstacle if the request can be sent again. A cut one has had its response."""
        forwarder = Forwarder(self.endpoints, self._claims.streaks, self.hop_end, request, self.options.idle_timeout)
        forward = partial(forwarder.forward, to, partial(self._has_left, key, to))
        work = self.drainer.admit(FORWARDED, None, self._kind(request))
        assert work, "no drain holds forwarded calls"
        try:
            obstacle = await self.drainer.run(work, request, send, lambda _, relay: forward(relay))
        except HttpError:
            if not work.measure:
                raise
        return None if work.measure else obstacle

    def _has_left(self, key: bytes, tried: Owner | Reader) -> bool:
        """Returns true if the map names only other peers or endpoints for the key."""
        try:
            current = self.router._readers(key) if isinstance(tried, Reader) else [self.router.owner(key)]
        except MeshError:
            return False
        return all((one.peer, one.endpoints) != (tried.peer, tried.endpoints) for one in current)

    async def _try_reader(self, key: bytes, request: Request, send: Send) -> bool:
        """Returns false if the read is left to the owner. A reader forwards too, so that one entry point still spreads."""
        if not request.is_forwarded:
            try:
                reader = self.router.reader(key)
            except NoOwner:
                return False
            if reader.is_owner:
                return False
            if reader.peer != self.member.id:
                return await self._forward(key, reader, request, send) is None
        claim = self.member.claim_read(key, namespace=self.namespace.id)
        if claim and claim.is_reader and (work := self._admit(claim.hash, None, request)):
            await self._serve(work, key, claim, request, send)
            return True
        return False

    async def _serve(
        self, work: Work, key: bytes, claim: Claim | ReadClaim | None, request: Request, send: Send
    ) -> None:
        def begin(cost: int) -> Load | None:
            return (
                self.member.begin(claim, key, cost, read=self.namespace.rules.reads.match(request)) if claim else None
            )

        async def handle(receive: Receive, send: Send) -> None:
            await AppCall(request, begin, self.limit, receive, send).run(self.app, work.kind is Kind.STREAM)

        if claim:
            request.headers += _claim_headers(work.claim or claim)
        await self.drainer.run(work, request, send, handle)


async def _is_repeatable(request: Request) -> bool:
    """Returns false if this peer must find the owner itself, because the sender may have lost the body's start."""
    with suppress(OSError):
        async with asyncio.timeout(_READ_AHEAD_S):
            return not request.sender_fence or not request.body.is_open or await request.body.read_ahead() is not None
    return False


def _claim_headers(claim: Claim | ReadClaim) -> list[Header]:
    headers = [(b"mesh-shard", b"%d" % claim.shard)]
    if claim.shard.is_elastic:
        headers.append((b"mesh-range", str(claim.shard.range).encode()))
    if isinstance(claim, ReadClaim):
        return [*headers, (b"mesh-reader", b"1")]
    return [*headers, (b"mesh-token", str(claim.token).encode()), (b"mesh-fence", claim.token.fence().encode())]
