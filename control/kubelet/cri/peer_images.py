"""Fetches images that were built or loaded on other nodes, and are therefore in no registry.

Pulled images are not shared, because a pod may need credentials for their registry.
"""

import asyncio
import logging
from collections.abc import AsyncIterator

import grpc

from knarr.control.api import meta
from knarr.control.api.cluster.nodes import runs_knarr_kubelet
from knarr.control.client import Client, errors
from knarr.control.kubelet.cri.runtime import Runtime, RuntimeCallError
from knarr.protos.cri import runtime_pb2 as cri
from knarr.protos.k8s import core_v1_pb2 as core
from knarr.protos.knarr import images_pb2
from knarr.protos.knarr.node_pb2 import ImageRequest
from knarr.protos.knarr.node_pb2_grpc import NodeStub
from knarr.rpc.serving import TLS, open_channel

log = logging.getLogger(__name__)


RESPONSE_TIMEOUT_S = 5.0
"""How many seconds to wait for another node to respond to an image request."""


class NotShared(Exception):
    """This node does not have the image, or pulled it from a registry."""


async def export_image(runtime: Runtime, name: str) -> AsyncIterator[bytes]:
    """Stream a locally built or loaded image as an archive. Raises NotShared or RuntimeCallError."""
    response = await runtime.call("ImageStatus", cri.ImageStatusRequest(image=cri.ImageSpec(image=name)))
    if not response.HasField("image") or response.image.repo_digests:
        raise NotShared(f'image "{name}" was not built or loaded on this node')
    async for chunk in runtime.save(images_pb2.SaveRequest(images=[name])):
        yield chunk.data


class PeerImages:
    """Copies images from the other nodes of the cluster. ``own`` is the name of this node."""

    def __init__(self, client: Client, runtime: Runtime, own: str, tls: TLS | None) -> None:
        self._client = client
        self._runtime = runtime
        self._own = own
        self._tls = tls

    async def fetch(self, name: str) -> str:
        """Copy an image from another node. Return that node's name, or "" if no node could supply the image."""
        try:
            nodes = (await self._client.list(core.Node)).items
        except errors.ApiError:
            return ""
        for node in filter(runs_knarr_kubelet, nodes):
            is_other = node.metadata.name != self._own and meta.condition_is(node.status.conditions, "Ready")
            if is_other and await self._copy(node, name):
                return str(node.metadata.name)
        return ""

    async def _copy(self, node: core.Node, name: str) -> bool:
        port = node.status.daemonEndpoints.kubeletEndpoint.Port
        address = next((entry.address for entry in node.status.addresses if entry.type == "InternalIP"), "")
        async with open_channel(f"[{address}]:{port}" if ":" in address else f"{address}:{port}", self._tls) as channel:
            archive = NodeStub(channel).Image(ImageRequest(reference=name))
            try:
                async with asyncio.timeout(RESPONSE_TIMEOUT_S):
                    first = await archive.read()

                async def chunks() -> AsyncIterator[images_pb2.Chunk]:
                    chunk = first
                    while chunk:
                        yield images_pb2.Chunk(data=chunk.data)
                        chunk = await archive.read()

                await self._runtime.load(chunks())
                return True
            except grpc.aio.AioRpcError as err:
                if err.code() not in (grpc.StatusCode.NOT_FOUND, grpc.StatusCode.UNIMPLEMENTED):
                    fields = {"image": name, "node": node.metadata.name, "cause": err.details()}
                    log.info("cannot fetch an image from another node", extra=fields)
            except TimeoutError:
                log.info("another node is not responding", extra={"image": name, "node": node.metadata.name})
            except RuntimeCallError as err:
                log.warning("cannot load another node's image", extra={"image": name, "cause": str(err)})
        return False
