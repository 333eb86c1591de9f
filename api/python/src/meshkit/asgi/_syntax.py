"""Parses one rule for keys, reads or streams, as the mesh does. An invalid rule raises ValueError with the advice."""

import re
from typing import NamedTuple

from meshkit.asgi._request import RESERVED_PREFIXES, Header

_PLACE_FORMS = (
    "write host, host:PATTERN, host:N, path:N, path:/PATTERN, header:NAME, query:NAME, cookie:NAME or json:/POINTER"
)
_PATTERN_FORMS = "write METHOD or METHOD:/PATH, such as GET:/pages. A space and HEADER=VALUE may follow"
_KEY = "{key}"
_POSITION_MAX = 2**32 - 1
_POSITION = re.compile(r"\+?[0-9]+")
# Clients write these characters without an escape, so a literal has one spelling.
_LITERAL = re.compile(r"[\w.~@:-]*", re.ASCII)
_LABEL = re.compile(r"\*|[\w-]+|[\w-]*\{key\}[\w-]*", re.ASCII)
_INVALID_POINTER_ESCAPE = re.compile(r"~(?![01])")
_HEADER_NAME = re.compile(r"[\w!#$%&'*+.^`|~-]+", re.ASCII)
_HEADER_VALUE = re.compile(r"[!-~]+")
_METHOD_AND_PATH = re.compile(r"([A-Z]+)(?::(/[^\s?#]*))?")


class KeySegment(NamedTuple):
    """`{key}` in a pattern, with the text around it, as in `@{key}.git`."""

    prefix: bytes = b""
    suffix: bytes = b""


Segment = KeySegment | bytes | None
"""One segment of a path pattern, or one label of a host pattern: a part of the key, a literal text, or None for `*`."""


class Place(NamedTuple):
    """The place of a key in a request. Its `str` is the canonical text."""

    kind: str
    name: str
    """The canonical text after the colon. It is empty for the whole host."""
    segments: tuple[Segment, ...] = ()
    """Only `host:PATTERN` and `path:/PATTERN` have these."""
    pointer: tuple[str, ...] = ()
    """The unescaped tokens of `json:/POINTER` (RFC 6901)."""

    def __str__(self) -> str:
        return f"{self.kind}:{self.name}" if self.name else self.kind


class Pattern(NamedTuple):
    """The requests that one rule for reads or streams names. Its `str` is the canonical text."""

    method: str
    prefix: str
    """The leading segments of the path. It has no trailing slash, so it is empty if every path matches."""
    header: Header | None
    """The name, in lower case, and the value of a header that the request must have."""

    def __str__(self) -> str:
        text = f"{self.method}:{self.prefix}" if self.prefix else self.method
        return f"{text} {b'='.join(self.header).decode()}" if self.header else text


def parse_place(text: str) -> Place:
    if text == "host":
        return Place(text, "")

    kind, _, name = text.partition(":")
    if not name:
        raise ValueError(_PLACE_FORMS)

    match kind:
        case "host" if _KEY in name:
            pattern = name.removesuffix(".")
            return Place(kind, pattern.lower(), segments=_parse_labels(pattern))
        case "host":
            advice = "write host for the whole name, a pattern such as host:{key}.example.com"
            return Place(kind, _parse_position(name, f"{advice}, or a label's number from 1"))
        case "path" if name.startswith("/"):
            pattern = name.rstrip("/")
            return Place(kind, pattern, segments=_parse_segments(pattern))
        case "path":
            advice = "segments count from 1: in /orders/42, path:2 is 42, and so is path:/orders/{key}"
            return Place(kind, _parse_position(name, advice))
        case "header":
            return Place(kind, _parse_header_name(name))
        case "query" | "cookie":
            return Place(kind, name)
        case "json":
            return Place(kind, name, pointer=_parse_pointer(name))
    raise ValueError(_PLACE_FORMS)


def parse_pattern(text: str) -> Pattern:
    request, space, header = text.partition(" ")
    if "*" in request:
        raise ValueError("leave out `*`: a path matches all that is below it")
    if not (match := _METHOD_AND_PATH.fullmatch(request)):
        raise ValueError(_PATTERN_FORMS)

    prefix = (match[2] or "").rstrip("/")
    return Pattern(match[1], prefix, _parse_header(header.lstrip(" ")) if space else None)


def _parse_position(number: str, advice: str) -> str:
    if not _POSITION.fullmatch(number) or not 1 <= int(number) <= _POSITION_MAX:
        raise ValueError(advice)
    return str(int(number))


def _parse_labels(pattern: str) -> tuple[Segment, ...]:
    labels = pattern.split(".")
    if pattern.count(_KEY) != 1 or len(labels) == 1:
        raise ValueError("a host's pattern has one {key} and a domain, as in host:{key}.example.com")
    if not all(map(_LABEL.fullmatch, labels)):
        why = "a label of a pattern is `*`, or has letters, digits, `-`, `_` and {key}"
        raise ValueError(f"{why}. A pattern has no port")
    return tuple(_parse_segment(label.lower()) for label in labels)


def _parse_segments(pattern: str) -> tuple[Segment, ...]:
    if _KEY not in pattern:
        raise ValueError("a pattern needs {key}, as in path:/orders/{key}")
    return tuple(map(_parse_segment, pattern.split("/")[1:]))


def _parse_segment(text: str) -> Segment:
    if text == "*":
        return None
    if text in ("", ".", ".."):
        raise ValueError("a pattern has no segment that is empty, `.` or `..`")

    prefix, key, suffix = text.partition(_KEY)
    if not _LITERAL.fullmatch(prefix + suffix):
        raise ValueError("a segment of a pattern is `*`, or has letters, digits, any of -._~@: and at most one {key}")
    return KeySegment(prefix.encode(), suffix.encode()) if key else text.encode()


def _parse_pointer(pointer: str) -> tuple[str, ...]:
    if not pointer.startswith("/") or _INVALID_POINTER_ESCAPE.search(pointer):
        raise ValueError('write a JSON pointer: in {"order": {"id": "42"}}, json:/order/id is 42')
    return tuple(token.replace("~1", "/").replace("~0", "~") for token in pointer.split("/")[1:])


def _parse_header(text: str) -> Header:
    name, equals, value = text.partition("=")
    if not equals:
        raise ValueError(_PATTERN_FORMS)
    if not _HEADER_VALUE.fullmatch(value):
        raise ValueError("a rule has one header, whose value is ASCII without spaces")
    return _parse_header_name(name).encode(), value.encode()


def _parse_header_name(name: str) -> str:
    if not _HEADER_NAME.fullmatch(name):
        raise ValueError("that is not a header's name")
    if name.lower().encode().startswith(RESERVED_PREFIXES):
        raise ValueError("Mesh-* headers are removed, so choose another header")
    return name.lower()
