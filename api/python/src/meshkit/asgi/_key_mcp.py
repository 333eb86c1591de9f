"""Gives a value in one of MCP's headers, such as `Mcp-Param-Notebook`, a single spelling.

A client must write a value as `=?base64?…?=` if a header cannot hold it, and may write any other value so too.
The spelling that counts is the plain one, if there is one.
"""

import re
from base64 import b64decode, b64encode
from contextlib import suppress

from meshkit.asgi._spelling import AmbiguityError

_PREFIX = b"=?base64?"
_SUFFIX = b"?="
_PRINTABLE = re.compile(rb"[ -~\t]*")


def is_mcp_header(name: bytes) -> bool:
    return name == b"mcp-name" or name.startswith(b"mcp-param-")


def spelling_of(value: bytes) -> bytes:
    if _looks_encoded(value):
        decoded = _decode(value)
        return decoded if _is_plain(decoded) and not _looks_encoded(decoded) else value

    if not _is_plain(value):
        raise AmbiguityError("MCP allows only printable ASCII here. Write the value as =?base64?…?=")
    return value


def _decode(value: bytes) -> bytes:
    with suppress(ValueError):
        text = b64decode(value[len(_PREFIX) : -len(_SUFFIX)]).decode()
        # Python's decoder accepts stray characters, and stray bits in the last one. The agent's does not.
        if _PREFIX + b64encode(text.encode()) + _SUFFIX == value:
            return text.encode()
    raise AmbiguityError("write =?base64? in lower case, and then UTF-8 in standard base64 with its padding")


def _looks_encoded(value: bytes) -> bool:
    return value.lower().startswith(_PREFIX) and value.endswith(_SUFFIX)


def _is_plain(value: bytes) -> bool:
    """Returns true if a header carries the value unchanged."""
    return value.strip() == value and bool(_PRINTABLE.fullmatch(value))
