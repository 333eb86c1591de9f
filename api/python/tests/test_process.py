"""Exit, Ctrl-C and fork, each in a process of its own."""

import os
import signal
import subprocess
import sys
from pathlib import Path

from devmesh import PATIENCE, wait_for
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


def test_exit_without_close_is_clean_and_writes_the_cache(node: FakeNode, tmp_path: Path) -> None:
    serve_map(node)
    program = f"r = Router.connect('orders', cache={str(tmp_path / 'map')!r}); w = Client().watch_shards(); next(w)"
    code, _, errors = play(node, program)
    assert code == 0
    assert not any(word in errors for word in ("Traceback", "Exception", "excepthook", "Task", "Warning")), errors
    assert cache.load(tmp_path / "map", "orders").revision == 5


def test_ctrl_c_interrupts_a_blocking_call(node: FakeNode) -> None:
    code, _, errors = play(node, "Router.connect('orders', timeout=3600)", interrupt=True)
    assert (code, errors.count("Traceback")) == (-signal.SIGINT, 1), errors


def test_fork_works_before_connecting_and_fails_clearly_after(node: FakeNode) -> None:
    serve_map(node)
    code, output, errors = play(node, FORKS)
    assert (code, output) == (0, "a\nforked\nforked\na True\n"), errors
