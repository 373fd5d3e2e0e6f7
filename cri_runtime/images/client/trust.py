"""The TLS settings of a registry: certificate authorities and client certificates."""

import ssl
from dataclasses import dataclass
from functools import lru_cache
from pathlib import Path
from weakref import WeakKeyDictionary

from knarr.formats.redaction import redact
from knarr.formats.text import reason
from knarr.rpc.tls import default_context
from knarr.rpc.x509.system_cas import system_ca_paths


class RegistriesFileError(OSError):
    """The configuration of a registry cannot be used. The message names the file, table and key."""

    def __init__(self, message: str) -> None:
        super().__init__(redact(message))


@dataclass(frozen=True)
class Trust:
    """The TLS settings for one host."""

    authorities: tuple[Path, ...] = ()
    """PEM files of CAs, in addition to the system's."""
    clients: tuple[tuple[Path, Path | None], ...] = ()
    """Pairs of client certificate and key files. The key is None if the certificate file contains it."""
    insecure: bool = False
    """Do not check the host's certificate."""

    def __add__(self, other: Trust) -> Trust:
        return Trust(
            self.authorities + other.authorities, self.clients + other.clients, self.insecure or other.insecure
        )

    def for_aiohttp(self) -> ssl.SSLContext | bool:
        """The ``ssl`` argument for aiohttp: a context, True for the system's CAs, False to check nothing.

        Raises RegistriesFileError, which names the invalid file.
        """
        if not self.clients and (self.insecure or not self.authorities):
            return not self.insecure
        files = [*self.authorities, *(file for pair in self.clients for file in pair if file)]
        return _context(self, (*map(stamp, files), *_system_stamps()))


def context_for(tls: ssl.SSLContext | bool | None) -> ssl.SSLContext:
    """Return the SSL context for a result of :meth:`Trust.for_aiohttp`, or with None for a server that is no registry.

    True and None both trust the system's current CA certificates.
    """
    if isinstance(tls, ssl.SSLContext):
        return tls
    return _context(Trust(insecure=tls is False), _system_stamps(), is_registry=tls is not None)


def _system_stamps() -> tuple[tuple[int, int, int], ...]:
    return tuple(map(stamp, system_ca_paths()))


MISSING_STAMP = (0, 0, 0)
client_certificates: WeakKeyDictionary[ssl.SSLContext, list[str]] = WeakKeyDictionary()
"""The files of the client certificates that each context presents, which the context itself cannot report."""


def stamp(file: Path) -> tuple[int, int, int]:
    """A value that changes when the file changes."""
    try:
        st = file.stat()
    except OSError:
        return MISSING_STAMP
    return st.st_ino, st.st_mtime_ns, st.st_size


@lru_cache(maxsize=64)
def _context(trust: Trust, stamps: tuple[tuple[int, int, int], ...], is_registry: bool = True) -> ssl.SSLContext:
    """Create an SSL context. It is cached until its files change, because aiohttp pools connections by context."""
    context = default_context()
    if is_registry:  # Go does not require RFC 5746, and some company proxies lack it. The context never renegotiates.
        context.options |= ssl.OP_LEGACY_SERVER_CONNECT
    if trust.insecure:
        context.check_hostname = False
        context.verify_mode = ssl.CERT_NONE
    for authority in trust.authorities:
        try:
            context.load_verify_locations(authority)
        except OSError as err:  # includes ssl.SSLError
            raise RegistriesFileError(f"cannot use the CA file {authority}: {reason(err)}") from err
    for certificate, key in trust.clients:
        try:
            context.load_cert_chain(certificate, key, password=lambda: "")  # never prompt for a password
        except (OSError, ValueError) as err:
            files = f"{certificate} and its key {key}" if key else str(certificate)
            raise RegistriesFileError(f"cannot use the client certificate {files}: {reason(err)}") from err
    client_certificates[context] = [str(certificate) for certificate, _ in trust.clients]
    return context
