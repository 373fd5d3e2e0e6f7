"""Uses labels to decide which project owns a container or volume, and which volumes to delete.

Container and volume labels are immutable. To take over resources, a project therefore creates an empty "transfer"
volume with a label that lists the resources' keys. The resources then belong to the owner of that volume. Each key
includes the ID of the run that created the resource, so a transfer never covers resources that the previous owner
creates later. This module is pure (it does no I/O).
"""

from collections.abc import Iterable, Mapping
from hashlib import sha256

from knarr.ctl.dev.project.documents import PROJECT
from knarr.ctl.projects.compose.labels import IMAGE
from knarr.ctl.projects.markers import MOUNT
from knarr.ctl.projects.origin import ORIGIN
from knarr.ctl.projects.ownership import Mark

RUN = "knarr.dev/run"
"""The label that holds a random ID for each run of ``ctl dev``."""
TRANSFER = "knarr.dev/transfer"

Labels = Mapping[str, str]


def transfer_key(labels: Labels) -> str:
    """Return a hash of a resource's ownership labels, which identifies the resource when ownership is transferred."""
    values = [labels.get(name) for name in (PROJECT, ORIGIN, RUN)]
    digest = sha256(repr(values).encode()).hexdigest()
    return digest[:16]


def index_transfers(volumes: Iterable[Labels]) -> dict[str, Labels]:
    """Map the key of each transferred resource to the labels of the volume that records its new owner."""
    transfers = {}
    for labels in volumes:
        for key in labels.get(TRANSFER, "").split():
            transfers[key] = labels
    return transfers


def resolve(labels: Labels, transfers: Mapping[str, Labels]) -> Labels:
    """Follow a resource's ownership transfers, and return the labels that identify its current owner."""
    for _ in transfers:  # no chain is longer
        labels = transfers.get(transfer_key(labels), labels)
    return labels


def mark_of(labels: Labels, transfers: Mapping[str, Labels]) -> Mark:
    """Return a resource's current owner. The project ID is empty if ``ctl dev`` did not create the resource."""
    current = resolve(labels, transfers)
    return Mark(current.get(PROJECT, ""), current.get(ORIGIN, ""))


def is_deleted_by_down(labels: Labels, with_volumes: bool) -> bool:
    """Return whether ``--down`` deletes a project volume. Anonymous volumes are treated like named volumes."""
    return with_volumes and TRANSFER not in labels


def has_only_packages(labels: Labels, service: str) -> bool:
    """Return whether a volume holds only a service's installed packages, which can be restored from its image."""
    return IMAGE in labels and labels.get(MOUNT, "").startswith(f"{service}:")
