"""The certificates of TLS hosts, chosen by the host name that a client asks for (SNI)."""

import logging
import os
import ssl
from collections.abc import Iterable, Sequence

from knarr.linux import compat
from proxy.ingress.routes import host_rank, is_host

log = logging.getLogger("proxy.ingress")

PROTOCOLS = ["h2", "http/1.1"]
"""The protocols that we offer, best first (ALPN)."""


class Certificates:
    """``context`` always serves the current certificates."""

    def __init__(self) -> None:
        self.context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        self.context.set_alpn_protocols(PROTOCOLS)
        self.context.sni_callback = self._choose
        self._known: dict[str, ssl.SSLContext | None] = {}  # by PEM; None for one that is not usable
        self._hosts: list[tuple[str, ssl.SSLContext]] = []

    def update(self, certificates: Iterable[tuple[Sequence[str], str]]) -> None:
        """Serve these certificates, each as its hosts and its PEM with the key. Unusable ones are logged and
        skipped."""
        known: dict[str, ssl.SSLContext | None] = {}
        hosts: list[tuple[str, ssl.SSLContext]] = []
        for names, pem in certificates:
            context = known[pem] = self._known[pem] if pem in self._known else _load(pem, names)
            if context is not None:
                hosts += [(name.lower(), context) for name in names or [""]]
        self._known, self._hosts = known, sorted(hosts, key=lambda each: host_rank(each[0]), reverse=True)

    def _choose(self, client: ssl.SSLObject, name: str | None, _: ssl.SSLContext) -> int | None:
        """Choose a certificate for the host name that a client asks for; the most specific match wins. Without a match
        the client gets the first one, so that its error message shows which names exist."""
        wanted = (name or "").lower()
        fitting = (context for pattern, context in self._hosts if is_host(pattern, wanted))
        chosen = next(fitting, self._hosts[0][1] if self._hosts else None)
        if chosen is None:
            return ssl.ALERT_DESCRIPTION_UNRECOGNIZED_NAME
        client.context = chosen
        return None


def _load(pem: str, names: Sequence[str]) -> ssl.SSLContext | None:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.set_alpn_protocols(PROTOCOLS)
    file = compat.memfd_create("certificate")  # ssl only reads files; this one is never on a disk
    try:
        os.write(file, pem.encode())
        context.load_cert_chain(f"/proc/self/fd/{file}")
    except (ssl.SSLError, OSError) as err:
        log.warning("certificate is not usable", extra={"hosts": ", ".join(names), "cause": str(err)})
        return None
    finally:
        os.close(file)
    return context
