"""The image operations commit, import, load and save."""

import json
from collections.abc import AsyncIterator, Iterator, Sequence
from contextlib import contextmanager, suppress

from knarr.concurrency.tasks import shielded
from knarr.containers.docker_responses import JsonMessage
from knarr.cri_runtime.engine.engine import Engine
from knarr.cri_runtime.engine.errors import BadRequest, Conflict
from knarr.cri_runtime.engine.images.names import find, publish, publish_tags, reference_of, replicate
from knarr.cri_runtime.engine.images.progress import layer_line
from knarr.cri_runtime.engine.model import settings
from knarr.cri_runtime.engine.model.docker_types import (
    Config,
)
from knarr.cri_runtime.engine.model.record import Container
from knarr.cri_runtime.engine.runtime import runtime_paths
from knarr.cri_runtime.images.docker_format import familiar
from knarr.formats.redaction import redact
from knarr.protos.knarr import images_pb2 as pb


async def commit(engine: Engine, container: Container, new: pb.NewImage, config: Config, pause: bool) -> str:
    """Create an image from a container's changes, and return its id. ``config`` overrides the container's Config."""
    if container.is_removing:
        raise Conflict(f"You cannot commit container {container.id} which is being removed")
    merged = settings.merge_image_config(config, container.config, container.id)
    merged["Shell"] = config.get("Shell") or container.config.get("Shell")
    merged["OnBuild"] = config.get("OnBuild") or container.config.get("OnBuild")
    health = merged["Healthcheck"] and {name: value for name, value in merged["Healthcheck"].items() if value}

    async def work() -> str:
        async with engine.containers.locked(container):  # a start would move its layer
            layout = await engine.runtime.layout(container.cri_id)
            request = pb.CommitRequest(
                image=new,
                base=container.image_id,
                upper=layout.upper_dir,
                swapped_uid=layout.swapped_uid,
                swapped_gid=layout.swapped_gid,
                mount_points=runtime_paths(layout, container),
                config=json.dumps({**merged, "Healthcheck": health}).encode(),
            )
            with _paused(engine, container, pause):
                image_id: str = (await engine.images.Commit(request)).id
        publish(engine, "create", await find(engine, image_id))
        await publish_tags(engine, image_id, [new.tag] if new.tag else [])
        name = new.tag and familiar(new.tag)
        engine.containers.announce(container, "commit", comment=new.comment, imageID=image_id, imageRef=name)
        return image_id

    return await shielded(work())


@contextmanager
def _paused(engine: Engine, container: Container, should_pause: bool) -> Iterator[None]:
    if paused_here := should_pause and container.is_running and not container.is_paused:
        engine.containers.pause(container, True, is_temporary=True)
    try:
        yield
    finally:
        if paused_here:
            engine.containers.pause(container, False)


async def import_archive(
    engine: Engine, start: pb.ImportStart, archive: AsyncIterator[bytes]
) -> AsyncIterator[JsonMessage]:
    """Create an image from an archive of files, and yield a message with its id."""

    async def requests() -> AsyncIterator[pb.ImportRequest]:
        yield pb.ImportRequest(start=start)
        async for data in archive:
            yield pb.ImportRequest(archive=data)

    start.image.comment = start.image.comment or f"Imported from {redact(start.url) or '-'}"
    image: pb.Image = await engine.images.Import(requests())
    await publish_tags(engine, image.id, [start.image.tag] if start.image.tag else [])
    publish(engine, "import", image)
    yield {"status": image.id}


async def load(engine: Engine, archive: AsyncIterator[bytes], quiet: bool) -> AsyncIterator[JsonMessage]:
    """Load the images in an archive, and yield the messages that ``docker load`` prints."""
    chunks = (pb.Chunk(data=data) async for data in archive)
    loaded: Sequence[str] = []
    if quiet:
        loaded = (await engine.images.Load(chunks)).images
    else:
        async for progress in engine.images.LoadWithProgress(chunks):
            loaded = progress.result.split()
            if progress.status == "unpacking":
                yield layer_line(progress.id, "Loading layer", progress)
    names = [name for name in loaded if not name.startswith("sha256:")]
    await replicate(engine, names)
    images = [(await engine.images.Inspect(pb.InspectRequest(image=name))).image for name in loaded]
    for image in {image.id: image for image in images}.values():
        publish(engine, "load", image)
    for name in loaded:
        yield {"stream": f"Loaded image: {familiar(name)}\n" if name in names else f"Loaded image ID: {name}\n"}


async def save(engine: Engine, names: Sequence[str]) -> AsyncIterator[bytes]:
    """Yield an archive of images. A repository without a tag means all its tags. Raises NotFound, BadRequest."""
    references = [tag for name in names for tag in await _tags_of(engine, name) or [name]]
    images = {image.id: image for image in [await find(engine, name) for name in references]}
    async for chunk in engine.images.Save(pb.SaveRequest(images=references)):
        yield chunk.data
    for image in images.values():
        publish(engine, "save", image)


async def _tags_of(engine: Engine, name: str) -> list[str]:
    with suppress(BadRequest):  # an ID is not a name
        response = await engine.images.List(pb.ListRequest(reference=str(reference_of(name))))
        return [tag for image in response.images for tag in image.repo_tags]
    return []
