"""Keeps a client's credentials current: reads their files again, and warns before they expire.

Calls and open streams drive the checks, so a client needs no task for them.
"""

import logging
import math
from collections.abc import Iterator
from contextlib import contextmanager
from time import monotonic

from meshkit._context import Context
from meshkit._errors import MeshError
from meshkit._transport.directory import Directory
from meshkit._transport.tls import TlsFiles
from meshkit._transport.token import ContextToken

# In seconds: between routine checks, and between repetitions of a warning that still holds.
_CHECK_INTERVAL = 2.0
_REPEAT_INTERVAL = 3600.0
_log = logging.getLogger("meshkit")


class Credentials:
    """The credentials of a context, shared by all clients that derive from one."""

    def __init__(self, context: Context, tls: TlsFiles, directory: Directory) -> None:
        self.tls = tls
        self.token = ContextToken(context.token, context.token_file)
        self._directory = directory
        self._checked_at = monotonic()
        self._warnings: dict[str, tuple[str, float]] = {}
        self._check_expiry()

    def check(self) -> None:
        """Reads the files and checks the expiry times, if that is due."""
        if monotonic() - self._checked_at >= _CHECK_INTERVAL + self._directory.table.nodes.background_spread:
            self._checked_at = monotonic()
            self.reload_tls()
            self.reload_token()
            self._check_expiry()

    def reload_tls(self) -> None:
        """Reads the CA, the certificate and the key again. New connections use them."""
        with self._warn_if_unusable("ca file"):
            self.tls.reload_ca()
        self._directory.set_ca(self.tls.ca)
        with self._warn_if_unusable("certificate files"):
            self.tls.reload_identity()

    def reload_token(self) -> bool:
        """Returns True if the token has changed."""
        before = self.token.header
        with self._warn_if_unusable("token file"):
            self.token.reload()
        return self.token.header != before

    def replace_refused(self, sent: str | None) -> bool:
        """Records that a node refused this token. Returns True if there is another one to try."""
        self.reload_token()
        with self._warn_if_unusable("refused token"):
            self.token.on_refused(sent)
        return self.token.header != sent

    def expired_certificates(self) -> list[str]:
        """Describes the expired certificates. gRPC reports them only as a connection that was closed."""
        return [text for expiry in self.tls.expiries if expiry.has_expired() and (text := expiry.warning())]

    def _check_expiry(self) -> None:
        for expiry in self.tls.expiries + self.token.expiries():
            if text := expiry.warning():
                self._warn(expiry.credential, text)

    @contextmanager
    def _warn_if_unusable(self, topic: str) -> Iterator[None]:
        try:
            yield
        except MeshError as error:
            self._warn(topic, f"{error.detail}; the last good one stays in use")

    def _warn(self, topic: str, text: str) -> None:
        last, at = self._warnings.get(topic, ("", -math.inf))
        if text != last or monotonic() - at >= _REPEAT_INTERVAL:
            self._warnings[topic] = text, monotonic()
            _log.warning("%s", text)
