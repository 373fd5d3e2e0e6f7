"""Implements the CRI ImageService on top of the image store."""

import base64
import binascii
import json
import time

import grpc

from knarr.concurrency.tasks import in_thread
from knarr.cri_runtime.build.cache import BuildCache
from knarr.cri_runtime.images.client.hosts import Auth
from knarr.cri_runtime.images.errors import ImageInputError, ImageNotFound
from knarr.cri_runtime.images.oci import schemas
from knarr.cri_runtime.images.storage.image import Image
from knarr.cri_runtime.images.storage.store import ImageStore
from knarr.cri_runtime.images.storage.workloads import WorkloadImages
from knarr.cri_runtime.images.transfer.pull import Puller
from knarr.cri_runtime.service.image_errors import translate_cri_errors
from knarr.formats import go_json
from knarr.formats.units import is_number
from knarr.protos.cri import runtime_pb2 as pb
from knarr.protos.cri import runtime_pb2_grpc

_STREAM_BATCH = 100


class ImageService(runtime_pb2_grpc.ImageServiceServicer):
    """The CRI ImageService, as defined in runtime.proto. ``image_ref`` is always the image ID."""

    def __init__(
        self,
        store: ImageStore,
        puller: Puller,
        cache: BuildCache | None = None,
        workloads: WorkloadImages | None = None,
    ) -> None:
        self._workloads = workloads or WorkloadImages(store)
        self._store = store
        self._puller = puller
        self._cache = cache

    @translate_cri_errors
    async def ListImages(
        self, request: pb.ListImagesRequest, context: grpc.aio.ServicerContext
    ) -> pb.ListImagesResponse:
        """List all images, or only the image that matches the filter."""
        return pb.ListImagesResponse(images=self._select(request.filter))

    @translate_cri_errors
    async def StreamImages(self, request: pb.StreamImagesRequest, context: grpc.aio.ServicerContext) -> None:
        """Like ListImages, in batches."""
        images = self._select(request.filter)
        for start in range(0, len(images), _STREAM_BATCH):
            await context.write(pb.StreamImagesResponse(images=images[start : start + _STREAM_BATCH]))

    def _select(self, image_filter: pb.ImageFilter) -> list[pb.Image]:
        if not image_filter.image.image:
            return self._messages(self._store.images())
        match = self._find(image_filter.image.image)
        return self._messages([match] if match else [])

    def _messages(self, images: list[Image]) -> list[pb.Image]:
        """Convert images to CRI messages.

        Untagged images that a workload uses are pinned, because they cannot be pulled again.
        """
        messages = [to_message(image) for image in images]
        if untagged := [message for message in messages if not (message.repo_tags or message.repo_digests)]:
            needed = self._workloads.ids()
            for message in untagged:
                message.pinned = message.id in needed
        return messages

    def _find(self, reference: str) -> Image | None:
        try:
            return self._store.get(reference)
        except ImageNotFound:
            return None

    @translate_cri_errors
    async def ImageStatus(
        self, request: pb.ImageStatusRequest, context: grpc.aio.ServicerContext
    ) -> pb.ImageStatusResponse:
        """Return an image's status. The response is empty if the image is not on the node."""
        image = self._find(_require_name(request.image))
        if image is None:
            return pb.ImageStatusResponse()
        info = {"info": _details(self._store, image)} if request.verbose else {}
        return pb.ImageStatusResponse(image=self._messages([image])[0], info=info)

    @translate_cri_errors
    async def PullImage(self, request: pb.PullImageRequest, context: grpc.aio.ServicerContext) -> pb.PullImageResponse:
        """Pull an image, and return its ID."""
        image = await self._puller.pull(_require_name(request.image), auth=_auth(request.auth))
        return pb.PullImageResponse(image_ref=image.id)

    @translate_cri_errors
    async def RemoveImage(
        self, request: pb.RemoveImageRequest, context: grpc.aio.ServicerContext
    ) -> pb.RemoveImageResponse:
        """Remove the image with all its names. Succeed if it is not on the node.

        CRI clients remove images to free disk space. So also remove build cache entries that no other image uses.
        """
        image = self._find(_require_name(request.image))
        if image is not None:
            others = [other for other in self._store.images() if other.id != image.id]
            if self._cache is not None:
                in_use = {layer.chain_id for other in others for layer in other.layers}
                await in_thread(self._cache.forget_unused, in_use)
            await self._store.remove_image(image)
        return pb.RemoveImageResponse()

    @translate_cri_errors
    async def ImageFsInfo(
        self, request: pb.ImageFsInfoRequest, context: grpc.aio.ServicerContext
    ) -> pb.ImageFsInfoResponse:
        """Return how much of its file system the image store uses."""
        usage = self._store.usage()
        filesystem = pb.FilesystemUsage(
            timestamp=time.time_ns(),
            fs_id=pb.FilesystemIdentifier(mountpoint=str(self._store.root)),
            used_bytes=pb.UInt64Value(value=usage.used_bytes),
            inodes_used=pb.UInt64Value(value=usage.inodes),
        )
        return pb.ImageFsInfoResponse(image_filesystems=[filesystem], container_filesystems=[filesystem])


def to_message(image: Image) -> pb.Image:
    """An image as a CRI message. Its user is a number or a name, never both.

    Images that were built, loaded or tagged locally are pinned, so that a kubelet's garbage collection keeps them.
    """
    user = image.config.user.partition(":")[0]
    message = pb.Image(
        id=image.id,
        repo_tags=image.repo_tags,
        repo_digests=image.repo_digests,
        size=max(image.size_bytes, 1),
        pinned=image.is_own,
    )
    if is_number(user):
        message.uid.value = int(user)
    else:
        message.username = user
    return message


def _require_name(spec: pb.ImageSpec) -> str:
    if not spec.image:
        raise ImageInputError("image.image is empty: specify a name or an id")
    return spec.image


def _details(store: ImageStore, image: Image) -> str:
    chain_id = image.layers[-1].chain_id if image.layers else ""
    return json.dumps({"chainID": chain_id, "imageSpec": go_json.loads(store.blobs.read(image.id), schemas.CONFIG)})


def _auth(config: pb.AuthConfig) -> Auth | None:
    """Return the credentials in a CRI AuthConfig, or None if it is empty."""
    username, password = config.username, config.password
    if config.auth and not username:
        try:
            username, _, password = base64.b64decode(config.auth, validate=True).decode().partition(":")
        except (binascii.Error, UnicodeDecodeError) as err:
            raise ImageInputError("auth.auth is not base64 of user:password") from err
    auth = Auth(username, password.rstrip("\0"), config.registry_token, config.identity_token)
    return auth if auth else None
