"""The log of events that every request may cause."""

import logging
import math
from time import monotonic

_INTERVAL_S = 1
# For each template: the time of its next line, and the number of lines left out.
_throttles: dict[str, tuple[float, int]] = {}


def warn_throttled(template: str, *arguments: object) -> None:
    """Logs at most one line per second with this template."""
    now, (due, skipped) = monotonic(), _throttles.get(template, (-math.inf, 0))
    if now < due:
        _throttles[template] = due, skipped + 1
        return
    _throttles[template] = now + _INTERVAL_S, 0
    suffix = f" ({skipped} similar lines were left out)" if skipped else ""
    logging.getLogger("meshkit").warning("%s%s", template % arguments, suffix)
