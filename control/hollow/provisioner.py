"""Provisions the volumes of all hollow nodes, so that pods with claims start there."""

from collections.abc import Container
from pathlib import Path

from knarr.control.client import Client
from knarr.control.client.events import EventRecorder
from knarr.control.kubelet.storage.provisioner import Provisioner
from knarr.protos.k8s import core_v1_pb2 as core


class HollowProvisioner(Provisioner):
    """A volume provisioner that serves all hollow nodes and creates no real storage."""

    def __init__(self, client: Client, recorder: EventRecorder, nodes: Container[str]) -> None:
        super().__init__(client, recorder, "", Path("/hollow"))
        self._nodes = nodes

    def _serves(self, node: str) -> bool:
        return node in self._nodes

    async def _create_storage(self, claim: core.PersistentVolumeClaim, path: Path) -> None:
        """Do nothing, because simulated volumes have no real storage."""

    async def _remove_storage(self, path: Path) -> None:
        """Do nothing, because simulated volumes have no real storage."""
