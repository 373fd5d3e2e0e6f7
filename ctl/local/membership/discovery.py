"""Discovers a cluster by its address, and gets certificates from it, using only a bootstrap token.

Source: kubeadm's reference, "Token-based discovery with CA pinning"; Kubernetes' page "TLS bootstrapping".
"""

import base64
import http.client
import json
import socket
import ssl
import time
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from email.utils import parsedate_to_datetime
from typing import Any

from cryptography.hazmat.primitives.asymmetric import ec

from knarr.concurrency.backoff import Backoff
from knarr.control.api.codec import from_json, to_json, yaml_documents
from knarr.control.api.security import jointokens, nodecertificates
from knarr.ctl.local.host.readiness import waiting_for
from knarr.ctl.local.state.errors import LocalClusterError
from knarr.rpc.tls import default_context

REQUESTS = "/apis/certificates.k8s.io/v1/certificatesigningrequests"
TIMEOUT_S = 10.0
SIGNING_S = 60.0
SKEW_S = 60.0
"""The largest clock difference between a joining host and the cluster that is accepted."""
OTHER_ADDRESS_HINT = (
    "If this host reaches it at another address, run 'ctl up --node-ip ADDRESS' there, and create a new token"
)
REMEDY = "'ctl token create' (or, for a kubeadm cluster, 'kubeadm token create --print-join-command')"


class Refused(LocalClusterError):
    """An error response from the API server, with its HTTP status ``code`` and the reasons from ``details.causes``."""

    def __init__(self, code: int, message: str, causes: Sequence[str] = ()) -> None:
        super().__init__(message)
        self.code = code
        self.causes = causes


@dataclass(frozen=True)
class ClusterApi:
    """The HTTP API of a cluster, called with a token, a certificate or neither."""

    host: str
    port: int
    tls: ssl.SSLContext
    token: str = ""

    def call(self, method: str, path: str, body: Mapping[str, Any] | None = None) -> Any:
        """Send a request, and return the decoded response. Raises LocalClusterError, and Refused for an error
        response."""
        headers = {"Accept": "application/json", "Content-Type": "application/json"}
        if self.token:
            headers["Authorization"] = f"Bearer {self.token}"
        connection = http.client.HTTPSConnection(self.host, self.port, timeout=TIMEOUT_S, context=self.tls)
        try:
            connection.request(method, path, json.dumps(body) if body is not None else None, headers)
            response = connection.getresponse()
            document = json.loads(response.read())
        except (OSError, http.client.HTTPException, ValueError) as err:
            raise LocalClusterError(self._describe_error(err)) from err
        finally:
            connection.close()
        _check_clock(response.getheader("Date", ""))
        if response.status >= 400:
            message = str(document.get("message", response.reason))
            raise Refused(response.status, message, _cause_reasons(document))
        return document

    def _describe_error(self, err: Exception) -> str:
        where = f"{self.host}:{self.port}"
        if isinstance(err, ssl.SSLCertVerificationError):
            return f"{where} does not have the certificate of this cluster: {err.verify_message}"
        if isinstance(err, TimeoutError):
            return f"{where} does not respond: check that its firewall allows port {self.port}. {OTHER_ADDRESS_HINT}"
        if isinstance(err, ConnectionRefusedError):
            return f"nothing listens on {where}: is the cluster up, and is the port right? {OTHER_ADDRESS_HINT}"
        if isinstance(err, socket.gaierror):
            return f"there is no host {self.host}: check the address that 'ctl token create' printed"
        return f"{where} does not respond like an API server: {err}"


def _check_clock(date: str) -> None:
    """Raise LocalClusterError if this host's clock differs too much from the server's ``Date`` header."""
    try:
        ahead = time.time() - parsedate_to_datetime(date).timestamp()
    except TypeError, ValueError:
        return
    if abs(ahead) > SKEW_S:
        word = "ahead of" if ahead > 0 else "behind"
        raise LocalClusterError(f"this host's clock is {abs(ahead):.0f} s {word} the cluster's: correct it first")


@dataclass(frozen=True)
class DiscoveredCluster:
    """A verified cluster to join, with a token-authenticated API client, the CA in PEM, and the advertised URL."""

    api: ClusterApi
    ca: bytes
    server: str = ""


def find(address: str, token: jointokens.Token, ca_hash: str) -> DiscoveredCluster:
    """Contact the cluster at ``address``, and verify it with the token and the CA hash. Raises LocalClusterError."""
    host, port = split_address(address)
    unverified = default_context()
    unverified.check_hostname, unverified.verify_mode = False, ssl.CERT_NONE  # the response is signed with the token
    path = f"/api/v1/namespaces/{jointokens.INFO_NAMESPACE}/configmaps/{jointokens.INFO}"
    try:
        data = ClusterApi(host, port, unverified).call("GET", path)["data"]
    except (Refused, KeyError) as err:
        raise LocalClusterError(f"{address} does not accept other hosts yet: run {REMEDY} there ({err})") from err
    text = data.get(jointokens.KUBECONFIG, "")
    signature = data.get(jointokens.SIGNATURE + token.id)
    if signature is None:
        raise LocalClusterError(f"the cluster has no valid token {token.id}: run {REMEDY} there")
    if not jointokens.is_signed(text, signature, token):
        raise LocalClusterError(
            "the part of the token after the dot is wrong, or another server is at this address: copy it again"
        )
    [config] = yaml_documents(text)
    cluster = config["clusters"][0]["cluster"]
    ca = base64.b64decode(cluster["certificate-authority-data"])
    if (actual := jointokens.hash_of_ca(ca)) != ca_hash:
        raise LocalClusterError(
            f"the cluster's CA has the hash {actual}, not {ca_hash}: do not join, or copy the hash again"
        )
    verified = default_context(cadata=ca.decode())
    return DiscoveredCluster(ClusterApi(host, port, verified, str(token)), ca, str(cluster.get("server") or ""))


def split_address(address: str, default_port: int = 6443) -> tuple[str, int]:
    """Split ``HOST[:PORT]`` into a host and a port number. Raises LocalClusterError."""
    host, colon, port = address.rpartition(":") if not address.endswith("]") else (address, "", "")
    if not colon or (":" in host and not host.startswith("[")):
        host, port = address, str(default_port)
    if not host or not port.isdigit():
        raise LocalClusterError(
            f"{address!r} is not a valid address: use HOST or HOST:PORT, as printed by 'ctl token create'"
        )
    return host.strip("[]"), int(port)


@waiting_for("the controllers to sign a certificate for this node")
def certificate(
    api: ClusterApi, signer: str, key: ec.EllipticCurvePrivateKey, node: str, hosts: Sequence[str] = ()
) -> bytes:
    """Request a certificate for a node, wait until it is signed, and return it as PEM. Raises LocalClusterError."""
    request = nodecertificates.request_for(node, signer, key, hosts)
    api.call("POST", REQUESTS, to_json(request))
    deadline = time.monotonic() + SIGNING_S
    delays = Backoff(0.01, 0.2).delays()
    while time.monotonic() < deadline:
        request = from_json(api.call("GET", f"{REQUESTS}/{request.metadata.name}"), unknown=[])
        if request.status.certificate:
            certificate: bytes = request.status.certificate
            return certificate
        if reason := nodecertificates.failure_reason(request):
            raise LocalClusterError(f"the cluster refused to issue a certificate for this node: {reason}")
        time.sleep(next(delays))
    raise LocalClusterError(
        f"no certificate was signed within {SIGNING_S:.0f} s: is the cluster's controller manager running?"
    )


def _cause_reasons(status: Mapping[str, Any]) -> list[str]:
    """Return the reasons in a Status's ``details.causes``, or an empty list if there are none."""
    try:
        return [cause["reason"] for cause in status["details"]["causes"]]
    except KeyError, TypeError:
        return []
