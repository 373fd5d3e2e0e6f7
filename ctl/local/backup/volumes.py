"""Moves the local volumes of a restored cluster to its own state directory.

A PersistentVolume has the absolute path of its directory. Unchanged, it would let the restored cluster write to the
data of the original one.
"""

from dataclasses import replace
from pathlib import Path, PurePath

from knarr.control.api.codec import from_envelope, to_envelope
from knarr.control.api.storage.claims import node_of
from knarr.ctl.local.state.layout import Layout
from knarr.ctl.local.state.nodes import nodes
from knarr.ctl.local.state.settings import NODES_MAX, Settings
from knarr.protos.k8s.core_v1_pb2 import PersistentVolume

PREFIX = b"/registry/persistentvolumes/"
CLAIMS = "claims"
"""The directory of a kubelet that has its volumes."""


def claim_directories(settings: Settings) -> dict[str, Path]:
    """The directory of the volumes of each node that this host may have, relative to the state directory. Pure."""
    all_nodes = nodes(replace(settings, nodes=NODES_MAX))
    return {node.name: node.files(Layout(Path())).kubelet / CLAIMS for node in all_nodes}


class VolumeRelocation:
    """An edit of the store that points the volumes of this host's nodes to the state directory of ``layout``."""

    def __init__(self, layout: Layout, settings: Settings) -> None:
        self._state_dir = layout.state_dir.absolute()
        self._directories = claim_directories(settings)
        self.paths: dict[Path, str] = {}
        """The new directory of each of those volumes, and the one in the backup."""

    def __call__(self, key: bytes, value: bytes) -> tuple[bytes, bytes]:
        """See ``knarr.raftstore.snapshot.Edit``. Raises DecodeError."""
        if not key.startswith(PREFIX):
            return key, value
        volume: PersistentVolume = from_envelope(value, PersistentVolume)
        if (directory := self._directories.get(node_of(volume))) is None:
            return key, value
        local = volume.spec.persistentVolumeSource.local
        relative = directory / volume.metadata.name
        if PurePath(local.path).parts[-len(relative.parts) :] != relative.parts:  # such as another host named NODE-2
            return key, value
        self.paths[self._state_dir / relative] = local.path
        local.path = str(self._state_dir / relative)
        return key, to_envelope(volume)
