"""Builds and validates a chain from a peer's certificate to a trusted root.

A peer is accepted if any chain is valid, so the search tries every certificate with the issuer's name, regardless of
its key identifier. A trusted root need not be self-signed, and may even be the peer's own certificate. This module is
pure (it does no I/O).
"""

from collections.abc import Iterable, Iterator, Sequence
from datetime import datetime

from knarr.rpc.x509 import names
from knarr.rpc.x509.certificate import Certificate
from knarr.rpc.x509.policies import are_policies_valid
lazy from knarr.rpc.x509.signatures import verify_signature

SERVER_AUTH = "1.3.6.1.5.5.7.3.1"
CLIENT_AUTH = "1.3.6.1.5.5.7.3.2"
ANY_PURPOSE = "2.5.29.37.0"
CANDIDATES_MAX = 100
"""The maximum number of issuer certificates to try, which limits the work that a peer can cause."""

Chain = tuple[Certificate, ...]
"""A certificate chain, ordered from the peer's certificate to the root."""


class UntrustedError(ValueError):
    """The peer's certificate is not trusted. The message explains why."""


def verify(
    presented: Sequence[bytes], roots: Iterable[Certificate], now: datetime, purpose: str, host: str | None = None
) -> Chain:
    """Return a certificate chain that is valid for ``purpose`` and, if given, ``host``. Raises UntrustedError.

    ``presented`` lists the peer's DER certificates, starting with its own.
    """
    if not presented:
        raise UntrustedError("the peer sent no certificate")
    try:
        leaf, *intermediates = map(Certificate, presented)
    except ValueError as err:
        raise UntrustedError(f"cannot parse the certificate: {err}") from err
    _check_certificate(leaf, now)
    chain = _Search(list(roots), intermediates, now, purpose).run(leaf)
    if host is not None and not names.is_valid_for(leaf, host):
        if hosts := names.describe_names(leaf):
            raise UntrustedError(f"certificate is valid for {hosts}, not {host}")
        raise UntrustedError(f"certificate needs {host} as a subject alternative name; a common name is not enough")
    return chain


class _Search:
    """A depth-first search for a valid chain."""

    def __init__(self, roots: list[Certificate], intermediates: list[Certificate], now: datetime, purpose: str) -> None:
        self._roots = roots
        self._intermediates = intermediates
        self._now = now
        self._purpose = purpose
        self._candidates = 0
        self._issuer_error = ""

    def run(self, leaf: Certificate) -> Chain:
        """Return the first valid chain. Raises UntrustedError if there is none."""
        is_root = any(root.raw == leaf.raw for root in self._roots)
        chain_error = ""
        for chain in [(leaf,)] if is_root else self._complete((leaf,)):
            try:
                _check_chain(chain, self._purpose)
            except ValueError as err:
                chain_error = str(err)
            else:
                return chain
        if chain_error:
            raise UntrustedError(chain_error)
        if self._issuer_error:
            raise UntrustedError(f"certificate signed by unknown authority: {self._issuer_error}")
        is_self_issued = leaf.issuer == leaf.subject
        raise UntrustedError("self-signed certificate" if is_self_issued else "certificate signed by unknown authority")

    def _complete(self, chain: Chain) -> Iterator[Chain]:
        for root in self._issuers(chain, self._roots):
            yield (*chain, root)
        for intermediate in self._issuers(chain, self._intermediates):
            if intermediate.is_ca:  # only a root may be of version 1, which has no such flag
                yield from self._complete((*chain, intermediate))

    def _issuers(self, chain: Chain, pool: list[Certificate]) -> Iterator[Certificate]:
        for candidate in pool:
            if candidate.subject != chain[-1].issuer or any(_is_same(candidate, member) for member in chain):
                continue
            self._candidates += 1
            if self._candidates > CANDIDATES_MAX:
                raise UntrustedError(f"more than {CANDIDATES_MAX} certificates could be in the chain")
            try:
                _check_issuer(candidate, chain, self._now)
            except ValueError as err:
                self._issuer_error = self._issuer_error or str(err)
            else:
                yield candidate


def _is_same(one: Certificate, other: Certificate) -> bool:
    """Return whether two certificates have the same subject, key and names, as cross-signed certificates do."""
    return (one.subject, one.key, one.names) == (other.subject, other.key, other.names)


def _check_certificate(certificate: Certificate, now: datetime) -> None:
    if not certificate.is_key_supported:
        raise UntrustedError("the key is too weak, or of an unsupported type")
    if certificate.unhandled_extension:
        raise UntrustedError(f"unhandled critical extension {certificate.unhandled_extension}")
    if now < certificate.not_before:
        raise UntrustedError(f"certificate is not yet valid: it starts at {certificate.not_before}")
    if now > certificate.not_after:
        raise UntrustedError(f"certificate has expired at {certificate.not_after}")


def _check_issuer(issuer: Certificate, chain: Chain, now: datetime) -> None:
    """Raise ValueError unless ``issuer`` is a valid CA that signed the last certificate in ``chain``."""
    if (issuer.version == 3 and not issuer.is_ca) or not issuer.has_signing_usage:
        raise ValueError("the issuer is not allowed to sign certificates")
    _check_certificate(issuer, now)
    verify_signature(chain[-1], issuer)
    if issuer.intermediates_max is not None and len(chain) - 1 > issuer.intermediates_max:
        raise ValueError("too many intermediates for the path length constraint of a CA")


def _check_chain(chain: Chain, purpose: str) -> None:
    """Raise ValueError if the chain violates a key usage, name constraint or certificate policy."""
    for depth, certificate in enumerate(chain):
        if certificate.purposes and not certificate.purposes & {purpose, ANY_PURPOSE}:
            raise ValueError("certificate specifies an incompatible key usage")
        for ca in chain[depth + 1 :]:
            names.check_constraints(certificate, ca)
    if not are_policies_valid(chain):
        raise ValueError("the chain has no valid certificate policy")
