"""Reads a key from the leading segments of a path."""

from collections.abc import Iterable, Iterator
from itertools import repeat
from urllib.parse import unquote_to_bytes

from meshkit.asgi._request import Request
from meshkit.asgi._spelling import UNICODE_ESCAPE, AmbiguityError, cuts_path, decode_text, may_climb
from meshkit.asgi._syntax import KeySegment, Segment

_SEMICOLON = "some servers drop `;` and the rest of its segment. Leave that out, or write `;` as %3B"


def pattern_of(number: int) -> Iterator[Segment]:
    """Yields the pattern that `path:N` stands for."""
    yield from repeat(None, number - 1)
    yield KeySegment()


def in_path(pattern: Iterable[Segment], request: Request) -> bytes | None:
    """Returns the key of a path that begins like the pattern, unless a server might see other segments up to its end."""
    if cuts_path(request):
        raise AmbiguityError("the header SCRIPT_NAME makes some servers cut the path. Send the request without it")

    segments = request.path.split(b"/")[1:]
    if may_climb(request.path) or b"." in map(unquote_to_bytes, segments):
        raise AmbiguityError("the path has a segment that some servers read as `.` or `..`. Send the path without it")

    parts = []
    for position, expected in enumerate(pattern, 1):
        if position > len(segments):
            return None
        segment = segments[position - 1]
        _check_boundaries(segment, has_next=position < len(segments))

        if expected is not None and not _fits_for_all_servers(expected, segment):
            return None
        if isinstance(expected, KeySegment):
            if not (part := _key_in(expected, segment)):
                return None
            parts.append(part)
    return b"/".join(parts)


def _check_boundaries(segment: bytes, has_next: bool) -> None:
    """Raises if some servers would split this segment, or drop it."""
    if b"\\" in segment:
        raise AmbiguityError("some servers read a backslash as a slash. Write it as %5C")
    if b"/" in unquote_to_bytes(segment):
        raise AmbiguityError("some servers read %2F as a slash. Put a key that has a slash into a header or the query")
    if UNICODE_ESCAPE.search(segment):
        raise AmbiguityError("only some servers decode %uXXXX. Percent-encode the bytes of UTF-8 instead")

    # Java's servers cut each segment at `;`.
    name = segment.partition(b";")[0]
    may_vanish = unquote_to_bytes(name) in (b"", b".")
    if may_vanish and name != segment:
        raise AmbiguityError(_SEMICOLON)
    if may_vanish and has_next:
        raise AmbiguityError("some servers read `//` as one slash. Send the path without the empty segment")


def _fits_for_all_servers(expected: KeySegment | bytes, segment: bytes) -> bool:
    """Raises if the segment fits only for some servers, because a later rule would find another key than they do."""
    if _fits(expected, segment):
        return True

    lower = expected.lower() if isinstance(expected, bytes) else KeySegment(*map(bytes.lower, expected))
    if any(_fits(lower, unquote_to_bytes(text).lower()) for text in (segment, segment.partition(b";")[0])):
        why = "the path fits only for servers that ignore capitals, escapes or `;`"
        raise AmbiguityError(f"{why}. Spell it as the rule does")
    return False


def _fits(expected: KeySegment | bytes, text: bytes) -> bool:
    if isinstance(expected, bytes):
        return text == expected
    prefix, suffix = expected
    return len(text) > len(prefix) + len(suffix) and text.startswith(prefix) and text.endswith(suffix)


def _key_in(expected: KeySegment, segment: bytes) -> bytes | None:
    if b";" in segment:
        raise AmbiguityError(_SEMICOLON)

    # An escape may overlap the suffix, so the whole segment is decoded first.
    text = decode_text(segment)
    return text.removeprefix(expected.prefix).removesuffix(expected.suffix) if _fits(expected, text) else None
