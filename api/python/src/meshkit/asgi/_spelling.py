"""The spellings of paths, escapes and names that common servers read in different ways. The agent has the same rules."""

import re
from urllib.parse import unquote_to_bytes

from meshkit.asgi._request import Request

# Jetty decodes it.
UNICODE_ESCAPE = re.compile(rb"%[uU][0-9a-fA-F]{4}")
STRAY_PERCENT = re.compile(rb"%(?![0-9a-fA-F]{2})")
# An invalid byte may be a space in Latin-1.
_PADDING = re.compile(r"[\s\x00-\x1f\x7f-\x9f?\[\]\ufffd]*")
_PUNCTUATION = re.compile(rb"[^a-z0-9]")


class AmbiguityError(Exception):
    """Its text names the cause and the cure."""


def decode_text(text: bytes) -> bytes:
    """Decodes a key that servers turn into text."""
    if not text.isascii():
        raise AmbiguityError("servers read raw bytes beyond ASCII in different character sets. Percent-encode them")

    # Express leaves all of `%61%zz` as it is, and so reads it like `%2561%25zz`.
    key = unquote_to_bytes(text)
    if key != text and STRAY_PERCENT.search(text):
        raise AmbiguityError("some servers decode no escape beside an invalid one. Write `%` as %25")

    # The application would read every invalid byte as U+FFFD.
    if key.decode(errors="replace").encode() != key:
        raise AmbiguityError("it is not UTF-8. Encode it as UTF-8, or put it into a header")
    return key


def may_climb(path: bytes) -> bool:
    """Returns true if a server might see a segment `..`: after it decodes, takes a backslash for `/`, or cuts at `;`."""
    if UNICODE_ESCAPE.search(path):
        path = path.replace(b"%u00", b"%").replace(b"%U00", b"%")
    segments = unquote_to_bytes(path).replace(b"\\", b"/").split(b"/")
    return any(segment.partition(b";")[0] == b".." for segment in segments)


def cuts_path(request: Request) -> bool:
    """Returns true if gunicorn would cut off the start of the path. It trusts this header from its own machine."""
    return any(request.values(b"script_name"))


def is_same_header(name: bytes, other: bytes) -> bool:
    """Returns true if two headers may be one variable in CGI, PHP, Rack or WSGI. Both names are in lower case."""
    return len(name) == len(other) and _PUNCTUATION.sub(b"-", name) == _PUNCTUATION.sub(b"-", other)


def is_same_field(name: bytes, other: bytes) -> bool:
    """Returns true if a server might take the decoded name `other` for this parameter or cookie.

    ASP.NET ignores case. PHP reads `a.b`, `a b` and `a[b` as `a_b`, and ends a name at NUL. PHP, Rack and Express
    read `a[]` as `a`, and the last two also `[a]`. Several servers trim a name.
    """
    text = other.decode(errors="replace")
    has_index_in_php = "]" in text.partition("\0")[0]
    folding = bytes.maketrans(b" .", b"__") if has_index_in_php else bytes.maketrans(b" .[", b"___")
    wanted = name.lower().translate(folding)
    length = len(name.decode())

    for candidate in (text, _PADDING.sub("", text, count=1)):
        start, rest = candidate[:length], candidate[length:]
        ends_name = rest.startswith(("[", "]", "\0"))
        if start.encode().lower().translate(folding) == wanted and (ends_name or _PADDING.fullmatch(rest)):
            return True
    return False
