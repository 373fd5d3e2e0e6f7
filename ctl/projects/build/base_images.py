"""Copies a Dockerfile's base images to this node if they were built on another node of the cluster."""

import asyncio
import tempfile
from typing import IO, TYPE_CHECKING

import grpc

from knarr.containers.image_replication import CHUNK_BYTES
from knarr.control.api.meta import condition_is
from knarr.control.client import errors
from knarr.cri_runtime.build import parser, plan
from knarr.cri_runtime.build.errors import BuildError
from knarr.cri_runtime.build.instructions import read
from knarr.ctl.client.images.client import pb
from knarr.ctl.lib.parsing import cli
from knarr.ctl.local.host.clients import kubelet_of, other_nodes
from knarr.ctl.local.state.cluster import LocalCluster
from knarr.ctl.local.state.layout import Layout
from knarr.protos.knarr.node_pb2 import ImageRequest
from knarr.protos.knarr.node_pb2_grpc import NodeStub
from knarr.rpc.blocking_client import CallFailed
from knarr.rpc.serving import open_channel

if TYPE_CHECKING:
    from knarr.protos.knarr.images_pb2_grpc import ImagesStub

RESPONSE_TIMEOUT_S = 5.0
"""The timeout for listing the nodes, and for asking a node whether it has an image."""


async def fetch_bases(layout: Layout, images: ImagesStub, start: pb.BuildStart) -> None:
    """Copy a build's missing base images from other nodes, where available."""
    for name in list_bases(start):
        try:
            await images.Inspect(pb.InspectRequest(image=name))
        except CallFailed:
            with tempfile.TemporaryFile() as archive:
                if node := asyncio.run(_download(layout, name, archive)):
                    archive.seek(0)
                    await images.Load(pb.Chunk(data=data) for data in iter(lambda: archive.read(CHUNK_BYTES), b""))
                    cli.echo(f"copied {name} from node {node}", err=True)


def list_bases(start: pb.BuildStart) -> list[str]:
    """Return the images that a Dockerfile uses, or an empty list if the Dockerfile is invalid."""
    try:
        dockerfile = parser.parse(start.dockerfile)
        planned = plan.plan_build(read(dockerfile), dict(start.build_args), start.target, escape=dockerfile.escape)
    except BuildError:
        return []
    return [name for name in planned.images if name not in dict(start.contexts)]


async def _download(layout: Layout, name: str, archive: IO[bytes]) -> str:
    """Download an image from another node into ``archive``. Return the node's name, or "" if no node has it."""
    try:
        nodes = await other_nodes(LocalCluster.load(layout), timeout_s=RESPONSE_TIMEOUT_S)
    except (errors.ApiError, OSError) as err:  # the cluster is down, or this user has no access to it
        _warn_unchecked(name, f"other nodes ({err})")
        return ""
    unchecked = []
    for node in nodes:
        if not condition_is(node.status.conditions, "Ready"):
            unchecked.append(node.metadata.name)
            continue
        archive.seek(0)
        archive.truncate()
        async with open_channel(kubelet_of(node), layout.admin_tls()) as channel:
            call = NodeStub(channel).Image(ImageRequest(reference=name))
            try:
                async with asyncio.timeout(RESPONSE_TIMEOUT_S):
                    chunk = await call.read()
                while chunk:
                    archive.write(chunk.data)
                    chunk = await call.read()
            except (grpc.aio.AioRpcError, TimeoutError) as err:
                if isinstance(err, TimeoutError) or err.code() != grpc.StatusCode.NOT_FOUND:
                    unchecked.append(node.metadata.name)
                continue
        return str(node.metadata.name)
    if unchecked:
        _warn_unchecked(name, f"unavailable nodes ({', '.join(unchecked)})")
    return ""


def _warn_unchecked(name: str, where: str) -> None:
    cli.echo(f"Warning: cannot look for {name} on {where}, so it is pulled from its registry", err=True)
