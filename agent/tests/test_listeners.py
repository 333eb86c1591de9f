"""A command's server must listen only on loopback, and must end with the command."""

import socket
import sys
from contextlib import suppress
from pathlib import Path

import pytest
from agents import HOST, Agent, Service, free_port, request
from devmesh import PATIENCE, wait_for
from plugins import start
from users import IS_ROOT

# Responds with 200 and nothing else. Its arguments are the port, the addresses, and a user to become.
SERVER = """
import os, select, socket, sys
port, addresses, *user = sys.argv[1:]
listeners = []
for address in addresses.split(","):
    listener = socket.socket(socket.AF_INET6 if ":" in address else socket.AF_INET)
    listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    if ":" in address:
        listener.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, "," in addresses)
    listener.bind((address, int(port)))
    listeners.append(listener)
for listener in reversed(listeners):
    listener.listen()
if user:
    os.setuid(int(user[0]))
while True:
    with select.select(listeners, [], [])[0][0].accept()[0] as connection:
        if connection.recv(65536):
            connection.sendall(b"HTTP/1.1 200 OK\\r\\nContent-Length: 0\\r\\nConnection: close\\r\\n\\r\\n")
"""


def has_ipv6() -> bool:
    with suppress(OSError), socket.create_server(("::1", 0), family=socket.AF_INET6):
        return True
    return False


needs_ipv6 = pytest.mark.skipif(not has_ipv6(), reason="needs IPv6")


def server(addresses: str, port: str = "{port}") -> list[str]:
    return [sys.executable, "-S", "-c", SERVER, port, addresses]


def assert_exits_with_cures(agent: Agent, reason: str) -> None:
    assert agent.process.wait(PATIENCE) == 2
    log = agent.log.read_text()
    assert all(text in log for text in (reason, "127.0.0.1", "--allow any-listener")), log
    assert "joined" not in log


@pytest.mark.parametrize(
    ("addresses", "shown"),
    [
        ("0.0.0.0", "0.0.0.0:"),
        pytest.param("::", "[::]:", marks=needs_ipv6),
        pytest.param("127.0.0.1,::", "[::]:", marks=needs_ipv6),
    ],
)
def test_shared_server_on_all_interfaces_is_refused(service: Service, addresses: str, shown: str) -> None:
    service.create(1)
    assert_exits_with_cures(service.launch("a", command=server(addresses)), f"it listens on {shown}")


@pytest.mark.parametrize(
    "command",
    [
        pytest.param(server("127.0.0.1,::1"), id="both-loopbacks", marks=needs_ipv6),
        pytest.param(server("::ffff:127.0.0.1"), id="as-java-does", marks=needs_ipv6),
        pytest.param(["sh", "-c", '(setsid "$@" &); exec sleep 600', "sh", *server("127.0.0.1")], id="detached"),
    ],
)
def test_own_server_on_loopback_is_accepted(service: Service, command: list[str]) -> None:
    assert request(start(service, command=command).port, "/acme").status == 200


def test_agent_may_have_the_port_of_its_server_at_another_address(service: Service) -> None:
    service.create(1)
    agent = service.start("a", "--listen", f"{HOST}:{{port}}", command=server("127.0.0.1"))
    assert request(agent.upstream, "/echo/k").status == 200


@pytest.mark.skipif(not IS_ROOT, reason="needs root")
def test_server_that_changes_its_user_is_accepted_although_it_hides_its_sockets(service: Service) -> None:
    # As in a container.
    service.prefix = ["setpriv", "--bounding-set=-sys_ptrace,-sys_admin"]
    assert request(start(service, command=[*server("127.0.0.1"), "4242"]).port, "/acme").status == 200


@pytest.mark.long
def test_key_on_all_interfaces_serves_nothing(service: Service) -> None:
    agent = start(service, command=server("0.0.0.0"))
    assert request(agent.port, "/acme").status == 503
    wait_for(lambda: all(text in agent.log.read_text() for text in ("bypass the agent", "--allow any-listener")))


def test_shard_on_all_interfaces_is_not_served(service: Service) -> None:
    service.create(1)
    port = free_port()
    flags = ["--service", service.name, "--per-shard", "--key", "path:1", "--listen", f"{HOST}:{port}", "--hold", "1s"]
    agent = service.spawn("a", port, "agent", *flags, "--", *server("0.0.0.0"))
    wait_for(lambda: "bypass the agent" in agent.log.read_text())
    assert request(agent.port, "/acme").status == 503


def test_any_listener_can_be_allowed(service: Service) -> None:
    assert request(start(service, "--allow", "any-listener", command=server("0.0.0.0")).port, "/acme").status == 200


def test_server_that_a_daemon_starts_for_the_command_is_refused(service: Service, tmp_path: Path) -> None:
    service.create(1)
    order = tmp_path / "order"
    agent = service.launch("a", command=["sh", "-c", f"touch {order}; exec sleep 600"])

    # This test stands for the daemon.
    wait_for(order.exists)
    service.serve(("127.0.0.1", agent.upstream), *server("127.0.0.1", port=str(agent.upstream)))
    assert_exits_with_cures(agent, "does not descend from the command")
