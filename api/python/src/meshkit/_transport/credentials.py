"""Bearer tokens and TLS material."""

import logging
import os
import ssl
import stat
from contextlib import suppress
from pathlib import Path

import grpc

from meshkit._context import Context
from meshkit._context.endpoint import is_tls
from meshkit._context.files import bare_token, pem_blocks, read_bytes, read_text
from meshkit._errors import MeshError, invalid

_log = logging.getLogger("meshkit")


class Bearer:
    """The value of the `authorization` header, from a fixed token or a file."""

    def __init__(self, token: str | None, file: Path | None = None) -> None:
        self._file = file
        if file:
            token = read_text(file, "token_file")
        self.header = None if token is None else _header(token, f"`token_file` {file}" if file else "the token")

    def reload(self) -> bool:
        """Reads the file again, and returns True if the token changed. An unusable file keeps the old token."""
        before = self.header
        if self._file and os.path.isfile(self._file):
            with suppress(MeshError):
                self.header = Bearer(None, self._file).header
        return self.header != before


def _header(text: str, source: str) -> str:
    token = bare_token(text)
    if not (token and token.isascii() and token.isprintable()):
        reason = "it contains a line break or another character that no token has" if token else "it is empty"
        raise invalid(f"cannot use {source}: {reason}", "give the token as it was issued, on one line")
    return f"Bearer {token}"


def tls_credentials(context: Context, ca: bytes) -> grpc.ChannelCredentials | None:
    """Returns credentials that trust only `ca`, the content of the context's CA file."""
    if context.ca is None:
        if any(map(is_tls, context.endpoints)):
            hint = "set `ca` in the context or MESH_CA to the mesh's CA certificate (PEM)"
            raise invalid("the context names no `ca`, so no server can be verified", hint)
        return None
    roots = _certificates(ca, f"`ca` {context.ca}")
    if context.cert is None or context.key is None:
        return grpc.ssl_channel_credentials(roots)
    chain = _certificates(read_bytes(context.cert, "cert"), f"`cert` {context.cert}")
    key = pem_blocks(read_bytes(context.key, "key"), "PRIVATE KEY", f"`key` {context.key}")
    if os.path.isfile(context.key) and os.stat(context.key).st_mode & stat.S_IROTH:
        _log.warning("%s holds a secret and is readable by every user; run `chmod o-rwx` on it", context.key)
    return grpc.ssl_channel_credentials(roots, key, chain)


def _certificates(data: bytes, source: str) -> bytes:
    pem = pem_blocks(data, "CERTIFICATE", source)
    try:
        ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT).load_verify_locations(cadata=pem.decode("ascii"))
    except (ssl.SSLError, ValueError):
        raise invalid(f"cannot use {source}: a certificate in it is damaged", "copy the file again") from None
    return pem
