"""Commands that change their user, under an agent without CAP_KILL."""

import os
import shutil
import sys
from contextlib import suppress
from pathlib import Path
from signal import SIGKILL, SIGSTOP, pidfd_send_signal

import pytest
from agents import HERE, Agent, Service, is_running
from devmesh import PATIENCE, wait_for
from users import IS_ROOT, UNPRIVILEGED

pytestmark = pytest.mark.skipif(not IS_ROOT, reason="needs root")

WITHOUT_KILL = ["setpriv", "--bounding-set=-kill"]
OTHER_USER = 4242
SWITCH = f"setpriv --reuid={OTHER_USER}"
# Logs the earlier workers that still run, and its own id. Then it becomes the command in its arguments.
WORKER = """
for id in $(cat pids 2>/dev/null); do grep -s '^State:.[^ZX]' /proc/$id/status; done >>overlaps
echo $$ >>pids
exec "$@"
"""
CANNOT_KILL = "cannot kill another user's process"


def in_shell(service: Service, script: str) -> list[str]:
    (service.folder / "worker").write_text(WORKER)
    return ["env", "-C", str(service.folder), "sh", "-c", script]


def singleton(service: Service, name: str, script: str) -> Agent:
    flags = ("--service", service.name, "--per-shard", "--lease", "3s")
    return service.spawn(name, 0, "agent", *flags, "--", *in_shell(service, script))


def successor(service: Service) -> None:
    service.prefix = []
    wait_for(singleton(service, "b", "exec sh worker sleep 600").is_ready)


def with_server(service: Service, script: str) -> list[str]:
    return in_shell(service, f'{script} exec "{sys.executable}" "{HERE}/plain_service.py" {{port}} . none')


def first_worker(service: Service) -> int:
    """Waits until the worker has changed its user. The test's end kills it."""
    pid = int(wait_for(lambda: service.lines("pids"))[0])
    with suppress(ProcessLookupError, FileNotFoundError):
        handle = os.pidfd_open(pid)
        service.stack.callback(os.close, handle)

        @service.stack.callback
        def kill() -> None:
            with suppress(ProcessLookupError):
                pidfd_send_signal(handle, SIGKILL)

        wait_for(lambda: f"Uid:\t{OTHER_USER}" in Path(f"/proc/{pid}/status").read_text())
    return pid


def setuid_switch(service: Service, owner: int) -> str:
    """Returns words that change the user as sudo does: by the privilege of a program file."""
    if os.statvfs(service.folder).f_flag & os.ST_NOSUID or "NoNewPrivs:\t1" in Path("/proc/self/status").read_text():
        pytest.skip("needs set-user-id programs")
    # No other user can enter the test's folder.
    service.folder.chmod(0o700)
    program = Path(shutil.copy(str(shutil.which("setpriv")), service.folder))
    service.stack.callback(program.unlink)
    os.chown(program, owner, 0)
    program.chmod(0o4755)
    return f"./{SWITCH}"


def assert_is_refused(agent: Agent) -> None:
    assert agent.process.wait(PATIENCE) == 2
    log = agent.log.read_text()
    assert f"runs as user {OTHER_USER}, and the agent lacks CAP_KILL" in log
    assert "--cap-add KILL" in log


@pytest.mark.parametrize("script", [f"exec sh worker {SWITCH} sleep 600", f"sh worker {SWITCH} sleep 600; :"])
@pytest.mark.long
def test_singleton_of_another_user_is_ended_and_refused(service: Service, script: str) -> None:
    service.create(1)
    service.prefix = WITHOUT_KILL
    agent = singleton(service, "a", script)
    pid = first_worker(service)
    assert_is_refused(agent)
    assert not is_running(pid)


@pytest.mark.parametrize("has_setuid", [True, False])
@pytest.mark.long
def test_singleton_of_another_user_ends_with_its_lease_before_the_refusal(service: Service, has_setuid: bool) -> None:
    service.create(1)
    service.prefix = WITHOUT_KILL if has_setuid else ["setpriv", "--bounding-set=-kill,-setuid"]
    switch = SWITCH if has_setuid else setuid_switch(service, OTHER_USER)
    agent = singleton(service, "a", f"sh worker {switch} sleep 600; :")
    first_worker(service)
    agent.process.send_signal(SIGSTOP)

    successor(service)
    wait_for(lambda: len(service.lines("pids")) == 2)
    assert service.lines("overlaps") == []


@pytest.mark.parametrize("can_be_killed", [True, False])
@pytest.mark.long
def test_service_with_a_worker_of_another_user_is_refused_before_it_joins(
    service: Service, can_be_killed: bool
) -> None:
    service.create(1)
    service.prefix = WITHOUT_KILL if can_be_killed else UNPRIVILEGED
    switch = SWITCH if can_be_killed else setuid_switch(service, 0)
    script = f"sh worker {switch} sleep 600 & while kill -0 $! 2>/dev/null; do sleep 0.01; done;"
    agent = service.launch("a", command=with_server(service, script))
    pid = first_worker(service)
    assert_is_refused(agent)
    assert "joined" not in agent.log.read_text()
    assert is_running(pid) != can_be_killed


@pytest.mark.long
def test_service_that_starts_a_worker_of_another_user_later_is_refused(service: Service) -> None:
    service.create(1)
    service.prefix = WITHOUT_KILL
    script = f"(until [ -e gate ]; do sleep 0.05; done; exec sh worker {SWITCH} sleep 600) &"
    agent = service.start("a", command=with_server(service, script))
    (service.folder / "gate").touch()
    pid = first_worker(service)
    assert_is_refused(agent)
    assert not is_running(pid)


@pytest.mark.long
def test_singleton_that_cannot_be_ended_keeps_its_shard_until_it_exits(service: Service) -> None:
    service.create(1)
    service.prefix = UNPRIVILEGED
    agent = singleton(service, "a", f"exec sh worker {setuid_switch(service, 0)} sleep 600")
    pid = first_worker(service)
    successor(service)

    # The keeper has failed to end the worker for much longer than the lease by then.
    wait_for(lambda: CANNOT_KILL in agent.log.read_text())
    assert (service.shards()[0].owner, len(service.lines("pids"))) == (agent.name, 1)

    os.kill(pid, SIGKILL)
    assert_is_refused(agent)
    wait_for(lambda: len(service.lines("pids")) == 2)
    assert service.lines("overlaps") == []


def test_short_helper_of_another_user_needs_no_cap_kill(service: Service) -> None:
    service.create(1)
    service.prefix = WITHOUT_KILL
    agent = singleton(service, "a", f"{SWITCH} sleep 2.5 && exec sh worker sleep 600")
    wait_for(lambda: service.lines("pids"))
    assert agent.stop() == 0


@pytest.mark.long
def test_helper_of_another_user_may_take_its_time_before_the_service_is_healthy(service: Service) -> None:
    service.create(1)
    service.prefix = WITHOUT_KILL
    service.wait_for_owners(service.start("a", command=with_server(service, f"{SWITCH} sleep 7 &&")))
