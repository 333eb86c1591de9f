"""Reads a key from a string in a JSON body. Many servers parse JSON whatever its `Content-Type`, so this does too.

The agent accepts any depth of nesting, and a request must have one key everywhere. `json.loads` recurses, so its limit
depends on the interpreter and on the application's settings. This module therefore has a parser without recursion.
"""

import json
import math
import re
import string
from collections.abc import Iterator, Sequence
from typing import NamedTuple

from meshkit.asgi._request import Request
from meshkit.asgi._spelling import AmbiguityError

_INVALID = "the body is not one JSON value in UTF-8. Send valid JSON, without a byte order mark"
_WHITE_SPACE = " \t\n\r"
_STRING = r'"(?:[^"\\\x00-\x1f]++|\\["\\/bfnrt]|\\u[0-9a-fA-F]{4})*+"'
_NUMBER = r"-?(?:0|[1-9][0-9]*+)(?:\.[0-9]++)?(?:[eE][+-]?[0-9]++)?"
# An invalid character takes the rest of the text with it, and gives an empty token. That keeps the time linear.
_TOKEN = re.compile(rf"[{_WHITE_SPACE}]*+(?:([\[\]{{}}:,]|{_STRING}|{_NUMBER}|true|false|null)|.+)", re.DOTALL)
_CLOSERS = {"[": "]", "{": "}"}
_END = "the end of the body"
_NO_VALUES = frozenset([_END, "", "]", "}", ":", ","])
_INDEX = re.compile(r"0|[1-9][0-9]*")
_SURROGATE = re.compile(r"[\ud800-\udfff]")
# Go and .NET ignore capitals in a member's name. Unicode folds the last two characters into ASCII.
_FOLDING = str.maketrans(string.ascii_uppercase + "\u017f\u212a", string.ascii_lowercase + "sk")


class _Container(NamedTuple):
    """A list or an object. A dictionary would hide a repeated member."""

    closer: str
    names: list[str]
    values: list["_Container | str"]
    """Any other value is its token, as the body spells it. So is each name."""


def in_body(pointer: Sequence[str], request: Request, body: bytes | None) -> bytes | None:
    """`body` is None if it is too large to keep."""
    if body is None:
        raise AmbiguityError("the body is over 64 KiB. Send a shorter one, or put the key into the path or a header")
    if not body:
        return None
    _check_headers(request, body)

    value = _parse(body)
    for token in pointer:
        if (inner := _step(value, token)) is None:
            return None
        value = inner

    if value == "null":
        return None
    if isinstance(value, _Container) or not value.startswith('"'):
        raise AmbiguityError("it is no string, and servers differ on other values. Put the key in quotes")
    return _text_of(value).encode()


def _check_headers(request: Request, body: bytes) -> None:
    """Raises if the headers could make a server read the body as something else than it is."""
    if any(coding != b"identity" for coding in request.values(b"content-encoding")):
        raise AmbiguityError("the body is compressed. Send it without Content-Encoding")

    for kind in map(bytes.lower, request.values(b"content-type")):
        if not all(rest.lstrip(b' ="').startswith(b"utf-8") for rest in kind.split(b"charset")[1:]):
            raise AmbiguityError("the body has another character set than UTF-8. Send it as UTF-8")
        # `curl -d` calls every body a form. It has no fields of a form unless it has `=`.
        if (b"x-www-form-urlencoded" in kind or b"multipart/" in kind) and b"=" in body:
            why = "some servers would read the body as a form"
            raise AmbiguityError(f"{why}. Send it with Content-Type: application/json")


def _step(value: _Container | str, token: str) -> _Container | str | None:
    """Returns the member or the item that one token of a pointer names."""
    if isinstance(value, str):
        _check_scalar(value)
        return None

    if value.closer == "]":
        if not _INDEX.fullmatch(token) or int(token) >= 2**64:
            why = "the body has a list, such as a batch, which may name several keys"
            raise AmbiguityError(f"{why}. Send one at a time")
        return value.values[int(token)] if int(token) < len(value.values) else None

    names = list(map(_text_of, value.names))
    folded = token.translate(_FOLDING)
    similar = [name for name in names if name.translate(_FOLDING) == folded]
    if not similar:
        return None
    if similar != [token]:
        why = "a field is repeated, or its name has other capitals"
        raise AmbiguityError(f"{why}. Send it once, as the rule spells it")
    return value.values[names.index(token)]


def _check_scalar(token: str) -> None:
    """The agent decodes each value that a pointer passes, and refuses the body if it cannot."""
    if token.startswith('"'):
        _text_of(token)
    elif token[-1].isdigit() and math.isinf(float(token)):
        raise AmbiguityError(_INVALID)


def _text_of(token: str) -> str:
    text: str = json.loads(token) if "\\" in token else token[1:-1]
    if _SURROGATE.search(text):
        raise AmbiguityError(_INVALID)
    return text


def _parse(body: bytes) -> _Container | str:
    try:
        tokens = iter(_TOKEN.findall(body.decode().strip(_WHITE_SPACE)))
    except UnicodeDecodeError:
        raise AmbiguityError(_INVALID) from None

    # The innermost container is the last one. The first one only receives the body's value.
    root = _Container("", [], [])
    unclosed = [root]
    token = next(tokens, _END)
    while True:
        # The token begins an item or a member.
        parent = unclosed[-1]
        if parent.closer == "}":
            parent.names.append(token)
            token = _after_name(token, tokens)
        if token in _NO_VALUES:
            raise AmbiguityError(_INVALID)

        value = _Container(_CLOSERS[token], [], []) if token in _CLOSERS else token
        parent.values.append(value)
        token = next(tokens, _END)
        if isinstance(value, _Container):
            unclosed.append(value)
            if token != value.closer:
                continue

        # The token follows a value, or closes an empty container.
        while len(unclosed) > 1 and token == unclosed[-1].closer:
            unclosed.pop()
            token = next(tokens, _END)
        if len(unclosed) == 1 and token == _END:
            return root.values[0]
        if len(unclosed) == 1 or token != ",":
            raise AmbiguityError(_INVALID)
        token = next(tokens, _END)


def _after_name(name: str, tokens: Iterator[str]) -> str:
    """Returns the first token of a member's value."""
    if not name.startswith('"') or next(tokens, _END) != ":":
        raise AmbiguityError(_INVALID)
    return next(tokens, _END)
