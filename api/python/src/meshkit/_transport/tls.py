"""The files of the CA, the client certificate and its key. Files that cannot be used change nothing."""

import logging
import os
import ssl
import stat
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import grpc

from meshkit._context import Context
from meshkit._context.endpoint import is_tls
from meshkit._context.files import is_read_once, pem_blocks, read_bytes
from meshkit._errors import invalid
from meshkit._transport.expiry import Expiry, certificate_periods

_log = logging.getLogger("meshkit")


class TlsFiles:
    """gRPC credentials that trust only the context's CA, and the last good content of their files."""

    def __init__(self, context: Context) -> None:
        self._context = context
        self.ca = read_bytes(context.ca, "ca") if context.ca else b""
        self.channel_credentials: grpc.ChannelCredentials | None = None
        self.has_new_identity = False
        """True once the client certificate was replaced."""
        self._roots = self._chain = self._key = b""
        self._identity = b"", b""
        self.expiries: list[Expiry] = []
        if context.ca is None:
            if any(map(is_tls, context.endpoints)):
                hint = "set `ca` in the context or MESH_CA to the mesh's CA certificate (PEM)"
                raise invalid("the context names no `ca`, so no server can be verified", hint)
            return
        self._roots = _certificates(self.ca, f"`ca` {context.ca}")
        if context.cert and context.key:
            self._identity = cert, key = _read_identity(context.cert, context.key)
            self._chain = _certificates(cert, f"`cert` {context.cert}")
            self._key = pem_blocks(key, "PRIVATE KEY", f"`key` {context.key}")
            if os.path.isfile(context.key) and os.stat(context.key).st_mode & stat.S_IROTH:
                _log.warning("%s holds a secret and is readable by every user; run `chmod o-rwx` on it", context.key)
        self._configure()

    def _configure(self) -> None:
        self.channel_credentials = grpc.ssl_channel_credentials(self._roots, self._key or None, self._chain or None)
        self.expiries = []
        if periods := certificate_periods(self._roots):
            last = max(periods, key=lambda period: period.end)
            self.expiries.append(Expiry("CA certificate", self._context.ca, last, "rotate the CA"))
        if periods := certificate_periods(self._chain):
            remedy = "renew it with `meshkit-node certs renew`"
            self.expiries.append(Expiry("client certificate", self._context.cert, periods[0], remedy))

    def reload_ca(self) -> None:
        path = self._context.ca
        if path and not is_read_once(path) and (ca := read_bytes(path, "ca")) != self.ca:
            self._roots, self.ca = _whole_certificates(ca, f"`ca` {path}"), ca
            self._configure()

    def reload_identity(self) -> None:
        cert, key = self._context.cert, self._context.key
        if not (self._roots and cert and key) or is_read_once(cert) or is_read_once(key):
            return
        if (identity := _read_identity(cert, key)) != self._identity:
            chain = _whole_certificates(identity[0], f"`cert` {cert}")
            private = pem_blocks(identity[1], "PRIVATE KEY", f"`key` {key}")
            if not _is_pair(chain, private):
                raise invalid(f"cannot use `key` {key}: it does not belong to `cert` {cert}")
            self._identity, self._chain, self._key, self.has_new_identity = identity, chain, private, True
            self._configure()


def _read_identity(cert: Path, key: Path) -> tuple[bytes, bytes]:
    return read_bytes(cert, "cert"), read_bytes(key, "key")


def _certificates(data: bytes, source: str) -> bytes:
    pem = pem_blocks(data, "CERTIFICATE", source)
    try:
        ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT).load_verify_locations(cadata=pem.decode("ascii"))
    except (ssl.SSLError, ValueError):
        raise invalid(f"cannot use {source}: a certificate in it is damaged", "copy the file again") from None
    return pem


def _whole_certificates(data: bytes, source: str) -> bytes:
    """Like `_certificates`, but refuses a file that ends inside a certificate."""
    pem, begin = _certificates(data, source), b"-----BEGIN CERTIFICATE"
    # UTF-16 has a zero byte beside each character.
    if data.replace(b"\0", b"").count(begin) > pem.count(begin):
        raise invalid(f"cannot use {source}: a certificate in it is incomplete")
    return pem


def _is_pair(chain: bytes, key: bytes) -> bool:
    """Returns False if the key is not that of the first certificate. gRPC would notice that only when it connects."""
    try:
        with _as_path(chain) as cert_path, _as_path(key) as key_path:
            ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT).load_cert_chain(cert_path, key_path)
    except ssl.SSLError:
        return False
    except OSError as error:
        _log.info("cannot check that `key` belongs to `cert`: %s", error)
    return True


@contextmanager
def _as_path(data: bytes) -> Iterator[str]:
    """Yields the path of a file without a name that holds `data`. The `ssl` module reads only paths."""
    create = getattr(os, "memfd_create", None)
    with open(create("meshkit"), "w+b") if create else tempfile.TemporaryFile() as file:
        file.write(data)
        file.seek(0)
        yield f"/dev/fd/{file.fileno()}"
