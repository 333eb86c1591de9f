"""Matches the requests that the options `reads` and `streams` name."""

import re
from collections.abc import Sequence
from urllib.parse import unquote_to_bytes

from meshkit._errors import invalid
from meshkit.asgi._request import Request

_RULE = re.compile(r"([A-Z]{1,32})(?::(/[!\"$->@-~]{0,1024}))?")


class RequestRules:
    """Rules of the form `METHOD` or `METHOD:/PATH`. A path matches whole leading segments."""

    def __init__(self, option: str, rules: str | Sequence[str]) -> None:
        self._rules: list[tuple[str, bytes | None]] = []
        for rule in [rules] if isinstance(rules, str) else rules:
            if not (match := _RULE.fullmatch(rule)):
                raise invalid(f"cannot use {option}={rule!r}", "give METHOD or METHOD:/PATH, such as GET or GET:/pages")
            self._rules.append((match[1], match[2].rstrip("/").encode() + b"/" if match[2] else None))

    def match(self, request: Request) -> bool:
        return any(
            method == request.scope.get("method") and (prefix is None or _is_below(request.path, prefix))
            for method, prefix in self._rules
        )


def _is_below(path: bytes, prefix: bytes) -> bool:
    # The application may resolve a dot segment to a path outside the prefix.
    return (path + b"/").startswith(prefix) and not {b".", b".."} & set(unquote_to_bytes(path).split(b"/"))
