"""Authenticate a node whose certificate has expired or is not valid yet, so that the node can get a new certificate.

The node proves that it holds the certificate's private key. The proof is accepted only if the Node exists, is not
revoked, and is not sending heartbeats. The last condition prevents an old key from impersonating a running node.
"""

import time
from dataclasses import replace
from pathlib import Path

from cryptography.hazmat.primitives.serialization import Encoding

from knarr.control.api import errors
from knarr.control.api.cluster.nodes import CONTROL_PLANE, LEASE_NAMESPACE
from knarr.control.api.formats import times
from knarr.control.api.kinds import by_name
from knarr.control.api.security import renewaltokens
from knarr.control.apiserver.auth.revocation import require_not_revoked
from knarr.control.apiserver.identity import User, user_of_der
from knarr.control.apiserver.store.feed import Feed
from knarr.control.apiserver.store.storage import key_of

NODES = by_name("nodes")
LEASES = by_name("leases")
SILENT_S = 25.0
"""How long a node must have sent no heartbeat before its renewal token is accepted. Heartbeats are 10 s apart."""


def user_of_renewal_token(token: str, ca: Path | None, feed: Feed) -> User:
    """Authenticate a node by its renewal token.

    Raises Unauthorized if the token is rejected, and Unavailable if the node is still sending heartbeats.
    """
    now = time.time()
    certificate = renewaltokens.verify(token, ca.read_bytes(), now) if ca is not None else None
    if certificate is None or not (user := user_of_der(certificate.public_bytes(Encoding.DER))).node:
        raise errors.Unauthorized("Unauthorized")
    node = feed.cache(NODES).get(key_of(NODES, "", user.node))
    if node is None or CONTROL_PLANE in node.metadata.labels:
        raise errors.Unauthorized(f"the cluster has no worker node {user.node}")
    if certificate.not_valid_before_utc.timestamp() > now:
        user = replace(user, valid_from_s=0.0)  # the issuer's clock differs, so any revocation may be more recent
    require_not_revoked(user, feed)
    lease = feed.cache(LEASES).get(key_of(LEASES, LEASE_NAMESPACE, user.node))
    if lease is not None and abs(times.seconds_since(lease.spec.renewTime, now)) < SILENT_S:
        raise errors.Unavailable(f"node {user.node} is sending heartbeats, so its kubelet renews the certificate")
    return user
