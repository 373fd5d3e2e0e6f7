"""``--output``: tags and pushes a built image, or sends it to the client as a directory or an archive."""

from collections.abc import AsyncGenerator, Sequence
from contextlib import AsyncExitStack, ExitStack, aclosing

from knarr.cri_runtime.engine.build.builder import spool_stream, temporary_tag
from knarr.cri_runtime.engine.build.buildkit import filesync
from knarr.cri_runtime.engine.build.buildkit.progress import Feed
from knarr.cri_runtime.engine.build.buildkit.session import Session
from knarr.cri_runtime.engine.build.buildkit.support import TRUE, check_exporter
from knarr.cri_runtime.engine.engine import Engine
from knarr.cri_runtime.engine.errors import Unsupported
from knarr.cri_runtime.engine.images.names import publish_tags
from knarr.cri_runtime.images.oci.reference import normalize
from knarr.protos.buildkit import buildkit_pb2 as bk
from knarr.protos.knarr import images_pb2 as pb

_IMAGES = ("moby", "image")
_FILES = {"local": "exporting to client directory", "tar": "exporting to client tarball"}
_ARCHIVES = {"oci": pb.SaveRequest.OCI_ARCHIVE, "docker": pb.SaveRequest.DOCKER_ARCHIVE}
_SEND = "/moby.filesync.v1.FileSend/DiffCopy"


class Exporters:
    """Writes the result of a build to the destinations given with ``--output``."""

    def __init__(self, engine: Engine, feed: Feed, exporters: Sequence[bk.Exporter]) -> None:
        self._engine = engine
        self._feed = feed
        self._exporters = exporters
        self._built_as: list[str] = []
        """The tags that the builder gives the image. Unlike the image's ID, a tag refers to all platforms."""

    @property
    def tags(self) -> list[str]:
        """The tags to give the image, including the image names for exported archives."""
        return list(dict.fromkeys(name for exporter in self._exporters for name in _names(exporter)))

    @property
    def keeps_image(self) -> bool:
        """Whether the image stays in the store."""
        return bool(self.tags) or any(exporter.type in _IMAGES for exporter in self._exporters)

    async def prepare(self, start: pb.BuildStart, cleanup: AsyncExitStack) -> None:
        """Set the image's tags in the build request. Raises Unsupported.

        If the user does not want to keep the image, it gets a temporary tag and is removed when ``cleanup`` closes.
        """
        self._check(start.platform)
        self._built_as = self.tags
        has_archive = any(exporter.type in _ARCHIVES for exporter in self._exporters)
        if not self.tags and (has_archive or not self.keeps_image):
            self._built_as = [await cleanup.enter_async_context(temporary_tag(self._engine, self.keeps_image))]
        start.tags[:] = self._built_as

    def _check(self, platforms: str) -> None:
        for exporter in self._exporters:
            self._feed.warn(*check_exporter(exporter))
            if exporter.type in _FILES and "," in platforms:
                raise Unsupported(
                    f"--output type={exporter.type} supports one platform: build each platform separately"
                )

    async def export(self, client: Session, image_id: str) -> dict[str, str]:
        """Write all build outputs, and return the metadata for ``--metadata-file``."""
        metadata = {}
        if self.keeps_image:
            await publish_tags(self._engine, image_id, self.tags)
            metadata = {"containerimage.digest": image_id, "containerimage.config.digest": image_id}
            metadata["image.name"] = ",".join(self.tags)
        for number, exporter in enumerate(self._exporters):
            if exporter.type in _IMAGES:
                metadata |= await self._image(client, exporter, image_id)
            elif exporter.type in _FILES:
                chunks = self._engine.images.Export(pb.ExportRequest(image=image_id))
                await self._send(client, number, _FILES[exporter.type], chunks)
            else:
                metadata |= await self._archive(client, number, image_id)
        return metadata

    async def _archive(self, client: Session, number: int, image_id: str) -> dict[str, str]:
        exporter = self._exporters[number]
        names = _names(exporter)
        references = names or self._built_as or [image_id]
        request = pb.SaveRequest(images=references, format=_ARCHIVES[exporter.type], unnamed=not names)
        await self._send(
            client, number, f"exporting to {exporter.type} image format", self._engine.images.Save(request)
        )
        saved = await self._engine.images.Inspect(pb.InspectRequest(image=references[0]))
        return {"containerimage.digest": saved.target_digest, "containerimage.config.digest": image_id}

    async def _image(self, client: Session, exporter: bk.Exporter, image_id: str) -> dict[str, str]:
        metadata = {}
        with self._feed.step("exporting to image") as step:
            step.transfer(f"writing image {image_id}", is_done=True)
            for name in _names(exporter):
                step.transfer(f"naming to {name}", is_done=True)
                if exporter.attributes.get("push", "false").lower() in TRUE:
                    request = pb.PushRequest(image=name, auth=await client.maybe_login(normalize(name).domain))
                    async with aclosing(self._engine.images.Push(request)) as messages:
                        async for progress in messages:
                            step.blob(progress)
                    step.transfer(f"pushing manifest for {name}@{progress.result}", is_done=True)
                    metadata["containerimage.digest"] = progress.result
        return metadata

    async def _send(self, client: Session, number: int, title: str, chunks: AsyncGenerator[pb.Chunk]) -> None:
        is_directory = self._exporters[number].type == "local"
        message = bk.Packet if is_directory else bk.Bytes
        options = {"buildkit_attachable_exporter_id": [str(number)]}
        with self._feed.step(title), client.stream(_SEND, message, **options) as stream, ExitStack() as opened:
            async with aclosing(chunks):
                if is_directory:
                    await filesync.send(
                        stream, await spool_stream(self._engine, opened, (chunk.data async for chunk in chunks))
                    )
                    return
                async for chunk in chunks:
                    await stream.write(bk.Bytes(data=chunk.data))
            await filesync.end_call(stream)


def _names(exporter: bk.Exporter) -> list[str]:
    return [str(normalize(name)) for name in exporter.attributes.get("name", "").split(",") if name]
