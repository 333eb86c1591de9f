"""Decides where a body ends (RFC 9112, section 6). Servers and parsers differ in what they let through."""

import re
from collections.abc import Iterable

_Header = tuple[bytes, bytes]
_LENGTH = b"content-length"
_CODING = b"transfer-encoding"
_NUMBER = re.compile(rb"[0-9]{1,18}")


class FramingError(ValueError):
    """Two readers could disagree on the body. `status` is the response if the message is a request."""

    def __init__(self, reason: str, status: int = 400) -> None:
        super().__init__(reason)
        self.status = status


def body_length(headers: list[_Header]) -> int | None:
    """Returns the length that the headers give, if any. Raises FramingError."""
    lengths = _elements(headers, _LENGTH)
    codings = _elements(headers, _CODING)
    if codings and lengths:
        raise FramingError("it has both Content-Length and Transfer-Encoding")
    if codings and codings[-1] != b"chunked":
        raise FramingError("its last transfer coding is not chunked")
    if len(codings) > 1:
        # A hop removes Transfer-Encoding, so the next reader would take the encoded bytes for the content.
        raise FramingError("it has a transfer coding besides chunked", 501)

    if not all(map(_NUMBER.fullmatch, lengths)):
        raise FramingError("its Content-Length is not a number")
    if len(set(map(int, lengths))) > 1:
        raise FramingError("its values of Content-Length differ")
    return int(lengths[0]) if lengths else None


def with_length(headers: list[_Header], length: int | None) -> list[_Header]:
    """Returns the headers with only this Content-Length, in the place of the first. It adds none."""
    kept = [header for header in headers if header[0].lower() != _LENGTH]
    if length is not None and len(kept) < len(headers):
        place = next(place for place, (name, _) in enumerate(headers) if name.lower() == _LENGTH)
        kept.insert(place, (_LENGTH, b"%d" % length))
    return kept


def without_overridden_length(headers: list[_Header]) -> list[_Header]:
    """A transfer coding overrides Content-Length. Some servers would send both, and a peer refuses such a response."""
    return with_length(headers, None) if _elements(headers, _CODING) else headers


def _elements(headers: Iterable[_Header], wanted: bytes) -> list[bytes]:
    values = (value for name, value in headers if name.lower() == wanted)
    return [element.strip(b" \t").lower() for value in values for element in value.split(b",")]
