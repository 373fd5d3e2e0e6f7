"""The certificates of TLS hosts, selected by the hostname that the client requests (SNI)."""

import logging
import os
import ssl
from collections.abc import Iterable, Sequence
from functools import cache
from pathlib import Path
from weakref import WeakKeyDictionary

from knarr.control.api.networking import hostnames
from knarr.linux import compat
from knarr.network.local_domains import is_local_name
from knarr.proxy.ingress.issuer import Issuer
lazy from knarr.network.local_ca import default_certificate

log = logging.getLogger("knarr.proxy.ingress")

PROTOCOLS = ["h2", "http/1.1"]
"""The protocols that the server offers, in order of preference (ALPN)."""

_server_names: WeakKeyDictionary[ssl.SSLObject, str] = WeakKeyDictionary()


def server_name_of(connection: ssl.SSLObject | None) -> str:
    """Return the server name (SNI) from the client's TLS handshake, or "" if there is none."""
    return _server_names.get(connection, "") if connection is not None else ""


class Certificates:
    """The TLS certificates of one HTTPS port. ``context`` is an SSLContext that selects among them by SNI."""

    def __init__(self) -> None:
        self.context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        self.context.set_alpn_protocols(PROTOCOLS)
        self.context.sni_callback = self._choose
        self._by_pem: dict[str, ssl.SSLContext | None] = {}  # None for one that is not usable
        self._by_hostname: dict[str, ssl.SSLContext | Issuer] = {}
        self._issuer: Issuer | None = None
        self.may_self_sign = False
        """Whether to use a self-signed certificate if no other exists. If false, the TLS handshake fails instead."""

    def update(self, certificates: Iterable[Sequence[str]], local_ca: str = "") -> None:
        """Replace the certificates with these (hostname pattern, PEM) pairs. Each PEM includes the private key.

        If a PEM is empty, the CA in the directory ``local_ca`` issues certificates on demand. That directory must be
        the same in every call. An unusable certificate is logged once.
        """
        if local_ca and self._issuer is None:
            self._issuer = Issuer(Path(local_ca), _load)
        previous, self._by_pem, self._by_hostname = self._by_pem, {}, {}
        for pattern, pem in certificates:
            if not pem:
                if self._issuer is not None:
                    self._by_hostname.setdefault(pattern, self._issuer)
                continue
            if pem not in self._by_pem:
                self._by_pem[pem] = previous[pem] if pem in previous else _load(pem, pattern)
            if (context := self._by_pem[pem]) is not None:
                self._by_hostname.setdefault(pattern, context)

    def _choose(self, client: ssl.SSLObject, name: str | None, _: ssl.SSLContext) -> int | None:
        """Select the certificate that most specifically matches the hostname in a TLS handshake.

        If none matches, use the first user-provided certificate, so that the client's error message shows which names
        are served.
        """
        requested = _server_names[client] = hostnames.normalize(name or "")
        selected = hostnames.most_specific(self._by_hostname, requested)
        if isinstance(selected, Issuer):
            selected = selected.context_for(requested) if is_local_name(requested) else None
        selected = selected or next(filter(None, self._by_pem.values()), None)
        if selected is None and self.may_self_sign:
            selected = _self_signed_context()
        if selected is None:
            return ssl.ALERT_DESCRIPTION_UNRECOGNIZED_NAME
        client.context = selected
        return None


@cache
def _self_signed_context() -> ssl.SSLContext | None:
    return _load(default_certificate(), "")


def _load(pem: str, pattern: str) -> ssl.SSLContext | None:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.set_alpn_protocols(PROTOCOLS)
    file = compat.memfd_create("certificate")  # ssl only reads files; this one is never on a disk
    try:
        os.write(file, pem.encode())
        context.load_cert_chain(f"/proc/self/fd/{file}")
    except (ssl.SSLError, OSError) as err:
        log.warning("certificate is not usable", extra={"host": pattern, "cause": str(err)})
        return None
    finally:
        os.close(file)
    return context
