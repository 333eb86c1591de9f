"""Lets a call try again with a newer token, a newer certificate or a peer's secret after a node has refused its credential."""

from meshkit._transport.failure import Failure
from meshkit._transport.session import Session

# Other tokens per call: the file's new one, and the last accepted one.
_TOKEN_CHANGES_MAX = 2


class Renewal:
    """The credentials that one call has tried."""

    def __init__(self, session: Session) -> None:
        self._session = session
        self._token_changes = 0
        self._reconnected: set[str] = set()

    def should_retry(self, endpoint: str, failure: Failure) -> bool:
        """Returns True if the credential was refused, and another attempt would present a different one."""
        borrowed = self._session.borrowed
        sent = failure.authorization
        if borrowed and sent and borrowed.has_lent(sent):
            is_refused = failure.is_refused_credential or failure.error.code == "scope_missing"
            if is_refused:
                borrowed.on_refused(sent)
            return is_refused

        if not failure.is_refused_credential:
            return False
        return self._renew(endpoint, failure) or bool(borrowed and borrowed.borrow())

    def _renew(self, endpoint: str, failure: Failure) -> bool:
        credentials = self._session.credentials
        has_token = self._session.token is None and credentials.replace_refused(failure.authorization)
        if has_token and self._token_changes < _TOKEN_CHANGES_MAX:
            self._token_changes += 1
            return True
        credentials.reload_tls()
        if endpoint in self._reconnected or not credentials.tls.has_new_identity:
            return False
        # A connection keeps the certificate of its handshake.
        self._reconnected.add(endpoint)
        self._session.pool.forget(endpoint)
        return True
