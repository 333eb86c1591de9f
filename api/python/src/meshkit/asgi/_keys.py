"""Finds a request's key. Two spellings that the application reads as one key must give one key here, or be refused."""

import re
from collections.abc import Sequence
from urllib.parse import unquote_to_bytes

from meshkit._errors import invalid
from meshkit.asgi._request import RESERVED_PREFIXES, HttpError, Request

_KEY_BYTES_MAX = 4096
_SOURCE = re.compile(r"path:[1-9][0-9]{0,2}|(header|cookie):[\w!#$%&'*+.^`|~-]{1,256}|query:[!-~]{1,256}", re.ASCII)


class KeySources:
    """The places in which a request may have its key, in order of preference."""

    def __init__(self, sources: str | Sequence[str]) -> None:
        self._sources = [sources] if isinstance(sources, str) else list(sources)
        for source in self._sources or [""]:
            if not _SOURCE.fullmatch(source):
                hint = "use header:NAME, path:N, query:NAME or cookie:NAME; the first path segment is 1"
                raise invalid(f"cannot use key={source!r}", hint)
            if source.startswith("header:") and source[7:].lower().encode().startswith(RESERVED_PREFIXES):
                raise invalid(f"cannot use key={source!r}: Mesh-* headers are removed", "choose another header")

    def __str__(self) -> str:
        return " or ".join(self._sources)

    def find(self, request: Request) -> bytes | None:
        """Returns the first key that is not empty."""
        for source in self._sources:
            kind, name = source.split(":", 1)
            values = _encoded_values(request, kind, name.encode())
            if len(values) > 1:
                raise HttpError(400, f"cannot read the key: {source} is repeated")
            if key := unquote_to_bytes(b"".join(values)):
                if len(key) > _KEY_BYTES_MAX:
                    raise HttpError(400, f"cannot read the key: {source} is longer than {_KEY_BYTES_MAX} bytes")
                # The application would read every invalid byte as U+FFFD.
                if kind in ("path", "query") and key.decode(errors="replace").encode() != key:
                    raise HttpError(400, f"cannot read the key: {source} is not UTF-8")
                return key
        return None


def _encoded_values(request: Request, kind: str, name: bytes) -> list[bytes]:
    if kind == "header":
        return request.values(name.lower())
    if kind == "path":
        number, segments = int(name), request.path.split(b"/")[1:]
        # Gateways and applications differ in their handling of these, which would shift the segments.
        if b"" in segments[:-1][:number] or {b".", b".."} & set(map(unquote_to_bytes, segments)):
            raise HttpError(400, "cannot read the key: the path has a segment `.` or `..`, or an empty one")
        # ASGI applications split the path after decoding it, so they would see another key.
        if any(b"%2f" in segment.lower() for segment in segments[:number]):
            raise HttpError(400, "cannot read the key: the path has an encoded slash")
        return segments[number - 1 : number]
    if kind == "query":
        pairs = [pair.partition(b"=") for pair in request.scope["query_string"].replace(b"+", b" ").split(b"&")]
        return [value for found, _, value in pairs if unquote_to_bytes(found) == name]
    pairs = [pair.partition(b"=") for pair in b";".join(request.values(b"cookie")).split(b";")]
    values = [value.strip() for found, _, value in pairs if found.strip() == name]
    if any(b"\\" in value for value in values):
        raise HttpError(400, "cannot read the key: the cookie has a backslash")
    return [value[1:-1] if len(value) > 1 and value[:1] == value[-1:] == b'"' else value for value in values]
