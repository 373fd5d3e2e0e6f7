"""Renews a worker's certificates after they have expired, when the kubelet can no longer renew them itself.

The worker requests new certificates over the HTTP API, with a token that proves that it has the private key.
"""

import socket
import ssl
import time
from collections.abc import Iterator
from contextlib import suppress

from cryptography import x509
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding, load_pem_private_key

from knarr.control.api.errors import CERTIFICATE_REVOKED
from knarr.control.api.security import nodecertificates, renewaltokens
from knarr.control.api.security.ca_certificates import covers
from knarr.ctl.lib.parsing import cli
from knarr.ctl.local.host.clients import api_servers
from knarr.ctl.local.host.readiness import waiting_for
from knarr.ctl.local.membership import discovery
from knarr.ctl.local.state.cluster import LocalCluster
from knarr.ctl.local.state.components import SERVING
from knarr.ctl.local.state.errors import LocalClusterError
from knarr.ctl.local.state.layout import Layout
from knarr.ctl.local.state.nodes import Node, nodes
from knarr.ctl.local.state.pki import LEAF_LIFETIME, write_private
from knarr.ctl.local.state.settings import PORTS
from knarr.rpc.handshake import peer_chain
from knarr.rpc.tls import TLS, default_context

RETRY_S = 2.0
REJOIN = "run what 'ctl token create' prints on a control plane here, with --again"


def renew_worker(cluster: LocalCluster, timeout_s: float = 0.0) -> None:
    """Refresh the worker's CA certificate, and renew its client certificate if that is not valid.

    Temporary failures are retried for ``timeout_s`` seconds. Raises LocalClusterError, OSError.
    """
    layout = cluster.layout
    node = nodes(cluster.settings)[0]
    tls = layout.tls(node.kubelet)
    started = time.monotonic()
    reported = ""
    _update_ca(tls, api_servers(cluster))
    for pair in (tls, layout.tls(SERVING)):
        _finish_rotation(pair)
    if not _is_valid(_read(tls)) and cluster.settings.control_plane.is_upstream:
        raise LocalClusterError(f"the certificate of this node is out of date: to join again, {REJOIN}")
    with waiting_for("a control plane to renew this node's certificate"):
        while not _is_valid(_read(tls)):
            try:
                return _request(layout, node, api_servers(cluster))
            except LocalClusterError as err:
                if isinstance(err, discovery.Refused) and err.code in (401, 403):
                    raise _refusal_error(err) from err
                if time.monotonic() > started + timeout_s:
                    raise LocalClusterError(f"the certificate of this node is out of date: {err}") from err
                if str(err) != reported:
                    cli.echo(f"warning: cannot renew the certificate of this node yet: {err}", err=True)
                reported = str(err)
            time.sleep(RETRY_S)
            _update_ca(tls, api_servers(cluster))


def _refusal_error(err: discovery.Refused) -> LocalClusterError:
    """Build the error for a permanently refused renewal, including advice on what to do next."""
    remedy = "" if CERTIFICATE_REVOKED in err.causes else f"; to join again, {REJOIN}"
    return LocalClusterError(f"the certificate of this node is out of date: {err}{remedy}")


def _read(tls: TLS) -> x509.Certificate:
    try:
        return x509.load_pem_x509_certificate(tls.cert.read_bytes())
    except ValueError as err:
        raise LocalClusterError(f"{tls.cert} is damaged: {REJOIN}") from err


def _is_valid(certificate: x509.Certificate, for_s: float = 0.0) -> bool:
    begin, end = certificate.not_valid_before_utc.timestamp(), certificate.not_valid_after_utc.timestamp()
    return begin <= time.time() < end - for_s


def _finish_rotation(tls: TLS) -> None:
    """Repair the certificate file after an interrupted rotation, using the copy that is stored in the key file."""
    with suppress(ValueError):  # the key file has no certificate
        newest = x509.load_pem_x509_certificate(tls.key.read_bytes())
        if newest.public_key() != _read(tls).public_key():
            write_private(tls.cert, newest.public_bytes(Encoding.PEM))


def _read_key(tls: TLS) -> ec.EllipticCurvePrivateKey:
    with suppress(ValueError):
        if isinstance(key := load_pem_private_key(tls.key.read_bytes(), None), ec.EllipticCurvePrivateKey):
            return key
    raise LocalClusterError(f"{tls.key} is damaged: {REJOIN}")


def _request(layout: Layout, node: Node, servers: list[str]) -> None:
    """Request new serving and client certificates for the node's existing keys. Raises LocalClusterError."""
    tls = layout.tls(node.kubelet)
    serving = layout.tls(SERVING)
    token = renewaltokens.create(_read(tls), _read_key(tls), time.time())
    context = default_context(cafile=str(tls.ca))
    # The client certificate comes last: with it the kubelet sends heartbeats, and the token is refused.
    hosts = (node.name, node.ip)
    requests = ((serving, nodecertificates.SERVING, hosts), (tls, nodecertificates.CLIENT, ()))
    failures = []
    unreachable = set[str]()
    for host, port in (address for address in _http_addresses(servers) if address[0] not in unreachable):
        api = discovery.ClusterApi(host, port, context, token)
        try:
            for pair, signer, names in requests:
                write_private(pair.cert, discovery.certificate(api, signer, _read_key(pair), node.name, names))
            return
        except discovery.Refused:
            raise
        except LocalClusterError as err:
            failures.append(err)
            if isinstance(err.__cause__, TimeoutError):
                unreachable.add(host)
    raise failures[0]


def _http_addresses(servers: list[str]) -> Iterator[tuple[str, int]]:
    """Yield the possible HTTP API addresses of servers with these gRPC addresses, the most likely first."""
    # These steps undo the adjustments that avoid_port_collisions may have made.
    for step in (0, 1, -2, -1):
        for host, port in map(discovery.split_address, servers):
            yield host, port - PORTS["apiserver"] + PORTS["rest"] + step


def _update_ca(tls: TLS, servers: list[str]) -> None:
    """Fetch a renewed CA certificate from an API server if the local copy expires soon or is not valid yet."""
    known = tls.ca.read_text()
    with suppress(ValueError):  # the kubelet reports a damaged file
        if _is_valid(x509.load_pem_x509_certificate(known.encode()), LEAF_LIFETIME.total_seconds()):
            return
    for server in servers:
        with suppress(OSError):
            for candidate in _chain_of(server):
                if candidate != known and covers(candidate, known):
                    return write_private(tls.ca, candidate.encode())


def _chain_of(server: str) -> list[str]:
    """The unverified certificates that a server presents, in PEM. Raises OSError."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    with (
        socket.create_connection(discovery.split_address(server), discovery.TIMEOUT_S) as plain,
        context.wrap_socket(plain) as secure,
    ):
        return [*map(ssl.DER_cert_to_PEM_cert, peer_chain(secure))]
