"""One container of a pod: its restarts, probes and status."""

import signal
import socket
import ssl
import subprocess
import time
from contextlib import closing
from http.client import HTTPConnection, HTTPException, HTTPSConnection
from pathlib import Path
from threading import Thread

from .api import TICK_S, Resource, now
from .runtime import Process

# A kubelet waits from 10 s to 5 min.
RESTART_DELAY_S = 2
UNVERIFIED = ssl._create_unverified_context()


class Container:
    def __init__(self, spec: Resource, restart_policy: str, log: Path) -> None:
        self.spec, self.restart_policy, self.log = spec, restart_policy, log
        self.process: Process | None = None
        self.state: Resource = {"waiting": {"reason": "PodInitializing"}}
        self.last_state: Resource = {}
        self.starts = 0
        self.next_start, self.restart_delay_s = 0.0, RESTART_DELAY_S
        self.has_started = self.is_ready = False

    def is_running(self) -> bool:
        return "running" in self.state

    def has_ended(self) -> bool:
        return "terminated" in self.state

    def has_succeeded(self) -> bool:
        return self.has_ended() and self.state["terminated"]["exitCode"] == 0

    def is_due(self) -> bool:
        return "waiting" in self.state and time.monotonic() >= self.next_start

    def wait(self, reason: str, message: str = "") -> None:
        self.state = {"waiting": {"reason": reason, "message": message}}

    def start(self, process: Process) -> None:
        self.process, self.state = process, {"running": {"startedAt": now()}}
        self.starts += 1
        Thread(target=self.run_probes, args=(process,), daemon=True).start()

    def reap(self, may_restart: bool) -> None:
        if not self.process or not self.is_running() or (code := self.process.exit_code()) is None:
            return
        ended = {"exitCode": code, "reason": "Error" if code else "Completed", "finishedAt": now()}
        self.state = {"terminated": self.state["running"] | ended}
        if may_restart and (self.restart_policy == "Always" or (self.restart_policy == "OnFailure" and code)):
            self.last_state, self.next_start = self.state, time.monotonic() + self.restart_delay_s
            self.wait("CrashLoopBackOff")

    def send(self, number: signal.Signals) -> None:
        if self.process:
            self.process.send(number)

    def terminate(self) -> None:
        """Runs the `preStop` hook, and then sends SIGTERM."""
        hook = self.spec.get("lifecycle", {}).get("preStop", {})
        time.sleep(hook.get("sleep", {}).get("seconds", 0))
        if self.process and "exec" in hook:
            self.process.execute(hook["exec"]["command"])
        self.send(signal.SIGTERM)

    def run_probes(self, process: Process) -> None:
        self.has_started = self.is_ready = False
        if "startupProbe" in self.spec:
            self.repeat_probe(process, "startupProbe")
        if process.exit_code() is not None:
            return
        self.has_started = True
        if "livenessProbe" in self.spec:
            Thread(target=self.repeat_probe, args=(process, "livenessProbe"), daemon=True).start()
        if "readinessProbe" in self.spec:
            self.repeat_probe(process, "readinessProbe")
        else:
            self.is_ready = True

    def repeat_probe(self, process: Process, kind: str) -> None:
        """Probes until the process ends, or until a startup probe passes."""
        probe, failures = self.spec[kind], 0
        due = time.monotonic() + probe.get("initialDelaySeconds", 0)
        while process.exit_code() is None:
            if time.monotonic() < due:
                time.sleep(TICK_S)
                continue
            due = time.monotonic() + probe["periodSeconds"]
            failures = 0 if self.passes(process, probe) else failures + 1
            has_failed = failures >= probe["failureThreshold"]
            if kind == "readinessProbe":
                self.is_ready = not failures or (self.is_ready and not has_failed)
            elif has_failed:
                with self.log.open("a") as log:
                    print(f"kubelet: the {kind} has failed", file=log)
                process.send(signal.SIGKILL)
            elif kind == "startupProbe" and not failures:
                return

    def passes(self, process: Process, probe: Resource) -> bool:
        """Runs a probe as a kubelet does: by address, with no credential and no certificate check."""
        address, timeout = process.sandbox.address, probe["timeoutSeconds"]
        ports = {port.get("name"): port["containerPort"] for port in self.spec.get("ports", [])}
        try:
            if "exec" in probe:
                return process.execute(probe["exec"]["command"], timeout_s=timeout).returncode == 0
            target = probe.get("tcpSocket") or probe["httpGet"]
            port = ports.get(target["port"], target["port"])
            if "tcpSocket" in probe:
                socket.create_connection((address, port), timeout).close()
                return True
            connection = HTTPConnection(address, port, timeout=timeout)
            if target["scheme"] == "HTTPS":
                connection = HTTPSConnection(address, port, timeout=timeout, context=UNVERIFIED)
            with closing(connection):
                connection.request("GET", target["path"])
                with connection.getresponse() as response:
                    return 200 <= response.status < 400
        except (OSError, HTTPException, subprocess.TimeoutExpired):
            return False

    def status(self) -> Resource:
        return {
            "name": self.spec["name"],
            "image": self.spec["image"],
            "imageID": "",
            "state": self.state,
            "lastState": self.last_state,
            "restartCount": max(self.starts - 1, 0),
            "started": self.is_running() and self.has_started,
            "ready": self.is_running() and self.is_ready,
        }
