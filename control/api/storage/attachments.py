"""Which volumes must be attached to a node before it can mount them, and the names of their attachments.

Source: Kubernetes' documentation for developers of CSI drivers, "Skip Attach"; the names are those of its controller.

This module is pure (it does no I/O).
"""

import hashlib
import re

from knarr.protos.k8s import core_v1_pb2 as core
from knarr.protos.k8s.storage_v1_pb2 import CSIDriver

MANAGED_NAME = re.compile(r"csi-[0-9a-f]{64}")
"""Matches the names of the VolumeAttachments that the controller creates and manages."""
CSI_VOLUME_PREFIX = "kubernetes.io/csi/"
OUT_OF_SERVICE = "node.kubernetes.io/out-of-service"
"""The taint of a node that is permanently shut down, and therefore uses no volumes."""


def attachment_name(driver: str, handle: str, node: str) -> str:
    """The name of the VolumeAttachment of a volume on a node."""
    return f"csi-{hashlib.sha256(f'{handle}{driver}{node}'.encode()).hexdigest()}"


def name_on_node(driver: str, handle: str) -> str:
    """The name of a volume in a node's ``status.volumesAttached`` and ``status.volumesInUse``."""
    return f"{CSI_VOLUME_PREFIX}{driver}^{handle}"


def attachment_of(name: str, node: str) -> str:
    """Return the VolumeAttachment name for a volume in a node's status, or "" if it is not a CSI volume."""
    driver, separator, handle = name.removeprefix(CSI_VOLUME_PREFIX).partition("^")
    return attachment_name(driver, handle, node) if separator and name.startswith(CSI_VOLUME_PREFIX) else ""


def needs_attachment(driver: CSIDriver | None) -> bool:
    """Whether the driver attaches its volumes. True unless its CSIDriver sets ``attachRequired: false``."""
    return driver is None or not driver.spec.HasField("attachRequired") or driver.spec.attachRequired


def is_exclusive(volume: core.PersistentVolume) -> bool:
    """Whether the volume can be attached to only one node at a time."""
    return not {"ReadWriteMany", "ReadOnlyMany"} & set(volume.spec.accessModes)
