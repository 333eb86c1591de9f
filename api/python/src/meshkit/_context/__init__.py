"""The mesh to connect to and the credential to use, read as `mesh` reads them."""

import os
import re
import sys
from collections.abc import Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import NamedTuple, TypeAlias

from meshkit._context.duration import parse_duration
from meshkit._context.endpoint import parse_endpoint
from meshkit._context.files import bare_token, read_text
from meshkit._context.variables import read_variable
from meshkit._errors import check_timeout, invalid

if sys.version_info >= (3, 11):
    import tomllib
else:
    import tomli as tomllib

_CREDENTIALS = ("token", "token_file", "cert", "key")
_KEYS = ("endpoints", "ca", *_CREDENTIALS, "timeout", "transport")
# A longer unknown key may be a pasted secret.
_SHOWN_KEY_MAX = 24


@dataclass(frozen=True)
class Context:
    """Endpoints, CA and one credential. Use `Context.load`, or construct one to ignore files and variables."""

    endpoints: tuple[str, ...]
    ca: Path | None = None
    token: str | None = field(default=None, repr=False)
    token_file: Path | None = None
    cert: Path | None = None
    key: Path | None = None
    timeout: float = 10.0
    """The default time limit of a call in seconds, retries included."""
    file: Path | None = None
    """The context file. The routing table is cached beside it."""

    def __post_init__(self) -> None:
        texts = self.endpoints if isinstance(self.endpoints, str) else ",".join(self.endpoints)
        object.__setattr__(self, "endpoints", _endpoints(_Setting(texts, "argument")))
        _check_credential({name: "argument" for name in _CREDENTIALS if getattr(self, name)})
        check_timeout(self.timeout)
        if not self.endpoints:
            hint = "pass context=FILE, set MESH_CONTEXT or MESH_ENDPOINTS, or create ~/.config/meshkit/context.toml"
            raise invalid("no endpoint is known", hint)

    @classmethod
    def load(cls, path: str | os.PathLike[str] | None = None, *, env: Mapping[str, str] | None = None) -> "Context":
        """Reads `path`, else $MESH_CONTEXT, else ~/.config/meshkit/context.toml. MESH_* variables override the file."""
        env = os.environ if env is None else env
        file = _choose_file(path, env)
        settings = _read_file(file) if file else {}
        overrides = {name: setting for name in _KEYS if (setting := _variable(name, env))}
        if any(name in overrides for name in _CREDENTIALS):
            settings = {name: setting for name, setting in settings.items() if name not in _CREDENTIALS}
        settings |= overrides
        _check_credential({name: settings[name].origin for name in _CREDENTIALS if name in settings})
        if "transport" in settings:
            _check_transport(settings["transport"])
        return cls(
            endpoints=_endpoints(settings["endpoints"]) if "endpoints" in settings else (),
            token=settings["token"].text if "token" in settings else None,
            timeout=_timeout(settings["timeout"]) if "timeout" in settings else cls.timeout,
            file=file,
            **{name: _path(settings[name], env) for name in ("ca", "token_file", "cert", "key") if name in settings},
        )


ContextLike: TypeAlias = Context | str | os.PathLike[str] | None


class _Setting(NamedTuple):
    text: str
    origin: str
    folder: Path = Path()

    def __repr__(self) -> str:
        return f"<setting from {self.origin}>"


def _variable(key: str, env: Mapping[str, str]) -> _Setting | None:
    name = f"MESH_{key.upper()}"
    value = read_variable(env, name)
    return _Setting(value, f"env {name}") if value else None


def _choose_file(path: str | os.PathLike[str] | None, env: Mapping[str, str]) -> Path | None:
    named = _variable("context", env) if path is None else _Setting(os.fspath(path), "argument")
    if named:
        return _path(named, env)
    default = Path(env.get("HOME", ""), ".config/meshkit/context.toml")
    return default if env.get("HOME") and os.path.exists(default) else None


def _read_file(path: Path) -> dict[str, _Setting]:
    text = read_text(path, "context")
    try:
        table = tomllib.loads(text)
    except (ValueError, RecursionError) as error:
        # The parser's message may quote a secret.
        place = re.search(r"at line (\d+)", str(error))
        line = place[1] if place else len(text.splitlines())
        raise invalid(f"{path}:{line}: not valid TOML", 'write each key once, as key = "value"') from None
    settings = {}
    hint = f"a context has the keys {', '.join(_KEYS)}"
    for name, value in table.items():
        place = re.search(rf"""^[ \t\["']*{re.escape(name)}[ \t"']*[=.\]]""", text, re.MULTILINE)
        line = text.count("\n", 0, place.start() if place else 0) + 1
        origin = f"{path}:{line}"
        if name not in _KEYS:
            raise invalid(f"{origin}: unknown key" + (f" `{name}`" if len(name) <= _SHOWN_KEY_MAX else ""), hint)
        if name == "endpoints":
            items = value if isinstance(value, list) else [value]
            if not all(isinstance(item, str) for item in items):
                raise invalid(f"{origin}: `endpoints` must be a list of strings")
            value = ",".join(items)
        elif name == "timeout" and isinstance(value, int | float):
            raise invalid(f"{origin}: `timeout` has no unit", 'write it in quotes, such as "20s"')
        elif not isinstance(value, str) or not value:
            raise invalid(f"{origin}: `{name}` must be a non-empty string")
        settings[name] = _Setting(value, origin, path.parent if path.is_file() else Path())
    return settings


def _path(setting: _Setting, env: Mapping[str, str]) -> Path:
    """Returns an absolute path, so that the file can be read again after a change of directory."""

    def expand(text: str) -> Path:
        literal, parts = setting.folder / text, Path(text).parts
        is_in_home = parts[:1] == ("~",) and env.get("HOME") and not os.path.exists(literal)
        return (Path(env["HOME"], *parts[1:]) if is_in_home else literal).absolute()

    if os.path.exists(expand(setting.text)):
        return expand(setting.text)
    text = setting.text.strip()
    if "\n" in text or "-----BEGIN" in text or bare_token(text).startswith(("eyJ", "mkp_")):
        raise invalid(
            f"expected a path, but found the content of a file ({setting.origin})",
            "save it in a file and give that file's path; a token can also go in MESH_TOKEN",
        )
    return expand(text)


def _endpoints(setting: _Setting) -> tuple[str, ...]:
    try:
        return tuple(dict.fromkeys(parse_endpoint(item) for item in re.split("[,\n]", setting.text) if item.strip()))
    except ValueError as error:
        raise invalid(f"`endpoints` ({setting.origin}): {error}") from None


def _timeout(setting: _Setting) -> float:
    try:
        return parse_duration(setting.text)
    except ValueError as error:
        raise invalid(f"`timeout` ({setting.origin}): {error}") from None


def _check_transport(setting: _Setting) -> None:
    word = setting.text.strip()
    if word.lower() not in ("auto", "h2"):
        raise invalid(f"`transport` is `{word}` ({setting.origin})", "write auto or h2: Python uses only HTTP/2")


def _check_credential(origins: dict[str, str]) -> None:
    for one, other in (("cert", "key"), ("key", "cert")):
        if one in origins and other not in origins:
            raise invalid(f"`{one}` without `{other}` ({origins[one]})", "name both, in the same place")
    kinds = [origin for name, origin in origins.items() if name != "key"]
    if len(kinds) > 1:
        hint = "name one of token, token_file, or cert with key"
        raise invalid(f"two kinds of credential are named ({kinds[0]}, {kinds[1]})", hint)
