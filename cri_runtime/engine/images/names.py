"""Image lookup, tagging and removal, with Docker's conflict rules."""

import asyncio
import logging
import re
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path

from knarr.cri_runtime.engine.engine import Engine
from knarr.cri_runtime.engine.errors import BadRequest, Conflict, NotFound
from knarr.cri_runtime.engine.model.record import Container
from knarr.cri_runtime.images.docker_format import familiar, repository
from knarr.cri_runtime.images.errors import InvalidReference
from knarr.cri_runtime.images.oci.reference import Reference, parse
from knarr.protos.knarr import images_pb2 as pb
from knarr.rpc.blocking_client import CallFailed, run_blocking
lazy from knarr.containers.image_replication import replica_endpoints, replicate_images

log = logging.getLogger(__name__)

_ID = re.compile(r"sha256:[0-9a-f]+|[0-9a-f]{64}")


def reference_of(name: str, tag: str = "") -> Reference:
    """Parse an image name, replacing its tag or digest with ``tag`` if given. Raises BadRequest."""
    try:
        reference = parse(name)
        return parse(f"{reference.name}{'@' if ':' in tag else ':'}{tag}") if tag else reference
    except InvalidReference as err:
        raise BadRequest(f"invalid reference format: {err}") from None


def new_name(name: str, tag: str) -> str:
    """Combine a repository and a tag into a fully qualified image name. Raises BadRequest."""
    reference = reference_of(name, tag)
    if reference.digest or reference_of(name).digest:
        raise BadRequest("refusing to create a tag with a digest reference")
    if repository(reference.name) == "sha256":
        raise BadRequest("refusing to create an ambiguous tag using digest algorithm as name")
    return str(reference.with_default_tag())


async def inspect(engine: Engine, name: str) -> pb.InspectResponse:
    """Look up an image by name, ID or ID prefix. Raises NotFound, BadRequest, CallFailed."""
    display_name = name if _ID.fullmatch(name) else reference_of(name).with_default_tag().familiar
    try:
        response: pb.InspectResponse = await engine.images.Inspect(pb.InspectRequest(image=name))
    except CallFailed as err:
        if err.code != "NOT_FOUND":
            raise
        raise NotFound(f"No such image: {display_name}") from None
    if response.image.artifact_type:
        raise NotFound(f"No such image: {display_name} is an artifact of type {response.image.artifact_type}")
    return response


async def find(engine: Engine, name: str) -> pb.Image:
    """Look up an image's summary by name, ID or ID prefix. Raises NotFound, BadRequest, CallFailed."""
    return (await inspect(engine, name)).image


def publish(engine: Engine, action: str, image: pb.Image, name: str = "") -> None:
    """Publish an image event. As in Docker, delete events do not include the image's labels."""
    labels = {} if action == "delete" else dict(image.labels)
    engine.events.publish("image", action, image.id, {**labels, "name": name or image.id})


async def publish_tags(engine: Engine, image_id: str, names: list[str]) -> None:
    """Publish tag events for an image's new names, and copy the image to the cluster's other nodes."""
    image = await find(engine, image_id)
    for name in names:
        publish(engine, "tag", image, reference_of(name).with_default_tag().familiar)
    await replicate(engine, names)


async def replicate(engine: Engine, names: list[str]) -> None:
    """Copy images to the cluster's other nodes. A failure is logged, and the next ``ctl up`` retries the copy."""
    endpoint = engine.runtime.endpoint
    others = replica_endpoints(engine.state_dir, Path(endpoint.removeprefix("unix://")).parent)
    if names and others:
        try:
            await asyncio.to_thread(run_blocking, replicate_images(endpoint, others, names))
        except (CallFailed, OSError) as err:
            log.warning("cannot copy an image to all nodes", extra={"images": " ".join(names), "cause": str(err)})


async def tag(engine: Engine, source: str, name: str) -> None:
    """Add a name to an image. Raises the same errors as :func:`inspect`."""
    image = await find(engine, source)
    await engine.images.Tag(pb.TagRequest(source=source, target=name))
    await publish_tags(engine, image.id, [name])


async def remove(engine: Engine, name: str, force: bool) -> list[dict[str, str]]:
    """Untag or delete an image as ``docker rmi`` does, and return the Untagged and Deleted entries.

    Raises Conflict, NotFound, BadRequest, CallFailed.
    """
    async with engine.image_removal:
        image = await find(engine, name)
        if names := plan_removal(image, name, engine.containers.all(), force):
            return await _untag(engine, image, names)
        # Given a name instead of the ID, the runtime keeps the image if another client has just added a tag.
        is_name = bool(_names_to_remove(image, name))
        try:
            removal = await engine.images.Remove(pb.RemoveRequest(image=name if is_name else image.id, force=force))
        except CallFailed as err:
            if err.code != "FAILED_PRECONDITION":
                raise
            raise _cannot_delete(image, f"(must be forced) - image is being used by a pod: {err.details}") from None
        if is_name and image.id not in removal.deleted:
            with suppress(NotFound):  # the image is gone, although its content stays for a container
                return _report_untagging(engine, await find(engine, image.id), removal.untagged)
        return report_removal(engine, image)


def plan_removal(image: pb.Image, name: str, containers: Iterable[Container], force: bool) -> list[str]:
    """Return the names that ``docker rmi`` should untag, or an empty list if the image should be deleted.

    An image that a running container uses is never deleted. Raises Conflict.
    """
    names = _names_to_remove(image, name)
    users = [container for container in containers if container.image_id == image.id]
    running = [container for container in users if container.is_running]
    if names and set(image.repo_tags) - set(names):
        return names
    if names and users and not force:
        raise Conflict(
            f'conflict: unable to remove repository reference "{name}" (must force) - container {users[0].id[:12]} is '
            f"using its referenced image {_short_id(image)}"
        )
    if names and running:
        return names
    if running:
        reason = f"(cannot be forced) - image is being used by running container {running[0].id[:12]}"
        raise _cannot_delete(image, reason)
    if len(image.repo_tags) > 1 and not force:
        raise _cannot_delete(image, "(must be forced) - image is referenced in multiple repositories")
    if users and not force:
        raise _cannot_delete(image, f"(must be forced) - image is being used by stopped container {users[0].id[:12]}")
    return []


def _cannot_delete(image: pb.Image, reason: str) -> Conflict:
    return Conflict(f"conflict: unable to delete {_short_id(image)} {reason}")


def _short_id(image: pb.Image) -> str:
    return image.id.partition(":")[2][:12]


def _names_to_remove(image: pb.Image, name: str) -> list[str]:
    """Return the image references to remove for ``docker rmi NAME``, or an empty list if ``name`` is an ID.

    Removing an image's last tag in a repository also removes its digest references in that repository.
    """
    if _ID.fullmatch(name):
        return []
    reference = reference_of(name).with_default_tag()
    full = str(reference.by_digest(reference.digest) if reference.digest else reference)
    if full not in (*image.repo_tags, *image.repo_digests):
        return []
    in_repository = [ref for ref in (*image.repo_tags, *image.repo_digests) if repository(ref) == repository(full)]
    return in_repository if [ref for ref in in_repository if "@" not in ref] == [full] else [full]


async def _untag(engine: Engine, image: pb.Image, names: list[str]) -> list[dict[str, str]]:
    for name in names:
        await engine.images.Remove(pb.RemoveRequest(image=name, untag=True))
    return _report_untagging(engine, image, names)


def _report_untagging(engine: Engine, image: pb.Image, names: Iterable[str]) -> list[dict[str, str]]:
    publish(engine, "untag", image)
    return [{"Untagged": familiar(name)} for name in names]


def report_removal(engine: Engine, image: pb.Image) -> list[dict[str, str]]:
    """Publish the events for a removed image and its names, and return the entries for the API response."""
    names = [*image.repo_tags, *image.repo_digests]
    for _ in image.repo_tags or image.repo_digests:
        publish(engine, "untag", image)
    publish(engine, "delete", image)
    return [*({"Untagged": familiar(name)} for name in names), {"Deleted": image.id}]
