"""Creates the image store and its services, and adds the services to the CRI socket's server."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, closing
from dataclasses import dataclass, replace
from pathlib import Path

import grpc

from knarr.concurrency.tasks import in_thread
from knarr.containers import single_id
from knarr.cri_runtime.build.execute import Builder
from knarr.cri_runtime.images.client.hosts import load_registries, with_fallback
from knarr.cri_runtime.images.client.remote import Session
from knarr.cri_runtime.images.sharing import read_sharing
from knarr.cri_runtime.images.storage.store import ImageStore
from knarr.cri_runtime.images.storage.workloads import WorkloadImages
from knarr.cri_runtime.images.transfer.cache import ImageCache
from knarr.cri_runtime.images.transfer.pull import Puller
from knarr.cri_runtime.images.transfer.push import Pusher
from knarr.cri_runtime.service.images_cri import ImageService
from knarr.cri_runtime.service.images_knarr import Images
from knarr.cri_runtime.service.streaming import StreamingServer
from knarr.protos.cri import runtime_pb2_grpc
from knarr.protos.knarr import images_pb2_grpc

IMAGE_SERVICES = ("runtime.v1.ImageService", "knarr.images.v1.Images")
"""The names of the services, for gRPC health checks and reflection."""


@dataclass(frozen=True)
class ImageSubsystem:
    """The image store, together with the puller, pusher and builder that use the store."""

    store: ImageStore
    puller: Puller
    pusher: Pusher
    builder: Builder
    workloads: WorkloadImages


@asynccontextmanager
async def open_images(
    root: Path,
    registries: Path | None = None,
    certs_dir: Path | None = None,
    docker_socket: Path | None = None,
    borrowed_port_file: Path | None = None,
) -> AsyncIterator[ImageSubsystem]:
    """Open the image store below ``root`` and the objects that use it, for the duration of the block.

    The other arguments are the runtime's flags. Raises RegistriesFileError, OSError, ValueError.
    """
    hosts = load_registries(registries)
    if certs_dir is not None:
        hosts = replace(hosts, directories=(certs_dir, *hosts.directories))
    store = await in_thread(ImageStore, root)
    sharing = read_sharing(root)
    cache = ImageCache(Path(sharing.cache), sharing.cache_bytes_max) if sharing.cache else None
    if sharing.registries:
        hosts = with_fallback(hosts, Path(sharing.registries))
    if cache:
        await in_thread(store.snapshots.share_through, cache.unpacked)
    if sharing.lender:
        store.snapshots.borrow_from(Path(sharing.lender))
    async with Session(docker_socket, borrowed_port_file) as session:
        puller = Puller(store, hosts, session, cache)
        builder = Builder(store, puller.pull_base, session)
        if (root / single_id.MARKER).exists():
            await in_thread(_leave_single_id, store, builder)
        with closing(store.snapshots):
            yield ImageSubsystem(store, puller, Pusher(store, hosts, session), builder, WorkloadImages(store))


def _leave_single_id(store: ImageStore, builder: Builder) -> None:
    """Mark the layers' file owners as wrong and clear the build caches, once the node has gained subordinate IDs."""
    store.snapshots.mark_as_lacking_owners()
    builder.cache.clear()
    builder.cache_mounts.clear()
    (store.root / single_id.MARKER).unlink()  # last, so that a crash repeats the steps above


def add_image_services(
    server: grpc.aio.Server, subsystem: ImageSubsystem, streaming: StreamingServer | None = None
) -> None:
    """Add ``runtime.v1.ImageService`` and ``knarr.images.v1.Images`` to a server that is not started yet.

    ``streaming`` serves shells in failed builds.
    """
    own = Images(subsystem.store, subsystem.puller, subsystem.pusher, subsystem.builder, streaming, subsystem.workloads)
    runtime_pb2_grpc.add_ImageServiceServicer_to_server(
        ImageService(subsystem.store, subsystem.puller, subsystem.builder.cache, subsystem.workloads), server
    )
    images_pb2_grpc.add_ImagesServicer_to_server(own, server)
