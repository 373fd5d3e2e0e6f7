"""Finds images by their names, adds names, and removes names and images with Docker's conflicts."""

import asyncio
import logging
import re
from pathlib import Path

from cri_runtime.engine.engine import Engine
from cri_runtime.engine.errors import BadRequest, Conflict, NotFound
from cri_runtime.images.dockers import familiar, repository
from cri_runtime.images.errors import InvalidReference
from cri_runtime.images.reference import Reference, parse
from knarr.rpc.calls import CallFailed, finish
from protos.knarr import images_pb2 as pb

log = logging.getLogger(__name__)

_ID = re.compile(r"sha256:[0-9a-f]+|[0-9a-f]{64}")


def reference_of(name: str, tag: str = "") -> Reference:
    """Pure: a name, with ``tag`` in the place of its own tag or digest. ``tag`` may be a digest. Raises BadRequest."""
    try:
        reference = parse(name)
        return parse(f"{reference.name}{'@' if ':' in tag else ':'}{tag}") if tag else reference
    except InvalidReference as err:
        raise BadRequest(f"invalid reference format: {err}") from None


def new_name(name: str, tag: str) -> str:
    """Pure: the full name that the parameters ``repo`` and ``tag`` give to an image. Raises BadRequest."""
    reference = reference_of(name, tag)
    if reference.digest or reference_of(name).digest:
        raise BadRequest("refusing to create a tag with a digest reference")
    if repository(reference.name) == "sha256":
        raise BadRequest("refusing to create an ambiguous tag using digest algorithm as name")
    return str(reference.with_default_tag())


async def inspect(engine: Engine, name: str) -> pb.InspectResponse:
    """The image with a name, an id, or the beginning of an id. Raises NotFound, BadRequest, CallFailed."""
    shown = name if _ID.fullmatch(name) else reference_of(name).with_default_tag().familiar
    try:
        answer: pb.InspectResponse = await engine.images.Inspect(pb.InspectRequest(image=name))
    except CallFailed as err:
        if err.code != "NOT_FOUND":
            raise
        raise NotFound(f"No such image: {shown}") from None
    if answer.image.artifact_type:
        raise NotFound(f"No such image: {shown} is an artifact of type {answer.image.artifact_type}")
    return answer


async def find(engine: Engine, name: str) -> pb.Image:
    """As :func:`inspect`, without config and manifest."""
    return (await inspect(engine, name)).image


def publish(engine: Engine, action: str, image: pb.Image, name: str = "") -> None:
    """Publish an event of an image."""
    engine.events.publish("image", action, image.id, {**image.labels, "name": name or image.id})


async def announce(engine: Engine, image_id: str, names: list[str]) -> None:
    """Publish that an image has new names, and copy it to the cluster's other nodes."""
    image = await find(engine, image_id)
    for name in names:
        publish(engine, "tag", image, reference_of(name).with_default_tag().familiar)
    await share(engine, names)


async def share(engine: Engine, names: list[str]) -> None:
    """Copy images to the cluster's other nodes. A node that fails gets them at the next ``ctl up``."""
    from knarr.spread import neighbours, spread

    endpoint = engine.runtime.endpoint
    others = neighbours(engine.state_dir, Path(endpoint.removeprefix("unix://")).parent)
    if names and others:
        try:
            await asyncio.to_thread(finish, spread(endpoint, others, names))
        except (CallFailed, OSError) as err:
            log.warning("cannot copy an image to all nodes", extra={"images": " ".join(names), "cause": str(err)})


async def tag(engine: Engine, source: str, name: str) -> None:
    """Give an image one more name. Raises as :func:`inspect`."""
    image = await find(engine, source)
    await engine.images.Tag(pb.TagRequest(source=source, target=name))
    await announce(engine, image.id, [name])


async def remove(engine: Engine, name: str, force: bool) -> list[dict[str, str]]:
    """Remove a name, and the image with its last tag; or an image by its id. Returns what was untagged and deleted.

    An image that a running container uses is never deleted. Raises Conflict, and as :func:`inspect`.
    """
    image = await find(engine, name)
    doomed, short = _meant_names(image, name), image.id.partition(":")[2][:12]
    users = [each for each in engine.containers.all() if each.image_id == image.id]
    running = [each for each in users if each.is_running]
    if doomed and set(image.repo_tags) - set(doomed):
        return await _untag(engine, image, doomed)
    if doomed and users and not force:
        raise Conflict(
            f'conflict: unable to remove repository reference "{name}" (must force) - container {users[0].id[:12]} is '
            f"using its referenced image {short}"
        )
    if doomed and running:
        return await _untag(engine, image, doomed)
    refused = f"conflict: unable to delete {short}"
    if running:
        raise Conflict(f"{refused} (cannot be forced) - image is being used by running container {running[0].id[:12]}")
    if len(image.repo_tags) > 1 and not force:
        raise Conflict(f"{refused} (must be forced) - image is referenced in multiple repositories")
    if users and not force:
        raise Conflict(f"{refused} (must be forced) - image is being used by stopped container {users[0].id[:12]}")
    try:
        await engine.images.Remove(pb.RemoveRequest(image=image.id, force=force))
    except CallFailed as err:
        if err.code != "FAILED_PRECONDITION":
            raise
        raise Conflict(f"{refused} (must be forced) - image is being used by a pod: {err.details}") from None
    return removed(engine, image)


def _meant_names(image: pb.Image, name: str) -> list[str]:
    """Pure: the full names that go with ``name``; none if it is an id. Digests go with their repository's last tag."""
    if _ID.fullmatch(name):
        return []
    reference = reference_of(name).with_default_tag()
    full = str(reference.by_digest(reference.digest) if reference.digest else reference)
    if full not in (*image.repo_tags, *image.repo_digests):
        return []
    own = [each for each in (*image.repo_tags, *image.repo_digests) if repository(each) == repository(full)]
    return own if [each for each in own if "@" not in each] == [full] else [full]


async def _untag(engine: Engine, image: pb.Image, names: list[str]) -> list[dict[str, str]]:
    for name in names:
        await engine.images.Remove(pb.RemoveRequest(image=name, untag=True))
    publish(engine, "untag", image)
    return [{"Untagged": familiar(name)} for name in names]


def removed(engine: Engine, image: pb.Image) -> list[dict[str, str]]:
    """Publish that an image is gone with its names, and return that as the API reports it."""
    names = [*image.repo_tags, *image.repo_digests]
    if names:
        publish(engine, "untag", image)
    publish(engine, "delete", image)
    return [*({"Untagged": familiar(name)} for name in names), {"Deleted": image.id}]
