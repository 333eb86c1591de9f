"""Finds a request's key. Two spellings that the application reads as one key must give one key here, or be refused."""

import re
from collections.abc import Sequence
from typing import NamedTuple
from urllib.parse import unquote_to_bytes

from meshkit._errors import invalid
from meshkit.asgi._key_host import in_host
from meshkit.asgi._key_json import in_body
from meshkit.asgi._key_mcp import is_mcp_header, spelling_of
from meshkit.asgi._key_path import in_path, pattern_of
from meshkit.asgi._request import HttpError, Request
from meshkit.asgi._spelling import STRAY_PERCENT, AmbiguityError, decode_text, is_same_field, is_same_header
from meshkit.asgi._syntax import Place, parse_place

_KEY_BYTES_MAX = 4096
# PHP and Node ignore all further parameters.
_PARAMETERS_READ_MAX = 1000
# These end a cookie for the servers that follow RFC 2109, and for Python's `SimpleCookie`.
_OLD_SEPARATOR = re.compile(rb"[, \t]")


class KeySources:
    """The places in which a request may have its key, in order of preference."""

    def __init__(self, sources: Sequence[str], sole_key: bytes | None = None) -> None:
        """`sole_key` is the key of all requests if there are no sources."""
        self._sources = list(map(_parse_source, sources))
        self._sole_key = sole_key

    def __str__(self) -> str:
        return " or ".join(map(str, self._sources))

    def needs_body(self, request: Request) -> bool:
        """Returns true if `find` would get as far as a source in the body."""
        kinds = [source.kind for source in self._sources]
        if "json" not in kinds:
            return False

        earlier = (_read(source, self._sources, request, b"") for source in self._sources[: kinds.index("json")])
        try:
            return all(found is None or found.may_be_dropped for found in earlier)
        except AmbiguityError:
            # `find` refuses the request, whatever its body is.
            return False

    def find(self, request: Request, body: bytes | None = b"") -> bytes | None:
        """Returns the first key that is not empty. Give the `body` if it is needed, or None if it is too large."""
        return _find(self._sources, request, body) if self._sources else self._sole_key


def _parse_source(text: str) -> Place:
    """The mesh or `RuleLists` has checked the syntax, but a newer mesh may know further places."""
    try:
        return parse_place(text)
    except ValueError:
        raise invalid(f"cannot use key={text!r}: this package does not know that place", "upgrade meshkit") from None


class _Found(NamedTuple):
    key: bytes
    may_be_dropped: bool = False
    """True if some servers drop it as malformed. The application would then take its key from the next source."""


class _Field(NamedTuple):
    """A header, parameter or cookie that a server might take for the key's."""

    name: bytes
    value: bytes
    may_be_missed: bool = False
    """True if some servers miss it because of the fields before it."""


def _find(sources: list[Place], request: Request, body: bytes | None) -> bytes | None:
    for position, source in enumerate(sources):
        try:
            if (found := _read(source, sources, request, body)) is None:
                continue

            if found.may_be_dropped and _find(sources[position + 1 :], request, body) not in (None, found.key):
                why = "some servers would drop it as malformed, and the next place has another key"
                raise AmbiguityError(f"{why}. Send only one key")
        except AmbiguityError as error:
            raise HttpError(400, f"cannot read the key in {source}: {error}") from None
        return found.key
    return None


def _read(source: Place, sources: list[Place], request: Request, body: bytes | None) -> _Found | None:
    """An empty key counts as missing."""
    # Only some servers cut a fragment off. The agent's parser does, so no request has one there.
    if source.kind in ("path", "query") and (b"#" in request.path or b"#" in request.scope["query_string"]):
        raise AmbiguityError("some servers end the target at `#`. Write it as %23")

    name = source.name.encode()
    source_names = [other.name.encode() for other in sources if other.kind == source.kind]
    match source.kind:
        case "host":
            found = _certain(in_host(source, request))
        case "path":
            found = _certain(in_path(source.segments or pattern_of(int(name)), request))
        case "header":
            found = _in_headers(name, source_names, request)
        case "query":
            found = _in_query(name, source_names, request)
        case "cookie":
            found = _in_cookies(name, source_names, request)
        case _:
            assert source.kind == "json", source
            found = _certain(in_body(source.pointer, request, body))

    if found is None or not found.key:
        return None
    if len(found.key) > _KEY_BYTES_MAX:
        raise AmbiguityError(f"it is longer than {_KEY_BYTES_MAX} bytes. Use a shorter key")
    return found


def _certain(key: bytes | None) -> _Found | None:
    return None if key is None else _Found(key)


def _only(name: bytes, fields: list[_Field], source_names: list[bytes]) -> _Field | None:
    """Returns the field with exactly this name. It must be the only one that a server might take for it."""
    if len(fields) > 1:
        raise AmbiguityError("it is repeated, perhaps under another spelling of its name. Send it once")

    # An application may accept several spellings by design, each as a source of its own.
    if fields and fields[0].name not in source_names:
        raise AmbiguityError("its name has another spelling, which only some servers accept. Spell the name exactly")
    return fields[0] if fields and fields[0].name == name else None


def _in_headers(name: bytes, source_names: list[bytes], request: Request) -> _Found | None:
    fields = [_Field(other, value) for other, value in request.headers if is_same_header(name, other)]
    if not (field := _only(name, fields, source_names)):
        return None
    return _Found(unquote_to_bytes(spelling_of(field.value) if is_mcp_header(name) else field.value))


def _in_query(name: bytes, source_names: list[bytes], request: Request) -> _Found | None:
    fields = []
    for position, pair in enumerate(request.scope["query_string"].replace(b"+", b" ").split(b"&")):
        inner_names = (unquote_to_bytes(part.partition(b"=")[0]) for part in pair.split(b";"))
        if b";" in pair and any(is_same_field(name, inner) for inner in inner_names):
            raise AmbiguityError("some servers take `;` for the end of a parameter. Write it as %3B")

        encoded_name, _, value = pair.partition(b"=")
        other = unquote_to_bytes(encoded_name)
        if is_same_field(name, other):
            fields.append(_Field(other, value, position >= _PARAMETERS_READ_MAX))

    if not (field := _only(name, fields, source_names)):
        return None
    # Go and Tomcat drop a parameter that they cannot decode.
    return _Found(decode_text(field.value), field.may_be_missed or bool(STRAY_PERCENT.search(field.value)))


def _in_cookies(name: bytes, source_names: list[bytes], request: Request) -> _Found | None:
    fields = []
    follows_open_quote = False
    for pair in b";".join(request.values(b"cookie")).split(b";"):
        if any(is_same_field(name, unquote_to_bytes(inner)) for inner in _inner_names(pair)):
            why = "some servers find it inside another cookie, after a comma or a space"
            raise AmbiguityError(f"{why}. Separate cookies by `;`")

        other, _, value = pair.strip().partition(b"=")
        if is_same_field(name, unquote_to_bytes(other)):
            fields.append(_Field(other.strip(), value, follows_open_quote))
        follows_open_quote |= _has_open_quote(value.strip())

    if not (field := _only(name, fields, source_names)):
        return None
    value = _unquote(field.value)
    # Tomcat and Jetty drop a cookie with a character that RFC 6265 does not allow.
    return _Found(decode_text(value), field.may_be_missed or bool(_OLD_SEPARATOR.search(value)))


def _inner_names(pair: bytes) -> list[bytes]:
    """Returns the names of the further cookies that some servers see in one: `b` in `a=1, b=2`."""
    before_equals = (_OLD_SEPARATOR.split(text.rstrip()) for text in pair.strip().split(b"=")[:-1])
    return [words[-1] for words in before_equals if len(words) > 1]


def _has_open_quote(value: bytes) -> bool:
    """Returns true if Flask reads a value on beyond its `;`, up to the next quote."""
    return value.startswith(b'"') and (not value[1:].endswith(b'"') or value.endswith(b'\\"'))


def _unquote(value: bytes) -> bytes:
    """Removes one pair of quotes from a cookie's value, if all servers agree on the value's start and end."""
    is_quoted = len(value) > 1 and value[:1] == value[-1:] == b'"'
    inner = value[1:-1] if is_quoted else value

    if b"\\" in inner or b'"' in inner:
        raise AmbiguityError("servers differ on a backslash or a quote within a cookie. Percent-encode it")
    if not is_quoted and (b" " in value or b"\t" in value or _inner_names(value)):
        raise AmbiguityError("some servers end a cookie at a space or a comma. Percent-encode it")
    return inner
