"""MESH_* variables. A misspelt one is refused, since ignoring it could select another mesh or identity.

The rules are those of proto/src/names.rs.
"""

import re
from collections.abc import Mapping
from itertools import groupby

from meshkit._errors import invalid

_NAMES = ("CONTEXT", "ENDPOINTS", "CA", "TOKEN", "TOKEN_FILE", "CERT", "KEY", "TIMEOUT", "TRANSPORT")
_SPELLINGS = {name: name for name in _NAMES} | {
    "CA_FILE": "CA",
    "CA_CERT": "CA",
    "CERT_FILE": "CERT",
    "KEY_FILE": "KEY",
}


def read_variable(env: Mapping[str, str], name: str) -> str:
    """Returns the value, or an empty text. Raises MeshError if a misspelling of `name` has another value."""
    value = env.get(name, "")
    for other in env:
        if "MESH" in other.upper() and env[other] not in ("", value) and _intended(other) == name:
            hint = f"set {name} instead, and unset {other}"
            raise invalid(f"unknown environment variable {other}: did you mean {name}?", hint)
    return value


def _intended(given: str) -> str | None:
    words = re.findall("[A-Z0-9]+", re.sub("^X[-_]", "", given.upper()))
    match = re.fullmatch("MESH(?:KIT)?(.*)", "".join(word for word, _ in groupby(words)))
    if not match:
        return None
    equal = [name for spelling, name in _SPELLINGS.items() if spelling.replace("_", "") == match[1]]
    near = equal or [name for spelling, name in _SPELLINGS.items() if _is_typo(spelling, match[1])]
    return f"MESH_{near[0]}" if near else None


def _is_typo(spelling: str, given: str) -> bool:
    name = spelling.replace("_", "")
    if given == name + "S":
        return True
    if len(name) <= 3 or len(name) == len(given) == 4:
        return False
    for at, letter in enumerate(name):
        head, tail = name[:at], name[at + 1 :]
        if given in (head + tail, head + letter * 2 + tail, head + tail[:1] + letter + tail[1:]):
            return True
        # In a name of one word, another letter often makes another word.
        if "_" in spelling and re.fullmatch(f"{head}(?:[A-Z]{letter}?|{letter}[A-Z]){tail}", given):
            return True
    return False
