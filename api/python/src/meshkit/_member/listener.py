"""Finds and checks a listener's methods, so that mistakes are reported before the process joins."""

from __future__ import annotations

import inspect
import logging
from collections.abc import Callable
from typing import NamedTuple

from meshkit._member.model import Listener

_log = logging.getLogger("meshkit")

_PARAMETERS = {
    "attach": ("member",),
    "prepare": ("shard", "owner"),
    "abandon": ("shard",),
    "start": ("shard", "token"),
    "stop": ("shard", "token", "why"),
    "resize": ("old", "new"),
    "follow": ("shard", "owner", "is_reader"),
    "unfollow": ("shard",),
    "failed": ("error",),
}


class Method(NamedTuple):
    function: Callable[..., object]
    arity: int
    is_async: bool

    def __call__(self, *arguments: object) -> object:
        return self.function(*arguments[: self.arity])


def find_methods(listener: object, *, allow_async: bool) -> dict[str, Method]:
    """Returns the callbacks that `listener` defines. Raises TypeError for one that cannot be called."""
    if inspect.isclass(listener) or inspect.isroutine(listener) or isinstance(listener, (str, bytes, dict)):
        raise TypeError(f"cannot use {listener!r} as a listener: pass an instance with methods such as start and stop")
    methods = {}
    for name in _PARAMETERS:
        function = getattr(listener, name, None)
        if function is None or getattr(function, "__func__", None) is getattr(Listener, name):
            continue
        is_async = inspect.iscoroutinefunction(function)
        if is_async and name == "attach":
            raise TypeError("cannot call listener.attach: it must not be async")
        if is_async and not allow_async:
            raise TypeError(f"cannot call listener.{name}: it is async; use meshkit.aio.Member")
        methods[name] = Method(function, _arity(name, function), is_async)
    if not methods and listener is not None and type(listener) is not Listener:
        _log.warning(
            "listener %s is never called: it defines none of %s", type(listener).__name__, ", ".join(_PARAMETERS)
        )
    return methods


def _arity(name: str, function: object) -> int:
    """Returns the number of arguments to pass. All methods but `resize` may omit the parameters after their first."""
    parameters = _PARAMETERS[name]
    required = len(parameters) if name == "resize" else 1
    for count in range(len(parameters), required - 1, -1):
        if _accepts(function, count):
            return count
    raise TypeError(f"cannot call listener.{name}: define it as {name}(self, {', '.join(parameters)})")


def _accepts(function: object, count: int) -> bool:
    """Returns true if `function` can be called with `count` positional arguments."""
    if not callable(function):
        return False
    try:
        inspect.signature(function).bind(*range(count))
    except ValueError:  # Some built-in functions have no signature.
        pass
    except TypeError:
        return False
    return True
