"""Publishes the API server's CA certificate as a ClusterTrustBundle, with the signer name that Kubernetes uses."""

import asyncio
import hashlib
import logging
from collections.abc import Callable
from contextlib import suppress

from knarr.control.api import errors
from knarr.control.api.kinds import by_name
from knarr.control.api.security.ca_certificates import covers
from knarr.control.apiserver.objects.registry import Registry
from knarr.protos.k8s.certificates_v1_pb2 import ClusterTrustBundle

log = logging.getLogger(__name__)

BUNDLES = by_name("clustertrustbundles")
SIGNER = "kubernetes.io/kube-apiserver-serving"
PREFIX = "kubernetes.io:kube-apiserver-serving:"
CHECK_S = 60.0
"""The interval, in seconds, at which the server checks for a renewed CA and retries a failed write."""


async def run_serving_bundle(registry: Registry, read_ca: Callable[[], str]) -> None:
    """Keep the bundle up to date until canceled. ``read_ca`` returns the CA's current PEM."""
    await registry.feed.ready.wait()
    while True:
        try:
            await publish(registry, read_ca())
        except errors.ApiError as err:
            log.info("cannot publish the cluster's CA as a trust bundle", extra={"cause": err.message})
        with suppress(TimeoutError):
            async with asyncio.timeout(CHECK_S):
                await registry.feed.cache(BUNDLES).changed()
        # If two API servers have different CAs, each keeps replacing the other's bundle. This pause limits the rate.
        await asyncio.sleep(1)


async def publish(registry: Registry, ca: str) -> None:
    """Make sure that the API server's signer has exactly one ClusterTrustBundle, containing ``ca``. Raises ApiError."""
    bundles = [item.obj for item in registry.feed.cache(BUNDLES).items(BUNDLES.registry_prefix + PREFIX)]
    # Another API server may have published a bundle with a different CA certificate, because each control plane host
    # renews its own copy. Keep such a bundle if it is valid for this server too.
    name = next((bundle.metadata.name for bundle in bundles if covers(bundle.spec.trustBundle, ca)), "")
    if not name:
        name = PREFIX + hashlib.sha256(ca.encode()).hexdigest()[:24]
        desired = ClusterTrustBundle(metadata={"name": name}, spec={"signerName": SIGNER, "trustBundle": ca})
        exists = any(bundle.metadata.name == name for bundle in bundles)
        await (registry.update(desired) if exists else registry.create(desired))
    for bundle in bundles:
        if bundle.metadata.name != name:
            await registry.delete(BUNDLES, "", bundle.metadata.name)
