"""The arguments of a `Member`, and the checks that need no control plane."""

from __future__ import annotations

import os
from collections.abc import Mapping, Sequence
from dataclasses import dataclass

from meshkit import v1
from meshkit._clock import duration
from meshkit._errors import MeshError

_DURATION_MAX_S = 86_400
_RESTART_WAIT_MAX_S = 600


@dataclass(frozen=True)
class Options:
    service: str
    endpoint: str | Sequence[str]
    name: str | None = None
    region: str = ""
    zone: str = ""
    labels: Mapping[str, str] | None = None
    weight: int = 100
    timeout: float = 30
    listener_timeout: float = 30
    stop_within: float = 25
    lease: float | None = None
    exit_proof: bool = True
    restart_wait: float = 0
    end_on_failed_start: bool = False

    def join_request(self) -> v1.JoinPeerRequest:
        """Returns a request with a new nonce. Checks types and durations; the mesh checks the syntax of names and endpoints."""
        for name in ("timeout", "listener_timeout", "stop_within"):
            value = getattr(self, name)
            if not (isinstance(value, (int, float)) and 0 < value <= _DURATION_MAX_S):
                raise _invalid(name, value, f"a number of seconds above 0, up to {_DURATION_MAX_S}")
        if not (self.lease is None or (isinstance(self.lease, (int, float)) and 1 <= self.lease <= _DURATION_MAX_S)):
            raise _invalid("lease", self.lease, "a number of seconds, at least 1")
        if not (isinstance(self.restart_wait, (int, float)) and 0 <= self.restart_wait <= _RESTART_WAIT_MAX_S):
            raise _invalid("restart_wait", self.restart_wait, f"a number of seconds from 0 to {_RESTART_WAIT_MAX_S}")
        endpoints = [self.endpoint] if isinstance(self.endpoint, str) else self.endpoint
        if not (isinstance(endpoints, Sequence) and endpoints and all(_is_text(one) and one for one in endpoints)):
            raise _invalid("endpoint", self.endpoint, 'the "host:port" at which routers reach this process')
        if not (_is_text(self.service) and self.service):
            raise _invalid("service", self.service, 'a name such as "orders"')
        peer = os.environ.get("MESH_PEER_NAME", "") if self.name is None else self.name
        for name, value in [("name", peer), ("region", self.region), ("zone", self.zone)]:
            if not _is_text(value):
                raise _invalid(name, value, "a string")
        labels = self.labels or {}
        if not (isinstance(labels, Mapping) and all(map(_is_text, [*labels, *labels.values()]))):
            raise _invalid("labels", labels, "a mapping of strings to strings")
        if type(self.weight) is not int or not 1 <= self.weight <= 10_000:
            raise _invalid("weight", self.weight, "an integer from 1 to 10000")
        return v1.JoinPeerRequest(
            service=self.service,
            id=peer,
            endpoints=endpoints,
            region=self.region,
            zone=self.zone,
            labels=labels,
            weight=self.weight,
            nonce=os.urandom(32),
            lease=None if self.lease is None else duration(self.lease),
            accepts_ranges=True,
        )


def _is_text(value: object) -> bool:
    """Returns true for a string that UTF-8 can encode."""
    return isinstance(value, str) and value.encode(errors="replace").decode() == value


def _invalid(name: str, value: object, expected: str) -> MeshError:
    return MeshError("invalid_argument", f"cannot join with {name}={value!r:.200}: expected {expected}")
