"""A scripted gRPC server on loopback, for responses that a real node gives only by accident."""

import queue
from collections import defaultdict
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from typing import Any, NamedTuple

import grpc
from devmesh import PATIENCE
from google.protobuf.message import Message

from meshkit import Context, v1
from meshkit._generated import methods
from meshkit._generated.private_pb2 import Status
from meshkit._transport.rpc import Rpc

RPCS = {rpc.name: rpc for rpc in vars(methods).values() if isinstance(rpc, Rpc)}


class Request(NamedTuple):
    message: Any
    headers: dict[str, Any]


@dataclass
class Reply:
    """The messages of one call. A `v1.Problem` ends it with that refusal. Without a message, the call hangs."""

    messages: queue.Queue[Message | None] = field(default_factory=queue.Queue)
    headers: dict[str, str] = field(default_factory=dict)


class FakeNode(grpc.GenericRpcHandler):
    def __init__(self, tls: grpc.ServerCredentials | None = None) -> None:
        self.requests: dict[str, list[Request]] = defaultdict(list)
        self.routing: v1.Routing | None = None
        self._replies: dict[str, list[Reply]] = defaultdict(list)
        self._server = grpc.server(ThreadPoolExecutor(8), [self], options=[("grpc.so_reuseport", 0)])
        if tls:
            self.endpoint = f"https://127.0.0.1:{self._server.add_secure_port('127.0.0.1:0', tls)}"
        else:
            self.endpoint = f"http://127.0.0.1:{self._server.add_insecure_port('127.0.0.1:0')}"
        self._server.start()

    def stop(self) -> None:
        self._server.stop(None).wait(PATIENCE)

    def context(self, *others: "FakeNode", **settings: Any) -> Context:
        return Context(tuple(node.endpoint for node in (self, *others)), timeout=PATIENCE, **settings)

    def reply(self, method: str, *messages: Message, headers: dict[str, str] | None = None) -> Reply:
        """Scripts the next call of `method`. An unscripted unary call returns an empty message."""
        reply = Reply(headers=headers or {})
        for message in messages:
            reply.messages.put(message)
        self._replies[method].append(reply)
        return reply

    def service(self, handler_call_details: grpc.HandlerCallDetails) -> Any:
        rpc = RPCS[handler_call_details.method.rpartition("/")[2]]
        return grpc.unary_stream_rpc_method_handler(lambda request, call: self._serve(rpc, request, call))

    def _serve(self, rpc: Rpc[Any], request: bytes, call: Any) -> Iterator[bytes]:
        is_watch = rpc.name.startswith("Watch")
        if not self._replies[rpc.name]:
            self.reply(rpc.name, *([] if is_watch else [rpc.response()]))
        reply = self._replies[rpc.name].pop(0)
        self.requests[rpc.name].append(Request(rpc.request.FromString(request), dict(call.invocation_metadata())))
        if not call.add_callback(lambda: reply.messages.put(None)):
            return
        headers: list[tuple[str, str | bytes]] = [("mesh-request-id", "fake"), *reply.headers.items()]
        if self.routing:
            headers.append(("mesh-routing-bin", self.routing.SerializeToString()))
        while (message := reply.messages.get()) is not None:
            if isinstance(message, v1.Problem):
                status = Status()
                status.details.add().Pack(message)
                call.set_trailing_metadata([*headers, ("grpc-status-details-bin", status.SerializeToString())])
                call.abort(grpc.StatusCode.UNAVAILABLE, message.detail)
            if headers:
                call.send_initial_metadata(headers)
                headers = []
            yield message.SerializeToString()
            if not is_watch:
                return


def retryable(code: str, **fields: Any) -> v1.Problem:
    return v1.Problem(code=code, retryable=True, **fields)


def begun(epoch: int = 1, mesh: str = "dev") -> v1.WatchMessage:
    return v1.WatchMessage(begun={"mesh": mesh, "epoch": epoch})


def shard(owner: str, shard_epoch: int = 1, number: int = 0, count: int = 1) -> v1.Shard:
    return v1.Shard(
        namespace="orders",
        shard=number,
        shard_count=count,
        owner=owner,
        owner_endpoints=[f"{owner}:80"],
        token=v1.FencingToken(mesh_epoch=1, shard_epoch=shard_epoch),
    )


def ranged(number: int, first: int, last: int, owner: str = "a", shard_epoch: int = 1, *readers: str) -> v1.Shard:
    """Returns a shard of an elastic namespace."""
    record = shard(owner, shard_epoch, number, count=0)
    record.range.first, record.range.last = f"{first:016x}", f"{last:016x}"
    for reader in readers:
        record.readers.append(reader)
        record.reader_endpoints.add(peer=reader, endpoints=[f"{reader}:80"])
    return record


def snapshot(revision: int, *shards: v1.Shard, last: bool = True) -> v1.WatchMessage:
    piece = v1.WatchMessage.Snapshot(items=[v1.AuditRecord.Record(shard=one) for one in shards], last=last)
    return v1.WatchMessage(snapshot=piece, revision=revision, token=f"t{revision}" if last else "")


def change(revision: int, *after: v1.Shard, removed: Sequence[v1.Shard] = ()) -> v1.WatchMessage:
    unit = v1.WatchMessage.Unit(changes=[{"after": {"shard": one}} for one in after])
    for one in removed:
        unit.changes.add(type=v1.WatchMessage.Change.REMOVED, before={"shard": one})
    return v1.WatchMessage(unit=unit, revision=revision, token=f"t{revision}")
