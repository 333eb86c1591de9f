"""Matches the requests that the options `reads` and `streams` name."""

from collections.abc import Sequence
from urllib.parse import unquote_to_bytes

from meshkit._errors import invalid
from meshkit.asgi._request import Header, Request
from meshkit.asgi._spelling import cuts_path, is_same_field, is_same_header, may_climb
from meshkit.asgi._syntax import Pattern, parse_pattern

# Frameworks take a request's method from these.
_METHOD_HEADERS = (b"x-http-method-override", b"x-http-method", b"x-method-override")


class RequestRules:
    """Rules of the form `METHOD` or `METHOD:/PATH`, which ` HEADER=VALUE` may follow.

    A path matches whole leading segments.
    """

    def __init__(self, rules: Sequence[str]) -> None:
        self._rules = list(map(_parse_rule, rules))

    def match(self, request: Request) -> bool:
        return any(_names(rule, request) for rule in self._rules) and not _is_overridden(request)


def _parse_rule(text: str) -> Pattern:
    """The mesh or `RuleLists` has checked the syntax, but a newer mesh may know further forms."""
    try:
        return parse_pattern(text)
    except ValueError:
        raise invalid(f"cannot use the rule {text!r}: this package does not know its form", "upgrade meshkit") from None


def _names(rule: Pattern, request: Request) -> bool:
    return (
        rule.method == request.scope.get("method")
        and (not rule.prefix or _is_below(request.path, rule.prefix.encode() + b"/"))
        and (rule.header is None or _has_only(request, rule.header))
    )


def _has_only(request: Request, header: Header) -> bool:
    """Returns true if every server reads this value from the header."""
    return [(name, value) for name, value in request.headers if is_same_header(header[0], name)] == [header]


def _is_below(path: bytes, prefix: bytes) -> bool:
    # A server that cuts a fragment off reads `/pages/..#` as `/`.
    return (path + b"/").startswith(prefix) and not may_climb(path) and b"#" not in path


def _is_overridden(request: Request) -> bool:
    """Returns true if the application might see another method or path than the request's own."""
    pairs = request.scope["query_string"].replace(b"+", b" ").replace(b";", b"&").split(b"&")
    return (
        any(is_same_header(one, name) for name, _ in request.headers for one in _METHOD_HEADERS)
        or any(is_same_field(b"_method", unquote_to_bytes(pair.partition(b"=")[0])) for pair in pairs)
        or cuts_path(request)
    )
