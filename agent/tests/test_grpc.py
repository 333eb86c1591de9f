"""A gRPC service behind agents: the sample `greeter`."""

import queue
import sys
from typing import Any

import grpc
import pytest
from agents import HERE, HOST, Service
from devmesh import PATIENCE, ROOT

COMMAND = [sys.executable, str(ROOT / "samples/greeter/greeter.py"), "{port}"]
KEY = (("customer", "17"),)


@pytest.mark.parametrize("entry", [0, 1])
@pytest.mark.long
def test_calls_streams_and_trailers_pass_and_a_stream_ends_with_its_shard(service: Service, entry: int) -> None:
    agents = service.pair("--key", "header:customer", "--health", "grpc", command=COMMAND)
    with grpc.insecure_channel(f"{HOST}:{agents[entry].port}") as channel:
        greet: Any = channel.unary_unary("/sample.Greeter/Greet")
        reply, call = greet.with_call(b"Ada", metadata=KEY, timeout=PATIENCE)
        assert (reply, dict(call.trailing_metadata())["greetings"]) == (b"Hello, Ada", "1")
        for name, metadata, cause in ((b"", KEY, "a name is missing"), (b"Ada", (), "no key in header customer")):
            with pytest.raises(grpc.RpcError) as refused:
                greet(name, metadata=metadata, timeout=PATIENCE)
            assert refused.value.code() == grpc.StatusCode.INVALID_ARGUMENT
            assert cause in str(refused.value.details())

        names: queue.SimpleQueue[bytes | None] = queue.SimpleQueue()
        service.stack.callback(names.put, None)
        greet_all: Any = channel.stream_stream("/sample.Greeter/GreetAll")
        replies = greet_all(iter(names.get, None), metadata=KEY)
        for name in (b"a", b"b"):
            names.put(name)
            assert next(replies) == b"Hello, " + name
        service.move(agents[1])
        with pytest.raises(grpc.RpcError) as ended:
            next(replies)
        assert ended.value.code() == grpc.StatusCode.UNAVAILABLE
        assert greet(b"Bo", metadata=KEY, timeout=PATIENCE) == b"Hello, Bo"
    service.wait_for_owners(agents[1])


@pytest.mark.parametrize("client", ["awaited", "cancelled"])
def test_move_waits_for_a_call_that_works_after_its_first_message(service: Service, client: str) -> None:
    command = [sys.executable, str(HERE / "slow_grpc_service.py"), "{port}", str(service.folder)]
    _, other = service.pair("--key", "header:customer", "--drain", "6s", command=command)
    with grpc.insecure_channel(f"{HOST}:{other.port}") as channel:
        work: Any = channel.unary_stream("/Slow/Work")
        replies = work(b"", metadata=KEY)
        assert next(replies) == b"loaded"
        if client == "cancelled":
            replies.cancel()
        service.move(other)
        service.wait_for_owners(other)
        assert service.lines("saved") == [client]
        assert client == "cancelled" or list(replies) == [b"saved"]


@pytest.mark.long
def test_hundreds_of_forwarded_streams_share_a_connection(service: Service) -> None:
    _, other = service.pair("--key", "header:customer", command=COMMAND)
    with grpc.insecure_channel(f"{HOST}:{other.port}", [("grpc.enable_retries", 0)]) as channel:
        greet_all: Any = channel.stream_stream("/sample.Greeter/GreetAll")
        for _ in range(250):
            names: queue.SimpleQueue[bytes | None] = queue.SimpleQueue()
            service.stack.callback(names.put, None)
            names.put(b"Ada")
            replies = greet_all(iter(names.get, None), metadata=KEY, timeout=PATIENCE)
            assert next(replies) == b"Hello, Ada"

            # The client ends its side only now, with an empty DATA frame.
            names.put(None)
            assert list(replies) == []
