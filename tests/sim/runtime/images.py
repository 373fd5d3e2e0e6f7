"""A node's images, which have no files. Any image can be pulled, unless its name contains "missing"."""

import hashlib
import json
from collections.abc import Iterable
from dataclasses import dataclass
from pathlib import Path

from sim.runtime.processes import Kernel
from sim.runtime.programs import Program

from knarr.cri_runtime.images.errors import ImageNotFound
from knarr.cri_runtime.images.oci.manifest import ImageConfig
from knarr.cri_runtime.images.oci.reference import normalize
from knarr.cri_runtime.service.errors import translate_errors
from knarr.protos.cri import runtime_pb2 as cri
from knarr.protos.cri.runtime_pb2_grpc import ImageServiceServicer
from knarr.protos.knarr import images_pb2
from knarr.protos.knarr.images_pb2_grpc import ImagesServicer
from knarr.rpc.serving import unimplemented

CONFIG = ImageConfig(architecture="amd64", cmd=tuple(Program(stops_s=0).command))
"""The config of every image. Its default command runs until it gets SIGTERM."""


@dataclass(frozen=True)
class Image:
    id: str
    name: str
    repo_digests: tuple[str, ...] = ()
    config: ImageConfig = CONFIG

    @property
    def message(self) -> cri.Image:
        return cri.Image(id=self.id, repo_tags=[self.name], size=1 << 20)


class Images:
    """The image store. Images are never removed from it."""

    def __init__(self, names: Iterable[str]) -> None:
        self.by_id: dict[str, Image] = {}
        for name in names:
            self.add(name)

    def add(self, name: str) -> Image:
        image = _image_named(name)
        return self.by_id.setdefault(image.id, image)

    def get(self, reference: str, removed: bool = False) -> Image:
        image = self.by_id.get(reference) or self.by_id.get(_image_named(reference).id)
        if image is None:
            raise ImageNotFound(reference)
        return image

    def unpin(self, image_id: str, holder: str) -> None:
        """Do nothing, because no image needs protection from removal."""


def _image_named(name: str) -> Image:
    full_name = str(normalize(name))
    return Image(f"sha256:{hashlib.sha256(full_name.encode()).hexdigest()}", full_name)


@unimplemented
class CriImageService(ImageServiceServicer):
    """The calls of CRI's image service that the kubelet needs."""

    def __init__(self, images: Images, kernel: Kernel, root: Path) -> None:
        self._images = images
        self._kernel = kernel
        self._root = root

    async def ListImages(self, request, context):
        return cri.ListImagesResponse(images=[image.message for image in self._images.by_id.values()])

    async def ImageStatus(self, request, context):
        try:
            return cri.ImageStatusResponse(image=self._images.get(request.image.image).message)
        except ImageNotFound:
            return cri.ImageStatusResponse()

    @translate_errors
    async def PullImage(self, request, context):
        await self._kernel.work()
        if "missing" in request.image.image:
            raise ImageNotFound(request.image.image)
        return cri.PullImageResponse(image_ref=self._images.add(request.image.image).id)

    async def ImageFsInfo(self, request, context):
        usage = cri.FilesystemUsage(fs_id=cri.FilesystemIdentifier(mountpoint=str(self._root)))
        return cri.ImageFsInfoResponse(image_filesystems=[usage], container_filesystems=[usage])


@unimplemented
class ImagesService(ImagesServicer):
    """The calls of knarr's image service that are needed to run containers."""

    def __init__(self, images: Images) -> None:
        self._images = images

    @translate_errors
    async def Inspect(self, request, context):
        image = self._images.get(request.image)
        config = {"os": CONFIG.os, "architecture": CONFIG.architecture, "config": {"Cmd": CONFIG.cmd}}
        found = images_pb2.Image(id=image.id, repo_tags=[image.name])
        return images_pb2.InspectResponse(image=found, config=json.dumps(config).encode())

    async def List(self, request, context):
        images = [images_pb2.Image(id=image.id, repo_tags=[image.name]) for image in self._images.by_id.values()]
        return images_pb2.ListResponse(images=images)
