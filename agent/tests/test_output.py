"""Every line that a key's process prints carries its key, and a blocked log costs no line in silence."""

import os
import re
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import BinaryIO

from agents import Service, child, is_running, parent, request
from devmesh import wait_for
from plugins import SERVER, Tenant, start

# In a plugin, these are the streams of its server.
OUTPUT, ERRORS = "/proc/$PPID/fd/1", "/proc/$PPID/fd/2"
# These lines fill the agent's pipe, but not the process's too.
LINES = 12_000


def send_output_to_pipe(service: Service) -> BinaryIO:
    """Returns the pipe to which the next agent's standard output goes."""
    path = service.folder / "output"
    os.mkfifo(path)
    service.prefix = ["sh", "-c", f'exec "$@" >{path}', "sh"]
    return service.stack.enter_context(path.open("r+b", buffering=0))


def read_lines(pipe: BinaryIO) -> list[str]:
    """Reads the lines that are in a pipe now."""
    os.set_blocking(pipe.fileno(), False)
    return (pipe.read() or b"").decode().splitlines()


def test_lines_of_keys_that_print_at_once_stay_whole_and_in_their_streams(service: Service) -> None:
    pipe = send_output_to_pipe(service)
    agent = start(service, command=[*SERVER, str(service.folder)])
    keys = ["acme", "globex"]
    script = f"""printf 'in ' >{ERRORS}; seq 20000 >{OUTPUT}; echo parts >{ERRORS}
        {sys.executable} -S -c 'print("x" * 10000)' >{ERRORS}; printf unfinished >{ERRORS}"""

    lines: list[str] = []

    def has_all_lines() -> bool:
        lines.extend(read_lines(pipe))
        return len(lines) >= 40_000

    with ThreadPoolExecutor() as clients:
        runs = [clients.submit(Tenant(agent, key).run, script) for key in keys]
        wait_for(has_all_lines)
    assert ([run.result() for run in runs], agent.stop()) == (["", ""], 0)

    for key in keys:
        label = f"[{key}] "
        assert [line for line in lines if line.startswith(label)] == [f"{label}{n}" for n in range(1, 20_001)]
        first, *long, last = (line for line in agent.log.read_text().splitlines() if line.startswith(label))
        assert (first, last) == (f"{label}in parts", f"{label}unfinished")
        assert ("".join(line.removeprefix(label) for line in long), len(long)) == ("x" * 10_000, 3)


def test_blocked_output_delays_no_stop_and_its_lost_lines_are_counted(service: Service) -> None:
    pipe = send_output_to_pipe(service)
    agent = start(service, "--idle", "300ms", command=[*SERVER, str(service.folder)])
    pid = int(Tenant(agent, "acme").run(f"seq {LINES} >{OUTPUT}; echo $PPID"))
    wait_for(lambda: not is_running(pid))

    lost = wait_for(lambda: re.search(r'printed are lost.* label="acme" lines=(\d+)', agent.log.read_text()))
    lines = read_lines(pipe)
    assert lines == [f"[acme] {number}" for number in range(1, LINES + 1 - int(lost[1]))]


def test_line_of_a_keeper_carries_its_key(service: Service) -> None:
    agent = start(service, "--hold", "1s", command=["no-such-program", "{port}", "{key}"])
    assert request(agent.port, "/acme").status == 503
    assert "[acme] error: cannot run `no-such-program`" in agent.log.read_text()


def test_keeper_shows_no_argument_that_its_command_has_dropped(service: Service) -> None:
    agent = start(service, command=["/usr/bin/env", "SESSION={key}", *SERVER, str(service.folder)])
    keeper = parent(int(Tenant(agent, "acme").run("echo $PPID")))
    assert keeper == child(agent.process.pid, "keeper")
    assert Path(f"/proc/{keeper}/cmdline").read_text().strip("\0").split("\0") == ["mesh", "keeper", "--", "env"]
