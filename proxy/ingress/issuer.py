"""Issues and renews certificates from the local CA on demand, during TLS handshakes.

No timer is involved, so suspending the host or changing its clock cannot leave an expired certificate in use.
"""

import logging
import ssl
import time
from collections.abc import Callable
from datetime import UTC, datetime
from pathlib import Path
from typing import NamedTuple

lazy from knarr.network.local_ca import ensure_ca

log = logging.getLogger("knarr.proxy.ingress")

RENEW_S = 24 * 3600
"""The age at which a certificate is replaced."""
NAMES_MAX = 256
"""The maximum number of cached certificates. A wildcard host lets clients request any number of names."""


class Issued(NamedTuple):
    """A cached certificate, with the time it was issued and a value that identifies the issuing CA."""

    context: ssl.SSLContext | None
    time: float
    ca_identity: tuple[int, int]


class Issuer:
    """Issues and caches certificates from the CA in ``directory``. ``load(pem, hostname)`` builds an SSLContext."""

    def __init__(
        self,
        directory: Path,
        load: Callable[[str, str], ssl.SSLContext | None],
        clock: Callable[[], float] = time.time,
    ) -> None:
        self.directory = directory
        self._load = load
        self._clock = clock
        self._issued: dict[str, Issued] = {}
        self._problem = ""

    def context_for(self, hostname: str) -> ssl.SSLContext | None:
        """Return an SSLContext with a valid certificate for ``hostname``, or None if the CA cannot be used."""
        now = self._clock()
        issued = self._issued.get(hostname)
        ca_identity = self._identify_ca()  # before the CA is read, since it may be replaced in between
        if issued and 0 <= now - issued.time < RENEW_S and issued.ca_identity == ca_identity:
            return issued.context
        try:
            pem = ensure_ca(self.directory).issue(hostname, datetime.fromtimestamp(now, UTC))
        except OSError as err:
            if str(err) != self._problem:
                log.error("cannot issue a certificate", extra={"host": hostname, "cause": str(err)})
            self._problem = str(err)
            return None
        if len(self._issued) >= NAMES_MAX:
            self._issued.clear()
        context = self._load(pem, hostname)
        self._issued[hostname] = Issued(context, now, ca_identity)
        return context

    def _identify_ca(self) -> tuple[int, int]:
        """A value that changes when the user replaces the CA."""
        try:
            status = self.directory.stat()
        except OSError:
            return 0, 0
        return status.st_ino, status.st_ctime_ns
