"""The nodes that have stopped responding to this client, although they may still serve others. No IO."""

from dataclasses import dataclass
from time import monotonic

# A node that has left its cluster stays until newer ones displace it.
_NODES_MAX = 64


@dataclass
class _Silence:
    since: float
    """The time of the first failure since the node's last response."""
    probe_at: float
    """The earliest time for the next probe."""


class Silences:
    def __init__(self) -> None:
        # Oldest first.
        self._nodes: dict[str, _Silence] = {}

    def begin(self, endpoint: str) -> None:
        """Records that a connection to the node failed, or that a request got no response."""
        now = monotonic()
        self._nodes.setdefault(endpoint, _Silence(since=now, probe_at=now))
        if len(self._nodes) > _NODES_MAX:
            del self._nodes[next(iter(self._nodes))]

    def end(self, endpoint: str) -> None:
        """Records that the node has responded. A refusal is a response too."""
        self._nodes.pop(endpoint, None)

    def duration(self, endpoint: str) -> float | None:
        """Returns the time for which the node has been silent, or None if it is not silent."""
        silence = self._nodes.get(endpoint)
        return monotonic() - silence.since if silence else None

    def put_last(self, endpoints: list[str]) -> list[str]:
        """Returns `endpoints` with the silent nodes last. The one that failed most recently comes last of all."""
        responding = [endpoint for endpoint in endpoints if endpoint not in self._nodes]
        return responding + [endpoint for endpoint in self._nodes if endpoint in endpoints]

    def begin_probe(self, endpoint: str, interval: float) -> bool:
        """Returns True if a silent node is due for a probe. The next probe is then due after `interval`."""
        silence = self._nodes.get(endpoint)
        if silence is None or monotonic() < silence.probe_at:
            return False
        silence.probe_at = monotonic() + interval
        return True
