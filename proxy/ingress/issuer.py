"""Gets certificates from the local CA when clients ask for them, and renews them in the same way.

No timer is involved, so a suspended host or a clock that jumps cannot leave an expired certificate in use.
"""

import logging
import ssl
import time
from collections.abc import Callable
from datetime import UTC, datetime
from pathlib import Path
from typing import NamedTuple

log = logging.getLogger("knarr.proxy.ingress")

RENEW_S = 24 * 3600
"""The age at which a certificate is replaced."""
NAMES_MAX = 256
"""How many certificates are kept. Clients can ask for any number of names below a wildcard."""


class Issued(NamedTuple):
    """A certificate, the time of its issue, and the identity of the CA's file then."""

    context: ssl.SSLContext | None
    time: float
    ca_identity: tuple[int, int]


class Issuer:
    """``load`` converts a PEM and its hostname to a context."""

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
        """The context with a current certificate for a local name; None if the CA cannot be used."""
        now = self._clock()
        issued = self._issued.get(hostname)
        ca_identity = self._identify_ca()  # before the CA is read, since it may be replaced in between
        if issued and 0 <= now - issued.time < RENEW_S and issued.ca_identity == ca_identity:
            return issued.context
        from knarr.network.local_ca import ensure_ca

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
