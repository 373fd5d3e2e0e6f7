"""Checks the components' certificates, both on disk and as served, for ``ctl status`` and ``ctl doctor``."""

import asyncio
import socket
import ssl
import time
from contextlib import suppress
from pathlib import Path

from cryptography import x509

from knarr.ctl.local.host import supervisor_client
from knarr.ctl.local.host.health import CHECK_TIMEOUT_S
from knarr.ctl.local.state import pki
from knarr.ctl.local.state.cluster import LocalCluster
from knarr.ctl.local.state.components import SERVING, Component
from knarr.ctl.local.state.layout import Layout
from knarr.ctl.local.state.nodes import nodes

OVERDUE_S = pki.RENEW_BEFORE.total_seconds() - 86400
"""The remaining lifetime below which a certificate's renewal is at least a day overdue."""


def files_in_use(cluster: LocalCluster) -> list[Path]:
    """The certificates that this host's components use and renew."""
    settings = cluster.settings
    if settings.joined:
        names = ["ca", nodes(settings)[0].kubelet, SERVING]
    else:
        names = []
        for authority, signed in pki.authorities(settings).items():
            names += [authority, *(identity.name for identity in signed)]
    engine_names = ("ca", "server", "client") if settings.docker_tcp else ()
    return [
        *(cluster.layout.pki / f"{name}.crt" for name in names),
        *(cluster.layout.docker_pki / f"{name}.crt" for name in engine_names),
    ]


def describe_validity(certificate: x509.Certificate, now: float) -> str:
    """Return a phrase such as "expired on DATE" if the certificate needs attention, or else an empty string."""
    begin, end = certificate.not_valid_before_utc, certificate.not_valid_after_utc
    if now < begin.timestamp():
        return f"is not valid before {begin:%Y-%m-%d %H:%M} UTC"
    if end.timestamp() - now < OVERDUE_S:
        return f"{'expired' if end.timestamp() < now else 'expires'} on {end:%Y-%m-%d %H:%M} UTC"
    return ""


def overdue_files(cluster: LocalCluster) -> dict[Path, str]:
    """The certificates in use that should have been renewed, each with the reason."""
    reasons = {}
    for path in files_in_use(cluster):
        with suppress(OSError, ValueError):  # not issued yet, or another user's
            reasons[path] = describe_validity(x509.load_pem_x509_certificate(path.read_bytes()), time.time())
    return {path: reason for path, reason in reasons.items() if reason}


def renewal_problem(cluster: LocalCluster) -> str:
    """Describe a failed or overdue certificate renewal. Returns an empty string if there is none."""
    if failure := supervisor_client.renewal_failure(cluster.layout):
        return f"cannot renew certificates: {failure}"
    if not cluster.layout.config.exists():
        return ""
    for path, reason in overdue_files(cluster).items():
        remedy = (
            f"see {cluster.layout.log(nodes(cluster.settings)[0].kubelet)}"
            if cluster.settings.joined
            else "'ctl up' renews it"
        )
        return f"{path} {reason}: {remedy}"
    return ""


async def served_problem(component: Component, layout: Layout) -> str:
    """Describe a problem with the certificate that a component serves. Returns an empty string if there is none."""
    file, addresses = _tls_ports(component, layout)
    for address in addresses:
        with suppress(OSError, ValueError):  # the health check reports a port that does not respond
            served = await _fetch(address)
            if reason := describe_validity(served, time.time()):
                return f"the certificate served at {address} {reason}"
            if served != x509.load_pem_x509_certificate(file.read_bytes()):
                return f"{address} does not serve {file}: 'ctl up' replaces a damaged key, 'ctl upgrade' an old version"
    return ""


def _tls_ports(component: Component, layout: Layout) -> tuple[Path, list[str]]:
    """Return the path of a component's serving certificate, and the addresses at which it serves TLS."""
    flags = dict(word.split("=", 1) for word in component.argv if "=" in word)
    if file := flags.get("--tls-cert-file") or flags.get("--cert-file"):
        return Path(file), list(dict.fromkeys((component.address, *component.listens)))
    return layout.docker_pki / "server.crt", [flags["--engine-tcp"]] if flags.get("--engine-tcp") else []


async def _fetch(address: str) -> x509.Certificate:
    """The certificate that a server presents, valid or not. Raises OSError."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    host, _, port = address.rpartition(":")

    def handshake() -> bytes:
        with (
            socket.create_connection((host.strip("[]"), int(port)), CHECK_TIMEOUT_S) as plain,
            context.wrap_socket(plain) as secure,
        ):
            return secure.getpeercert(binary_form=True) or b""

    return x509.load_der_x509_certificate(await asyncio.to_thread(handshake))
