"""Prints the public interface of the `meshkit` package that it imports, as JSON."""

import enum
import importlib
import inspect
import json
from typing import Any

import meshkit

_PROTOCOLS = ("__init__", "__enter__", "__exit__", "__aenter__", "__aexit__", "__iter__", "__aiter__")


def describe_function(function: Any) -> dict[str, Any]:
    parameters = [
        {
            "name": name,
            "kind": found.kind.name,
            "default": None if found.default is found.empty else repr(found.default),
        }
        for name, found in inspect.signature(function).parameters.items()
    ]
    return {"is_async": inspect.iscoroutinefunction(function), "parameters": parameters}


def describe(name: str, item: Any) -> dict[str, Any]:
    """Returns a description of the item, and of each of its public members, by name."""
    if not inspect.isclass(item):
        return {name: describe_function(item) if inspect.isfunction(item) or inspect.ismethod(item) else {}}
    # A program may unpack a named tuple, so its fields cannot grow.
    found: dict[str, Any] = {name: {"fields": getattr(item, "_fields", None)}}
    found |= {f"{name} is a {base.__name__}": {} for base in item.__mro__[1:] if not base.__name__.startswith("_")}
    if issubclass(item, enum.Enum):
        return found | {f"{name}.{member.name}": {"value": member.value} for member in item}
    for member in dir(item):
        if not member.startswith("_") or member in _PROTOCOLS:
            found |= describe(f"{name}.{member}", getattr(item, member))
    return found


def interface() -> dict[str, Any]:
    found: dict[str, Any] = {f"meshkit.v1.{name}": {} for name in dir(meshkit.v1) if name[0].isupper()}
    found |= {f"meshkit.MeshError().{name}": {} for name in vars(meshkit.MeshError("code", "detail")) if name[0] != "_"}
    for module in map(importlib.import_module, ("meshkit", "meshkit.aio", "meshkit.asgi")):
        for name in module.__all__:
            found |= describe(f"{module.__name__}.{name}", getattr(module, name))
    return found


if __name__ == "__main__":
    print(json.dumps({"file": meshkit.__file__, "interface": interface()}))
