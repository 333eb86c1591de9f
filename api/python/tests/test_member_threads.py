"""Arguments, threads, signals and exit of a member, against a scripted mesh."""

import asyncio
import json
import pickle
import sys
import threading
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from devmesh import PATIENCE, run, wait_for
from fake_wire import ENDPOINT, KEY, FakeWire, incoming, owned

from meshkit import Listener, Member, MeshError, Shard, aio
from meshkit._member.invoker import CALLS_MAX


@pytest.fixture(autouse=True)
def wire(monkeypatch: pytest.MonkeyPatch) -> FakeWire:
    fake = FakeWire(lease=3600)
    monkeypatch.setattr("meshkit._member.member.ClientWire", lambda *_: fake)
    return fake


def listener_threads() -> int:
    return sum(thread.name == "meshkit-listener" for thread in threading.enumerate())


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        ({"endpoint": None}, "endpoint=None: expected"),
        ({"endpoint": ("127.0.0.1", 80)}, "host:port"),
        ({"service": ""}, "service=''"),
        ({"name": "\udc80"}, "name="),
        ({"labels": {"a": 1}}, "labels="),
        ({"weight": -1}, "weight=-1"),
        ({"timeout": float("nan")}, "timeout=nan"),
        ({"zones": "a"}, "unknown option 'zones'"),
        ({"listener": Listener}, "pass an instance"),
        ({"listener": SimpleNamespace(stop=lambda: None)}, r"define it as stop\(self, shard, token, why\)"),
        ({"listener": SimpleNamespace(resize=lambda old: None)}, r"define it as resize\(self, old, new\)"),
        ({"listener": SimpleNamespace(start=asyncio.sleep)}, "use meshkit.aio.Member"),
    ],
)
def test_bad_argument_is_refused_before_any_call(wire: FakeWire, arguments: Any, message: str) -> None:
    with pytest.raises((MeshError, TypeError), match=message):
        Member.join(**{"service": "orders", "endpoint": ENDPOINT, **arguments})
    assert not wire.joins


def test_misnamed_callbacks_and_a_missing_join_are_reported(caplog: pytest.LogCaptureFixture) -> None:
    member = aio.Member("orders", SimpleNamespace(on_start=print), endpoint=ENDPOINT)
    assert "is never called" in caplog.text
    with pytest.raises(RuntimeError, match="before it joins"):
        member.claim(KEY)


def test_shard_is_a_number_within_its_namespace() -> None:
    shard = Shard("orders", 8)
    assert 8 in {shard} and shard != Shard("cache", 8)
    assert json.dumps([shard]) == "[8]" and pickle.loads(pickle.dumps(shard)).namespace == "orders"


def test_listener_may_use_and_stop_its_member(wire: FakeWire) -> None:
    observed: list[object] = []

    class Quitter:
        def attach(self, member: Member) -> None:
            self.member = member

        def start(self, shard: Shard) -> None:
            with pytest.raises(RuntimeError, match="in its own listener"):
                self.member.wait()
            observed.append(self.member.shards)
            self.member.stop()

    wire.put(owned(8))
    assert Member("orders", Quitter(), endpoint=ENDPOINT).wait(PATIENCE)
    assert observed == [{}]


def test_stop_inside_a_hold_does_not_wait_for_itself(wire: FakeWire) -> None:
    wire.put(owned(8))
    member = Member.join("orders", ENDPOINT)
    wait_for(lambda: member.shards)
    with pytest.raises(TypeError, match="test the claim"):
        bool(member.hold(KEY))
    with member.hold(KEY):
        member.stop()
        with pytest.raises(RuntimeError, match="inside `hold`"):
            member.wait()
        wait_for(lambda: not member.shards)
        assert not wire.has_left
    assert member.wait(PATIENCE) and wire.has_left


def test_exception_in_a_thread_reaches_wait(wire: FakeWire) -> None:
    member = Member.join("orders", ENDPOINT, SimpleNamespace(start=sys.exit), end_on_failed_start=True)
    wire.put(owned(8))
    with pytest.raises(MeshError, match="listener_failed") as raised:
        member.wait(PATIENCE)
    assert isinstance(raised.value.__cause__, SystemExit)


@pytest.mark.long
def test_hung_threads_are_bounded_and_abandon_waits_for_them(wire: FakeWire) -> None:
    release, events = threading.Event(), list[str]()

    def prepare(shard: Shard) -> None:
        release.wait()
        events.append(f"prepare {shard}")

    wait_for(lambda: not listener_threads())
    listener = SimpleNamespace(prepare=prepare, abandon=lambda shard: events.append(f"abandon {shard}"))
    with Member("orders", listener, endpoint=ENDPOINT, listener_timeout=0.05) as member:
        wire.put(*map(incoming, range(100, 300)))
        wait_for(lambda: len(wire.acks) == 200)
        assert all(failed for _, _, failed in wire.acks) and listener_threads() < 2 * CALLS_MAX
        wire.put(owned(100, owner="b"), owned(8))
        wait_for(lambda: member.claim(KEY))
        release.set()
        wait_for(lambda: "abandon 100" in events)
        assert events.index("prepare 100") < events.index("abandon 100")
    wait_for(lambda: not listener_threads())


PROGRAM = """
import asyncio, os, signal, threading, types
import meshkit, meshkit._member.member, meshkit._member.runner
from devmesh import wait_for
from fake_wire import ENDPOINT, FakeWire, owned

class Wire(FakeWire):
    async def leave(self, peer, timeout, has_failed):
        print("left")

wire = Wire(lease=3600)
wire.put(owned(8))
meshkit._member.member.ClientWire = lambda *_: wire
meshkit._member.runner._EXIT_GRACE_S = 60
listener = types.SimpleNamespace(stop=lambda shard: print("stopped"))

def join(**options):
    member = meshkit.Member.join("orders", ENDPOINT, listener, **options)
    wait_for(lambda: member.shards)
    return member

async def join_async():
    member = await meshkit.aio.Member.join("orders", ENDPOINT, listener)
    while not member.shards:
        await asyncio.sleep(0.01)
"""
STOP_IN_HANDLER = """
member = join()
signal.signal(signal.SIGTERM, lambda *_: (member.stop(), print("handled")))
threading.Timer(0.05, os.kill, [os.getpid(), signal.SIGTERM]).start()
member.wait()
"""


@pytest.mark.parametrize(
    ("ending", "output"),
    [
        pytest.param("join()", ["stopped", "left"], id="exit without stop"),
        pytest.param("asyncio.run(join_async())", ["stopped", "left"], id="loop ends without stop"),
        pytest.param(STOP_IN_HANDLER, ["stopped", "left", "handled"], id="stop in a signal handler"),
        pytest.param("listener.stop = lambda _: threading.Event().wait(); join(stop_within=0.1)", [], id="stop hangs"),
    ],
)
@pytest.mark.long
def test_process_exits_and_leaves_only_after_its_stop_callbacks(ending: str, output: list[str]) -> None:
    assert run(sys.executable, "-c", PROGRAM + ending, cwd=Path(__file__).parent).split() == output
