"""Creates the RuntimeClass ``nvidia``, which many GPU manifests name, once a node has an NVIDIA GPU.

A node may not create the class itself. The class is never changed or deleted, so the user's own one takes precedence.
"""

from contextlib import suppress

from knarr.control.api.cluster.nodes import NVIDIA_PRESENT, runs_knarr_kubelet
from knarr.control.client import errors
from knarr.control.controllers.controller import Controller, Environment
from knarr.protos.k8s.core_v1_pb2 import Node
lazy from knarr.protos.k8s.node_v1_pb2 import RuntimeClass


class RuntimeClassController(Controller):
    """Creates the RuntimeClass when a node with an NVIDIA GPU appears, and when the controller starts."""

    name = "runtime-class"
    workers = 1

    def __init__(self, env: Environment) -> None:
        super().__init__(env)
        env.informer(Node).add_handler(self._node_changed)

    def _node_changed(self, old: Node | None, new: Node | None) -> None:
        if _has_gpu(new) and not _has_gpu(old):
            self.queue.add("nvidia")

    async def sync(self, key: str) -> None:
        """Create the RuntimeClass named ``key``, unless it exists."""
        with suppress(errors.AlreadyExists):
            await self.client.create(RuntimeClass(metadata={"name": key}, handler=key))


def _has_gpu(node: Node | None) -> bool:
    return node is not None and node.metadata.labels.get(NVIDIA_PRESENT) == "true" and runs_knarr_kubelet(node)
