"""Agents with a process of `plugin_service.py` for each key."""

import sys
from dataclasses import dataclass
from pathlib import Path

from agents import HERE, HOST, Agent, Service, free_port, request
from devmesh import wait_for

SERVER = [sys.executable, "-S", str(HERE / "plugin_service.py"), "{port}"]


def launch(service: Service, *flags: str | Path, command: list[str]) -> Agent:
    service.create(1)
    port = free_port()
    arguments = ["agent", "--service", service.name, "--per-key", "--key", "path:1", "--listen", f"{HOST}:{port}"]
    return service.spawn("a", port, *arguments, "--linger", "200ms", *flags, "--", *command)


def start(service: Service, *flags: str | Path, command: list[str]) -> Agent:
    agent = launch(service, *flags, command=command)
    wait_for(agent.is_ready)
    service.wait_for_owners(agent)
    return agent


@dataclass
class Tenant:
    agent: Agent
    key: str

    def attempt(self, script: str) -> tuple[int, str]:
        """Runs a plugin in the key's process, and returns its exit code and its output."""
        code, output = request(self.agent.port, f"/{self.key}", script.encode()).json()
        return code, output.strip()

    def run(self, script: str) -> str:
        code, output = self.attempt(script)
        assert code == 0, (script, output)
        return output

    def is_denied(self, script: str) -> bool:
        code, output = self.attempt(script)
        return code != 0 and any(text in output for text in ("Permission denied", "not permitted", "cross-device"))
