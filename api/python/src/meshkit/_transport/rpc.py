"""Descriptions of an RPC, of a call's options and of a response's metadata."""

from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Generic, Literal, TypedDict, TypeVar

from google.protobuf.message import Message

from meshkit import v1

M = TypeVar("M", bound=Message)
Consistency = Literal["linearizable", "local"]


@dataclass(frozen=True)
class Rpc(Generic[M]):
    path: str
    request: type[Message]
    response: type[M]
    mutation: bool = False
    leader: bool = False
    is_probe: bool = False

    @property
    def name(self) -> str:
        return self.path.rpartition("/")[2]


@dataclass(frozen=True)
class Meta:
    """The metadata of a response."""

    endpoint: str
    request_id: str
    revision: int | None
    epoch: int | None
    staleness_ms: int | None
    """The age of a local read from a cluster that is not active."""
    replayed: bool
    """True if an earlier request with the same idempotency key was applied."""
    approval_needed: str
    preview: v1.Preview | None
    """The checks and effects of a dry run."""


class CallOptions(TypedDict, total=False):
    """The keyword arguments of every client method. The README describes them."""

    timeout: float | None
    attempt_timeout: float | None
    consistency: Consistency | None
    once: bool
    token: str | None
    dry_run: bool
    idempotency_key: str
    on_meta: Callable[[Meta], object] | None


@dataclass(frozen=True)
class Options:
    """`CallOptions` with their defaults."""

    timeout: float | None = None
    attempt_timeout: float | None = None
    consistency: Consistency | None = None
    once: bool = False
    token: str | None = field(default=None, repr=False)
    dry_run: bool = False
    idempotency_key: str = ""
    on_meta: Callable[[Meta], object] | None = None


def copy_of(message: M) -> M:
    copy = type(message)()
    copy.CopyFrom(message)
    return copy
