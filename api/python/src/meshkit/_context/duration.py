"""Durations as docs/reference/input.md defines them: `500ms`, `1m30s`, `90 min`, `PT1H`."""

import re

_UNITS = {
    "ns|nsecs?|nanos?|nanoseconds?": 1e-9,
    "[uµ]s|[uµ]secs?|micros?|microseconds?": 1e-6,
    "ms|msecs?|millis?|milliseconds?": 1e-3,
    "s|secs?|seconds?": 1,
    "m|mins?|minutes?": 60,
    "h|hrs?|hours?": 3_600,
    "d|days?": 86_400,
    "w|wks?|weeks?": 604_800,
}
_TERM = re.compile(r"([0-9]{1,20}(?:[.,][0-9]{1,9})?)\s*([a-zA-Zµ]+),?\s*")


def parse_duration(text: str) -> float:
    """Returns the seconds of a duration from 1 ms to 365 days. Raises ValueError for any other text."""
    text = text.strip()
    malformed = ValueError(f"`{text[:40]}` is not a duration; write numbers with units, such as 500ms, 20s or 1m30s")
    terms = re.sub(r"(?<![0-9])([0-9]+):([0-9]{2}):([0-9.,]{2,})$", r"\1h\2m\3s", text.removeprefix("+"))
    if iso := re.fullmatch(r"p([0-9wd]*)(?:t([0-9.,hms]+))?", terms.lower()):
        terms = iso[1] + (iso[2] or "")
    if not terms or _TERM.sub("", terms):
        raise malformed
    milliseconds = 0.0
    for number, unit in _TERM.findall(terms):
        size = next((size for names, size in _UNITS.items() if re.fullmatch(names, unit.lower())), None)
        # `5M` could mean months or minutes.
        if size is None or unit == "M":
            raise malformed
        milliseconds += float(number.replace(",", ".")) * size * 1000
    if abs(milliseconds - round(milliseconds)) > 1e-4 or not 1 <= round(milliseconds) <= 365 * 86_400_000:
        raise ValueError(f"`{text[:40]}` is out of range; give whole milliseconds from 1ms to 365d")
    return round(milliseconds) / 1000
