"""Reads the objects that a pod refers to from the API."""

from collections.abc import Iterable
from typing import Any

from knarr.concurrency.tasks import gather
from knarr.control.api.formats.selectors import from_message
from knarr.control.api.security.pem import join_certificates
from knarr.control.api.storage import claims
from knarr.control.client import Client, errors
from knarr.control.kubelet.authorizer_lag import when_authorized
from knarr.control.kubelet.decisions.env import ConfigError
from knarr.protos.k8s import core_v1_pb2 as core
from knarr.protos.k8s.certificates_v1_pb2 import ClusterTrustBundle


async def fetch(client: Client, cls: type[Any], names: Iterable[str], namespace: str) -> dict[str, Any]:
    """Fetch objects by name concurrently. Missing objects map to None. Raises ApiError."""

    async def fetch_one(name: str) -> Any:
        try:
            return await when_authorized(lambda: client.get(cls, name, namespace=namespace))
        except errors.NotFound:
            return None

    ordered = sorted(set(names))
    objects = await gather([fetch_one(name) for name in ordered])
    return dict(zip(ordered, objects, strict=True))


async def fetch_claimed_volumes(client: Client, pod: core.Pod) -> dict[str, core.PersistentVolume | None]:
    """Fetch the PersistentVolume of each of a pod's claims. Unbound claims map to None. Raises ApiError."""
    claimed = await fetch(client, core.PersistentVolumeClaim, claims.used_by(pod), pod.metadata.namespace)
    usable = {name: claim for name, claim in claimed.items() if claim and not claims.ownership_error(pod, claim)}
    bound = {name: claim.spec.volumeName for name, claim in usable.items() if claims.is_bound(claim)}
    volumes = await fetch(client, core.PersistentVolume, bound.values(), "")
    return {name: volumes.get(bound.get(name, "")) for name in claimed}


async def fetch_trust_bundles(client: Client, volume: core.Volume) -> dict[int, bytes]:
    """Fetch the PEM data for each clusterTrustBundle source of a projected volume, keyed by the source's index.

    Raises ApiError or ConfigError.
    """
    return {
        index: await _fetch_trust_anchors(client, source.clusterTrustBundle)
        for index, source in enumerate(volume.volumeSource.projected.sources)
        if source.HasField("clusterTrustBundle")
    }


async def _fetch_trust_anchors(client: Client, source: core.ClusterTrustBundleProjection) -> bytes:
    fields = f"metadata.name={source.name}" if source.name else f"spec.signerName={source.signerName}"
    selector = from_message(source.labelSelector)
    bundles = []
    # An empty label selector matches all bundles, but a missing selector matches none.
    if source.name or source.HasField("labelSelector"):
        page = await client.list(ClusterTrustBundle, field_selector=fields)
        bundles = [bundle for bundle in page.items if selector.matches(bundle.metadata.labels)]
    if bundles or source.optional:
        return join_certificates(bundle.spec.trustBundle for bundle in bundles)
    if source.name:
        raise ConfigError(f'clustertrustbundle "{source.name}" not found')
    hint = "" if source.HasField("labelSelector") else ": set labelSelector to {} to select all of them"
    raise ConfigError(f"no ClusterTrustBundle of the signer {source.signerName} matches the labelSelector{hint}")
