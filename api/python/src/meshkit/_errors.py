"""The exceptions of the package."""

from meshkit import v1


class MeshError(Exception):
    """A refusal by the mesh, or a failure to reach it.

    Attributes:
        code: A stable name such as `not_found`. docs/reference/errors explains each code of the mesh.
        detail: The cause.
        hint: The next step; may be empty.
        retryable: True if the same call may succeed later.
        problem: The node's full response; None if the error is local.
        outcome_unknown: True if the mutation may have been applied.
        idempotency_key: The key that the mutation carried. Repeating the call with it is safe.
    """

    def __init__(self, code: str, detail: str, hint: str = "", retryable: bool = False) -> None:
        super().__init__(code, detail, hint, retryable)
        self.code = code
        self.detail = detail
        self.hint = hint
        self.retryable = retryable
        self.problem: v1.Problem | None = None
        self.outcome_unknown = False
        self.idempotency_key = ""

    @property
    def retry_after(self) -> float | None:
        """The seconds that the node asked the client to wait, if any."""
        return self.problem.retry_after_ms / 1000 if self.problem and self.problem.retry_after_ms else None

    def __str__(self) -> str:
        return f"{self.code}: {self.detail}" + (f" (hint: {self.hint})" if self.hint else "")


class NoOwner(MeshError):
    """No peer serves the key's shard at present. The code is `unavailable`."""


class NotOwner(Exception):
    """Raise this inside `Router.call` if the peer replied that it does not serve the key. The router then retries."""


def invalid(detail: str, hint: str = "") -> MeshError:
    return MeshError("invalid_argument", detail, hint)


def check_timeout(seconds: float, name: str = "timeout") -> float:
    """Returns `seconds` if it is positive and at most a year."""
    if not isinstance(seconds, int | float) or not 0 < seconds <= 365 * 86_400:
        raise invalid(f"cannot use {name}={seconds!r}", "give a number of seconds above 0 and up to a year")
    return seconds
