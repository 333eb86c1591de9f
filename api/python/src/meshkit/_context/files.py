"""Text, token and PEM files as editors and shells save them. No error shows their content."""

import os
import re
from pathlib import Path

from meshkit._errors import invalid

_BYTES_MAX = 1024 * 1024
_BLANKS = " \t\r\n\v\f\u00a0\u200b\ufeff"


def read_bytes(path: Path, key: str) -> bytes:
    """Reads the file that the context names under `key`."""
    try:
        with open(path, "rb") as file:
            data = file.read(_BYTES_MAX + 1)
    except (OSError, ValueError) as error:
        reason = error.strerror if isinstance(error, OSError) else error
        hint = "check the path, see `mesh context show --show-origin`"
        raise invalid(f"cannot read `{key}` {path}: {reason}", hint) from None
    if len(data) > _BYTES_MAX:
        raise invalid(f"cannot read `{key}` {path}: it is larger than 1 MiB", "name another file")
    return data


def is_read_once(path: Path) -> bool:
    """Returns True for a pipe or a device, which cannot be read a second time."""
    return os.path.exists(path) and not os.path.isfile(path)


def _encoding(data: bytes) -> str:
    if data.startswith((b"\xff\xfe", b"\xfe\xff")):
        return "utf-16"
    if re.match(b"(?:[\x01-\x7f]\0){2}", data):
        return "utf-16-le"
    return "utf-16-be" if re.match(b"(?:\0[\x01-\x7f]){2}", data) else "utf-8-sig"


def read_text(path: Path, key: str) -> str:
    """Reads UTF-8 or UTF-16, with or without a byte order mark."""
    data = read_bytes(path, key)
    try:
        return data.decode(_encoding(data))
    except UnicodeDecodeError as error:
        line = error.object[: error.start].count(b"\n") + 1
    raise invalid(f"cannot read `{key}` {path}: line {line} is not UTF-8 text", "save the file as UTF-8")


def bare_token(text: str) -> str:
    """Removes blanks, quotes, `Authorization:` and `Bearer ` around a pasted token."""
    for prefix in ("", "authorization:", r"bearer\s"):
        text = re.sub(f"(?i)^{prefix}", "", text).strip(_BLANKS)
        if len(text) > 1 and text[0] == text[-1] and text[0] in "\"'":
            text = text[1:-1].strip(_BLANKS)
    return text


def pem_blocks(data: bytes, label: str, source: str) -> bytes:
    """Returns the blocks whose label ends with `label`, in the strict form that gRPC needs."""
    text = data.decode(_encoding(data), "replace")
    if label == "PRIVATE KEY" and re.search("BEGIN ENCRYPTED|4,ENCRYPTED", text):
        raise invalid(f"cannot use {source}: the key is encrypted", "decrypt it: openssl pkey -in FILE -out NEW")
    lines = []
    for name, body in re.findall(rf"-----BEGIN ([A-Z ]*{label})-----([^-]*)-----END \1-----", text):
        body = re.sub(r"\s|\\[rn]", "", body)
        lines += [f"-----BEGIN {name}-----", *re.findall(".{1,64}", body), f"-----END {name}-----"]
    if not lines:
        raise invalid(f"cannot use {source}: it holds no {label.lower()}", "name a file in PEM format")
    return "\n".join([*lines, ""]).encode()
