"""Rewrites the paths of restored or moved PersistentVolumes, so that they point into the new state directory.

Otherwise the restored cluster could write to the original cluster's data.
"""

from dataclasses import replace
from pathlib import Path, PurePath

from knarr.control.api.codec import from_envelope, to_envelope
from knarr.control.api.storage.claims import node_of
from knarr.ctl.local.external_etcd.connection import client
from knarr.ctl.local.state.cluster import LocalCluster
from knarr.ctl.local.state.layout import Layout
from knarr.ctl.local.state.nodes import nodes
from knarr.ctl.local.state.settings import NODES_MAX, Settings
from knarr.protos.k8s.core_v1_pb2 import PersistentVolume
from knarr.raftstore.client import compare_mod, op_put, prefix_end

PREFIX = b"/registry/persistentvolumes/"
CLAIMS = "claims"
"""The name of the kubelet's subdirectory for provisioned volumes."""


def claim_directories(settings: Settings) -> dict[str, Path]:
    """Map each possible local node name to that node's volume directory, relative to the state directory."""
    all_nodes = nodes(replace(settings, nodes=NODES_MAX))
    return {node.name: node.files(Layout(Path())).kubelet / CLAIMS for node in all_nodes}


class VolumeRelocation:
    """A callback for restores that points this host's PersistentVolumes at the new state directory."""

    def __init__(self, layout: Layout, settings: Settings) -> None:
        self._state_dir = layout.state_dir.absolute()
        self._directories = claim_directories(settings)
        self.paths: dict[Path, str] = {}
        """Maps the new path of each relocated volume to its original path."""

    def __call__(self, key: bytes, value: bytes) -> tuple[bytes, bytes]:
        """Return a stored key and value, with the path rewritten if the value is a local volume. Raises DecodeError."""
        if not key.startswith(PREFIX):
            return key, value
        volume: PersistentVolume = from_envelope(value, PersistentVolume)
        if (directory := self._directories.get(node_of(volume))) is None:
            return key, value
        local = volume.spec.persistentVolumeSource.local
        relative = directory / volume.metadata.name
        if PurePath(local.path).parts[-len(relative.parts) :] != relative.parts:  # such as another host named NODE-2
            return key, value
        self.paths.setdefault(self._state_dir / relative, local.path)
        if local.path == str(self._state_dir / relative):
            return key, value
        local.path = str(self._state_dir / relative)
        return key, to_envelope(volume)


async def relocate_volumes(cluster: LocalCluster) -> dict[Path, str]:
    """Correct the paths of this host's volumes directly in the running store, since the API forbids changing them.

    Return a map from each corrected volume's new path to its former path. Raises EtcdError, DecodeError.
    """
    relocation = VolumeRelocation(cluster.layout, cluster.settings)
    async with client(cluster) as store:
        is_complete = False
        while not is_complete:
            is_complete = True
            for pair in (await store.range(PREFIX, prefix_end(PREFIX))).kvs:
                key, value = relocation(pair.key, pair.value)
                if value != pair.value:
                    response = await store.txn([compare_mod(key, "=", pair.mod_revision)], [op_put(key, value)])
                    is_complete &= response.succeeded
    return {path: before for path, before in relocation.paths.items() if str(path) != before}
