"""Follows what all workers of a namespace must share: its request rules, and the key that proves a hop."""

import asyncio
import logging
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import aclosing, asynccontextmanager

from meshkit import v1
from meshkit._backoff import Backoff
from meshkit._client import AsyncClient
from meshkit._clock import duration
from meshkit._errors import MeshError
from meshkit._tasks import Signal, cancel
from meshkit._transport.watch import is_transient
from meshkit.asgi._keys import KeySources
from meshkit.asgi._rule_lists import RuleLists, rules_after_change, rules_at_start
from meshkit.asgi._rules import RequestRules

_KEY_TIMEOUT_S = 5
_KEY_RETRY_S = 30
_PROGRESS_INTERVAL_S = 5
_log = logging.getLogger("meshkit")


class Rules:
    """The rules in the form that reads requests. Raises MeshError if a rule is of a later release."""

    def __init__(self, lists: RuleLists, namespace: str) -> None:
        self.lists = lists
        # Only a namespace of one shard may have no key rule. Its name is then the key of all requests.
        self.keys = KeySources(lists.keys, sole_key=namespace.encode())
        self.reads = RequestRules(lists.reads)
        self.streams = RequestRules(lists.streams)


class Namespace:
    def __init__(self, client: AsyncClient, id: str, own: RuleLists, record: v1.Namespace, key: bytes) -> None:
        has_one_shard = record.shards == 1 and not record.HasField("elastic")
        self.id = id
        self.is_exclusive = record.ownership != v1.Namespace.OWNERSHIP_AFFINITY
        self.rules = Rules(rules_at_start(id, RuleLists.declared_by(record), own, has_one_shard), id)
        self.forwarding_key = key
        self._client = client
        self._own = own
        self._is_key_current = True
        self._key_outdated = Signal()

    @staticmethod
    async def load(client: AsyncClient, id: str, own: RuleLists, timeout: float) -> "Namespace":
        """Raises MeshError if the worker must not start. Without the key, it would take every other peer for a client."""
        record = await client.get_namespace(v1.GetNamespaceRequest(id=id), timeout=timeout)
        try:
            response = await client.get_forwarding_key(v1.GetForwardingKeyRequest(id=id), timeout=timeout)
        except MeshError as error:
            error.detail += f"; forwarding requests needs the key of {id}"
            raise
        return Namespace(client, id, own, record, response.key)

    @asynccontextmanager
    async def following(self, report: Callable[[str, v1.RequestRules], None]) -> AsyncIterator[None]:
        """Keeps the rules and the key current. `report` gets what the peer's next join must send."""
        self._report_to(report)
        tasks = asyncio.create_task(self._follow_rules(report)), asyncio.create_task(self._keep_key())
        try:
            yield
        finally:
            await cancel(*tasks)

    def _report_to(self, report: Callable[[str, v1.RequestRules], None]) -> None:
        report(self.id, self._own._replace(keys=self.rules.lists.keys).to_message())

    async def _follow_rules(self, report: Callable[[str, v1.RequestRules], None]) -> None:
        interval = duration(_PROGRESS_INTERVAL_S)
        request = v1.WatchNamespacesRequest(id=self.id, snapshot=True, progress_interval=interval)
        backoff = Backoff(1, 30)
        has_failed = False
        while True:
            try:
                async with aclosing(self._client.watch_namespaces(request)) as messages:
                    async for message in messages:
                        has_failed = False
                        backoff.reset()
                        self._take(message)
                        self._report_to(report)
            except MeshError as error:
                # The router has warned of an outage already.
                level = logging.DEBUG if has_failed or is_transient(error) else logging.WARNING
                _log.log(level, "cannot follow the request rules of namespace %s, retrying: %s", self.id, error)
                has_failed = True
            await asyncio.sleep(backoff.next())

    def _take(self, message: v1.WatchMessage) -> None:
        for record, may_be_another in _namespaces_in(message):
            self._adopt(RuleLists.declared_by(record))
            if may_be_another:
                self._is_key_current = False
                self._key_outdated.notify()

    def _adopt(self, declared: RuleLists) -> None:
        lists = rules_after_change(declared, self._own, self.rules.lists.keys)
        if declared.keys and lists.keys != declared.keys:
            text = "namespace %s now declares the keys %s, but this worker keeps %s until it is restarted"
            _log.warning(text, self.id, list(declared.keys), list(lists.keys))
        if lists == self.rules.lists:
            return

        try:
            self.rules = Rules(lists, self.id)
        except MeshError as error:
            _log.error("cannot follow the request rules of namespace %s, and keeps the old ones: %s", self.id, error)
        else:
            _log.info("namespace %s has new request rules: %s", self.id, lists)

    async def _keep_key(self) -> None:
        while True:
            await self._key_outdated.wait(_KEY_RETRY_S)
            if not self._is_key_current:
                await self._refresh_key()

    async def _refresh_key(self) -> None:
        """A failure keeps the known key."""
        self._is_key_current = True
        request = v1.GetForwardingKeyRequest(id=self.id)
        try:
            self.forwarding_key = (await self._client.get_forwarding_key(request, timeout=_KEY_TIMEOUT_S)).key
        except MeshError as error:
            _log.debug("cannot get the forwarding key of namespace %s, retrying: %s", self.id, error)
            self._is_key_current = False


def _namespaces_in(message: v1.WatchMessage) -> Iterator[tuple[v1.Namespace, bool]]:
    """Yields each record, and true if the namespace may have been created again or restored since the last one."""
    for item in message.snapshot.items:
        yield item.namespace, True
    for change in message.unit.changes:
        if change.after.HasField("namespace"):
            yield change.after.namespace, change.type == v1.WatchMessage.Change.ADDED
