"""MeshKit for Python.

`Router` finds the peer that serves a key, `Member` makes this process such a peer, and `Client` administers the mesh.
`meshkit.aio` has the same classes for asyncio, and `meshkit.v1` has the messages of the API.
"""

from meshkit import aio, v1
from meshkit._client import Client
from meshkit._context import Context
from meshkit._errors import MeshError, NoOwner, NotOwner
from meshkit._keys import HashRange, key_hash, shard_of
from meshkit._member.claims import Hold
from meshkit._member.member import Member
from meshkit._member.model import Claim, Listener, ReadClaim, Shard, Source, StopReason
from meshkit._router import Owner, Reader, Router
from meshkit._token import Token
from meshkit._transport.rpc import Meta

__all__ = [
    "Claim",
    "Client",
    "Context",
    "HashRange",
    "Hold",
    "Listener",
    "Member",
    "MeshError",
    "Meta",
    "NoOwner",
    "NotOwner",
    "Owner",
    "ReadClaim",
    "Reader",
    "Router",
    "Shard",
    "Source",
    "StopReason",
    "Token",
    "aio",
    "key_hash",
    "shard_of",
    "v1",
]

# Tracebacks show the public names.
MeshError.__module__ = NoOwner.__module__ = NotOwner.__module__ = __name__
