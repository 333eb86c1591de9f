"""Exit, Ctrl-C and fork, each in a process of its own."""

import os
import signal
import subprocess
import sys
from pathlib import Path

import pytest
from devmesh import PATIENCE, DevMesh, run, wait_for
from fake_node import FakeNode, begun, shard, snapshot

from meshkit._router import cache

FORKS = """
def in_child(action):
    if os.fork() == 0:
        try:
            print(action())
        except MeshError as error:
            print(error.code)
        sys.exit()
    assert os.wait()[1] == 0

in_child(lambda: Router.connect("orders").owner("key").peer)
router = Router.connect("orders")
in_child(lambda: router.owner("key"))
in_child(lambda: Router.connect("orders"))
print(router.owner("key").peer, Client().get_status().cluster == "")
"""


def play(node: FakeNode, program: str, interrupt: bool = False) -> tuple[int, str, str]:
    """Returns the exit code, the output and the error output of `program`."""
    # Background jobs of a shell inherit an ignored SIGINT.
    prelude = (
        "import os, signal, sys; from meshkit import *; signal.signal(signal.SIGINT, signal.default_int_handler)\n"
    )
    env = os.environ | {"MESH_ENDPOINTS": node.endpoint}
    env.pop("GRPC_ENABLE_FORK_SUPPORT", None)
    command = [sys.executable, "-u", "-c", prelude + program]
    with subprocess.Popen(command, env=env, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True) as process:
        try:
            if interrupt:
                wait_for(lambda: node.requests["WatchShards"])
                process.send_signal(signal.SIGINT)
            output, errors = process.communicate(timeout=PATIENCE)
        finally:
            process.kill()
    return process.returncode, output, errors


def serve_map(node: FakeNode) -> None:
    for _ in range(20):
        node.reply("WatchShards", begun(), snapshot(5, shard("a")))


@pytest.mark.long
def test_exit_without_close_is_clean_and_writes_the_cache(node: FakeNode, tmp_path: Path) -> None:
    serve_map(node)
    program = f"r = Router.connect('orders', cache={str(tmp_path / 'map')!r}); w = Client().watch_shards(); next(w)"
    code, _, errors = play(node, program)
    assert code == 0
    assert not any(word in errors for word in ("Traceback", "Exception", "excepthook", "Task", "Warning")), errors
    assert cache.load(tmp_path / "map", "orders").revision == 5


@pytest.mark.long
def test_ctrl_c_interrupts_a_blocking_call(node: FakeNode) -> None:
    code, _, errors = play(node, "Router.connect('orders', timeout=3600)", interrupt=True)
    assert (code, errors.count("Traceback")) == (-signal.SIGINT, 1), errors


@pytest.mark.long
def test_fork_works_before_connecting_and_fails_clearly_after(node: FakeNode) -> None:
    serve_map(node)
    code, output, errors = play(node, FORKS)
    assert (code, output) == (0, "a\nforked\nforked\na True\n"), errors


HOST_STATE = """
import asyncio, gc, logging, os, random, signal, socket, sys, threading, warnings

def host_state():
    stack_size = threading.stack_size()
    threading.stack_size(stack_size)
    umask = os.umask(0o22)
    os.umask(umask)
    return {
        "environment": dict(os.environ),
        "signals": [signal.getsignal(number) for number in signal.valid_signals()],
        "mask": signal.pthread_sigmask(signal.SIG_BLOCK, []),
        "logging": (logging.root.level, list(logging.root.handlers), logging.getLoggerClass(), logging.lastResort),
        "hooks": (sys.excepthook, sys.unraisablehook, threading.excepthook, sys.get_asyncgen_hooks()),
        "limits": (stack_size, umask, sys.getrecursionlimit(), sys.getswitchinterval(), socket.getdefaulttimeout()),
        "modules": (list(sys.path), list(warnings.filters), random.getstate(), gc.isenabled()),
    }

threading.stack_size(3 << 20)
before = host_state()
import meshkit
with meshkit.Router.connect("orders"):
    print([name for name, value in host_state().items() if value != before[name]])
"""

OWN_GRPC = """
import grpc

def call():
    channel = grpc.insecure_channel(os.environ["MESH_ENDPOINTS"].removeprefix("http://"), [("grpc.use_local_subchannel_pool", 1)])
    channel.unary_unary("/meshkit.v1.StatusService/GetStatus")(b"", timeout=20, wait_for_ready=True)
    return channel

kept = call()
if os.fork() == 0:
    signal.alarm(30)
    call()
    os._exit(0)
print(os.wait()[1])
"""

MANY_CHILDREN = """
import asyncio, os, signal, sys, time
import meshkit

async def fork_often(client):
    watch = client.watch_peers(meshkit.v1.WatchPeersRequest(snapshot=True))
    await anext(watch)
    statuses = set()
    for _ in range(40):
        if os.fork() == 0:
            signal.alarm(30)
            time.sleep(0.05)  # gRPC's threads fail the parent's calls meanwhile.
            os._exit(0)
        statuses.add(os.wait()[1])
    await anext(watch)
    await watch.aclose()
    print(statuses)

async def main():
    async with meshkit.aio.Client(sys.argv[1]) as client:
        await fork_often(client)

asyncio.run(main())
"""


@pytest.fixture
def default_grpc(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delenv("GRPC_ENABLE_FORK_SUPPORT", raising=False)


@pytest.mark.usefixtures("default_grpc")
def test_import_and_connection_change_no_setting_of_the_process(node: FakeNode) -> None:
    serve_map(node)
    assert run(sys.executable, "-c", HOST_STATE, env=os.environ | {"MESH_ENDPOINTS": node.endpoint}) == "[]\n"


@pytest.mark.parametrize("use", ["", "Router.connect('orders').close()"])
@pytest.mark.long
def test_own_grpc_code_of_the_program_works_after_a_fork(node: FakeNode, use: str) -> None:
    serve_map(node)
    code, output, errors = play(node, use + OWN_GRPC)
    assert (code, output) == (0, "0\n"), errors


@pytest.mark.usefixtures("default_grpc")
@pytest.mark.long
def test_children_of_a_connected_process_do_not_crash(mesh: DevMesh) -> None:
    assert run(sys.executable, "-c", MANY_CHILDREN, mesh.context) == "{0}\n"
