"""Checks whether a project's claims can bind to the PersistentVolumes that the user has created.

Such a volume is paired with a claim by a class name, for which no StorageClass needs to exist. This module is pure (it
does no I/O).
"""

import re
from collections.abc import Iterable, Iterator, Sequence

from knarr.control.api.serialization.documents import Document
from knarr.control.api.storage.claims import PROVISIONED_BY
from knarr.ctl.client.advice import suggest
from knarr.ctl.dev.plan.needs import CLAIM, Need, VolumeNeed
from knarr.ctl.dev.project.documents import key_of, value_at
from knarr.protos.k8s.core_v1_pb2 import PersistentVolume


def with_pairings(
    needs: Iterable[Need], volumes: Sequence[PersistentVolume], documents: Sequence[Document]
) -> Iterator[Need]:
    """Filter the missing dependencies ``needs``, dropping storage classes that the user's own volumes provide.

    If other claims have taken all volumes of such a class, a ``VolumeNeed`` is yielded for it.
    """
    for need in needs:
        paired = [item for item in volumes if _is_static(item) and item.spec.storageClassName == need.key.name]
        if need.key.kind != "StorageClass" or not paired:
            yield need
        elif all(item.spec.claimRef.name and not _is_claimed_by(item, documents) for item in paired):
            yield VolumeNeed(need.key, need.referrer)


def describe_released(volumes: Sequence[PersistentVolume], documents: Sequence[Document]) -> Iterator[str]:
    """Yield a warning for each of the user's volumes that is still reserved for a deleted claim of the project."""
    for volume in volumes:
        if _is_static(volume) and volume.status.phase == "Released" and _is_claimed_by(volume, documents):
            name = volume.metadata.name
            patch = '{"spec":{"claimRef":{"uid":null}}}'
            command = suggest(f"ctl patch pv {name} -p '{patch}'")
            yield (
                f"persistentvolume/{name} has kept the data of the deleted claim {volume.spec.claimRef.name}, and "
                f"a new claim does not get it. To let a waiting claim use it, run: {command}"
            )


def _is_static(volume: PersistentVolume) -> bool:
    return PROVISIONED_BY not in volume.metadata.annotations


def _is_claimed_by(volume: PersistentVolume, documents: Sequence[Document]) -> bool:
    """Return whether ``documents`` define a claim with the name that the volume is reserved for."""
    claim = volume.spec.claimRef
    for document in documents:
        kind, namespace, name = key_of(document)
        patterns = [re.escape(name)] if kind == CLAIM else []
        if kind == "StatefulSet":
            for template in value_at(document, "spec", "volumeClaimTemplates") or ():
                patterns.append(re.escape(f"{value_at(template, 'metadata', 'name')}-{name}-") + r"\d+")
        if namespace == claim.namespace and any(re.fullmatch(pattern, claim.name) for pattern in patterns):
            return True
    return False
